//! The batch scripts, executed as their members one after the other.

use bytes::Bytes;

use super::single::{self, Outcome};
use super::store::{LockStore, parse_u64, tombstone};
use crate::node::reply::Reply;
use crate::node::state::State;
use crate::node::wait_list::WaitList;
use crate::proto::node::keys::Keys;
use crate::proto::node::lua::Script;
use crate::proto::redlock::batch::{self, DECLINED, Member};
use crate::proto::redlock::{self, Operation};
use crate::proto::wait::waitlist::scripts::TURN_PREFIX;

pub(super) fn run(state: &mut State, script: Script, keys: &[Bytes], argv: &[Bytes]) -> Outcome {
    let members = batch::members(script, keys, argv)?;
    let record = keys.get(members.len());
    let grants = script == Script::AcquireMany;
    // The whole call is left to Lua if any member would be.
    for Member { lock, detail, .. } in &members {
        str::from_utf8(lock).ok()?;
        WaitList::of(state, lock)?;
        let slot: &[u8] = match detail {
            Some(slot) if grants => slot,
            _ => &[],
        };
        LockStore::new(state, lock, record, slot)?;
    }
    let epoch = match record {
        Some(record) => {
            let field = |name: &[u8]| state.keyspace.hash(record).ok()??.get(name).cloned();
            match field(b"vote") {
                Some(vote) if !(grants && field(b"quarantine").is_some()) => parse_u64(&vote)?,
                _ => return Some(Ok(Reply::Int(DECLINED))),
            }
        }
        None => 0,
    };
    let (epoch, record) = match batch::required_epoch(script, keys, argv) {
        Some(required) if parse_u64(required) != Some(epoch) => return Some(Ok(Reply::Int(DECLINED))),
        Some(_) => (0, None),
        None => (epoch, record),
    };
    let mut reply = vec![Reply::bulk(epoch.to_string())];
    for (index, member) in (1..).zip(&members) {
        // A member that fails has changed nothing, so it can be declined.
        let member_reply =
            execute(state, member, record).and_then(Result::ok).unwrap_or(Reply::Int(DECLINED));
        let usual = match batch::usual(member.operation, epoch) {
            Some(redlock::Reply::Vote(vote)) => Reply::bulk(format!("{} {epoch}", vote.counter)),
            Some(redlock::Reply::Held { remaining_ttl, .. }) => {
                Reply::bulk(format!("{remaining_ttl} {epoch}"))
            }
            _ => Reply::Int(1),
        };
        if member_reply != usual {
            reply.extend([Reply::Int(index), member_reply]);
        }
    }
    Some(Ok(Reply::Array(reply)))
}

/// Runs a member's single script. A grant that meets a turn or a tombstone is declined.
fn execute(state: &mut State, member: &Member<'_, Bytes>, record: Option<&Bytes>) -> Outcome {
    let word = |value: &dyn ToString| Bytes::from(value.to_string());
    let keys: Vec<_> = [member.lock].into_iter().chain(record).cloned().collect();
    match member.operation {
        Operation::Acquire { owner, ttl, hint } => {
            let turn = [TURN_PREFIX.as_bytes(), member.lock].concat();
            if state.keyspace.contains(&turn) || state.keyspace.contains(&tombstone(owner)) {
                return None;
            }
            let argv = [word(&owner), word(&ttl.as_millis()), member.detail?.clone(), word(&hint)];
            single::run(state, Script::Acquire, &keys, &argv)
        }
        Operation::Renew { owner, ttl } => {
            single::run(state, Script::Renew, &keys, &[word(&owner), word(&ttl.as_millis())])
        }
        release => {
            let channel = Keys::new("", str::from_utf8(member.lock).ok()?).channel;
            single::run(
                state,
                Script::Release,
                &keys,
                &[word(&release.owner()), channel.into(), member.detail?.clone()],
            )
        }
    }
}
