//! The wait list of one lock in this node's keyspace, run by its specification instead of by Lua.

use std::time::Duration;

use bytes::Bytes;

use super::dispatch::integer;
use super::reply::Reply;
use super::state::State;
use crate::proto::wait::waitlist::node::{self, Entry, Store};
use crate::proto::wait::waitlist::scripts::{CHANNEL_PREFIX, LIST_PREFIX, TURN_PREFIX};
use crate::proto::wait::waitlist::{Notice, Obstacle};

pub(super) struct WaitList<'a> {
    state: &'a mut State,
    lock: &'a [u8],
    list: Vec<u8>,
    turn: Vec<u8>,
    /// The release's payload, which is passed on to the notified waiter.
    pub(super) detail: &'a [u8],
}

/// The client, serial number and turn timeout at the start of an entry.
fn fields(member: &[u8]) -> Option<(&str, &str, u64)> {
    let mut words = member.split(|byte| *byte == b' ').map(|word| std::str::from_utf8(word).ok());
    let client = words.next()??;
    let serial = words.next()??;
    let timeout = parse_u64(words.next()??.as_bytes())?;
    let is_client = !client.is_empty() && client.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_client && parse_u64(serial.as_bytes()).is_some() && timeout > 0).then_some((client, serial, timeout))
}

fn parse_u64(text: &[u8]) -> Option<u64> {
    u64::try_from(integer(text)?).ok()
}

fn int(number: impl TryInto<i64>) -> Reply {
    Reply::Int(number.try_into().unwrap_or(i64::MAX))
}

impl<'a> WaitList<'a> {
    /// `None` if the list's keys hold data that only the Lua script can handle.
    pub(super) fn of(state: &'a mut State, lock: &'a [u8]) -> Option<Self> {
        let [list, turn] = [LIST_PREFIX, TURN_PREFIX].map(|prefix| [prefix.as_bytes(), lock].concat());
        let this = Self { state, lock, list, turn, detail: b"" };
        let keyspace = &this.state.keyspace;
        let is_well_formed =
            keyspace.sorted_set(&this.list).is_ok() && keyspace.contains(&this.turn) == this.turn().is_some();
        is_well_formed.then_some(this)
    }

    /// The script `WAIT`, if the specification can express the call.
    pub(super) fn wait(mut self, argv: &[Bytes]) -> Option<Reply> {
        let (member, rest) = argv.split_first()?;
        fields(member)?;
        let (ticket, ttl_ms) = match rest {
            _ if self.state.keyspace.remaining_ttl(self.lock) == -1 => return None,
            [] => {
                node::leave(&mut self, member);
                return Some(Reply::Int(0));
            }
            [ticket, ttl_ms] => (parse_u64(ticket)?, parse_u64(ttl_ms).filter(|ttl_ms| *ttl_ms > 0)?),
            _ => return None,
        };
        let status = node::enter(&mut self, member, (ticket > 0).then_some(ticket));
        let keyspace = &mut self.state.keyspace;
        let end = keyspace.now() + ttl_ms;
        if keyspace.expiry(&self.list).is_some_and(|old| old.is_none_or(|old| old < end)) {
            keyspace.expire_at(&self.list, end);
        }
        let (kind, remaining) = match status.obstacle {
            None => (0, Duration::ZERO),
            Some(Obstacle::Held(remaining)) => (1, remaining),
            Some(Obstacle::Turn(remaining)) => (2, remaining),
        };
        Some(Reply::Array(vec![
            int(status.ticket),
            int(status.position),
            int(kind),
            int(remaining.as_millis()),
        ]))
    }

    /// The refusal of a request that comes during another waiter's turn.
    pub(super) fn refusal(&self, caller: Option<&Bytes>) -> Option<Reply> {
        let remaining = node::reserved_for(self, caller)?;
        Some(Reply::Array(vec![Reply::Int(0), Reply::Int(0), int(remaining.as_millis()), Reply::Int(0)]))
    }

    fn remaining_ttl(&self, key: &[u8]) -> Option<Duration> {
        u64::try_from(self.state.keyspace.remaining_ttl(key)).ok().map(Duration::from_millis)
    }
}

impl Store for WaitList<'_> {
    type Member = Bytes;

    fn held_for(&self) -> Option<Duration> {
        self.state
            .keyspace
            .contains(self.lock)
            .then(|| self.remaining_ttl(self.lock).unwrap_or(Duration::MAX))
    }

    fn entries(&self) -> impl DoubleEndedIterator<Item = Entry<Bytes>> {
        let listed =
            self.state.keyspace.sorted_set(&self.list).ok().flatten().into_iter().flat_map(|set| set.iter());
        listed.map(|(ticket, member)| Entry { ticket: *ticket, member: member.clone() })
    }

    fn position(&self, member: &Bytes) -> Option<usize> {
        self.state.keyspace.sorted_set(&self.list).ok()??.rank(member)
    }

    fn insert(&mut self, entry: Entry<Bytes>) {
        // `of` has checked the key's type.
        let _ = self.state.keyspace.set_score(&self.list, &entry.member, Some(entry.ticket));
    }

    fn remove(&mut self, member: &Bytes) {
        let _ = self.state.keyspace.set_score(&self.list, member, None);
    }

    fn turn(&self) -> Option<(Entry<Bytes>, Duration)> {
        let value = self.state.keyspace.string(&self.turn).ok()??;
        let space = value.iter().position(|byte| *byte == b' ')?;
        Some((
            Entry { ticket: parse_u64(&value[..space])?, member: value.slice(space + 1..) },
            self.remaining_ttl(&self.turn)?,
        ))
    }

    fn set_turn(&mut self, entry: Option<Entry<Bytes>>) {
        let keyspace = &mut self.state.keyspace;
        match entry {
            Some(Entry { ticket, member }) => {
                let end = keyspace.now() + fields(&member).map_or(0, |(.., timeout)| timeout);
                keyspace.put_string(
                    &self.turn,
                    &[format!("{ticket} ").as_bytes(), &member].concat(),
                    Some(end),
                );
            }
            None => {
                keyspace.remove(&self.turn);
            }
        }
    }

    fn notify(&mut self, member: &Bytes, notice: Notice) -> bool {
        let Some((client, serial, _)) = fields(member) else { return false };
        let message = match notice {
            Notice::Go => [format!("go {serial} ").as_bytes(), self.detail].concat(),
            Notice::Next => format!("next {serial} ").into_bytes(),
        };
        self.state.bus.publish(&format!("{CHANNEL_PREFIX}{client}").into(), &message.into()) > 0
    }
}
