//! The scripts that carry a single request: parses their arguments, and encodes their replies.

use bytes::Bytes;

use super::join;
use super::store::{self, LockStore, parse_u64};
use crate::node::reply::{ErrorReply, Reply};
use crate::node::state::State;
use crate::node::wait_list::WaitList;
use crate::proto::node::lua::Script;
use crate::proto::redlock::{self, Operation};
use crate::proto::values::validity::Ttl;
use crate::proto::values::{Ending, Owner, Tombstone};
use crate::proto::wait::waitlist;
use crate::proto::wait::waitlist::scripts::UNORDERED;

/// A script's reply. `None` means that nothing has changed, and that the call must run as Lua.
pub(super) type Outcome = Option<Result<Reply, ErrorReply>>;

pub(super) fn run(state: &mut State, script: Script, keys: &[Bytes], argv: &[Bytes]) -> Outcome {
    match (script, keys, argv) {
        (Script::Acquire, [lock, record], [owner_arg, ttl_arg, slot, hint, entry @ ..]) => {
            let owner = owner(owner_arg)?;
            let ttl = ttl(ttl_arg)?;
            let operation = match &hint[..] {
                b"-1" => Operation::Restore { owner, ttl },
                hint => Operation::Acquire { owner, ttl, hint: parse_u64(hint)? },
            };
            acquire(state, [lock, record, slot], operation, entry.first())
        }
        (Script::Confirm, [lock, record], [owner_arg, counter, slot]) => {
            let operation = Operation::Confirm { owner: owner(owner_arg)?, counter: parse_u64(counter)? };
            Some(perform_and_encode(&mut LockStore::new(state, lock, Some(record), slot)?, operation))
        }
        (Script::Extend, [lock], [owner_arg, ttl_arg]) => {
            let operation = Operation::Extend { owner: owner(owner_arg)?, ttl: ttl(ttl_arg)? };
            Some(perform_and_encode(&mut LockStore::new(state, lock, None, b"")?, operation))
        }
        (Script::Renew, [lock, record], [owner_arg, ttl_arg]) => {
            let owner = owner(owner_arg)?;
            let operation = match ttl(ttl_arg)? {
                Ttl::MIN => Operation::Check { owner },
                ttl => Operation::Renew { owner, ttl },
            };
            Some(perform_and_encode(&mut LockStore::new(state, lock, Some(record), b"")?, operation))
        }
        (Script::Release, [lock], [owner_arg, channel, notice]) => {
            let operation = Operation::Release { owner: owner(owner_arg)? };
            release(state, lock, None, operation, [channel, notice])
        }
        (Script::End, [lock, record @ ..], [owner_arg, channel, notice, ttl_arg, ending, unless]) => {
            let (record, unless) = match &unless[..] {
                b"classic" => (None, None),
                b"always" => (Some(record.first()?), None),
                epoch => (Some(record.first()?), Some(parse_u64(epoch)?)),
            };
            let ending = [Ending::Released, Ending::Broken].into_iter().find(|one| ending == one.as_str())?;
            let owner = owner(owner_arg)?;
            let tombstone = Tombstone { ending, ttl: ttl(ttl_arg)?, unless };
            // If the tombstone's key has another type, Lua produces the error.
            state.keyspace.string(&store::tombstone(owner)).ok()?;
            release(state, lock, record, Operation::End { owner, tombstone }, [channel, notice])
        }
        (Script::Join, [record], [mode, step @ ..]) if mode == "upgrade" || mode == "keep" => {
            join::run(state, record, step)
        }
        _ => None,
    }
}

/// A grant, which is refused during the turn of a waiter other than `entry`.
fn acquire(
    state: &mut State,
    [lock, record, slot]: [&Bytes; 3],
    operation: Operation,
    entry: Option<&Bytes>,
) -> Outcome {
    let is_ordered = entry.is_none_or(|entry| entry != UNORDERED);
    if is_ordered {
        let votes = state.keyspace.hash(record).ok()?.is_some_and(|record| record.contains_key(&b"vote"[..]));
        let list = WaitList::of(state, lock)?;
        if votes && let Some(refusal) = list.refusal(entry) {
            return Some(Ok(refusal));
        }
    }
    let outcome = perform_and_encode(&mut LockStore::new(state, lock, Some(record), slot)?, operation);
    if let (Ok(Reply::Bulk(_)), Some(entry), true) = (&outcome, entry, is_ordered)
        && let Some(mut list) = WaitList::of(state, lock)
    {
        waitlist::node::granted(&mut list, entry);
    }
    Some(outcome)
}

/// Runs a release. If it deletes the key, it publishes that and notifies the first waiter.
fn release(
    state: &mut State,
    lock: &Bytes,
    record: Option<&Bytes>,
    operation: Operation,
    [channel, notice]: [&Bytes; 2],
) -> Outcome {
    WaitList::of(state, lock)?;
    let mut store = LockStore::new(state, lock, record, b"")?;
    let outcome = perform_and_encode(&mut store, operation);
    if store.has_released {
        state.bus.publish(channel, notice);
        if let Some(mut list) = WaitList::of(state, lock) {
            list.detail = notice;
            waitlist::node::released(&mut list);
        }
    }
    Some(outcome)
}

/// Performs an operation, and encodes its reply as the script does.
fn perform_and_encode(store: &mut LockStore<'_>, operation: Operation) -> Result<Reply, ErrorReply> {
    let ints = |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Int).collect());
    let pair = |number: u64, epoch: Option<u64>| Reply::bulk(format!("{number} {}", epoch.unwrap_or(0)));
    let replies_with_integer =
        matches!(operation, Operation::Extend { .. } | Operation::Release { .. } | Operation::End { .. });
    let is_grant = matches!(operation, Operation::Acquire { .. } | Operation::Restore { .. });
    Ok(match store.perform(operation)? {
        redlock::Reply::Vote(vote) => pair(vote.counter, Some(vote.epoch)),
        redlock::Reply::Held { remaining_ttl, epoch } => pair(remaining_ttl, epoch),
        redlock::Reply::Ended { remaining_ttl, epoch } => pair(remaining_ttl.unwrap_or(0), epoch),
        redlock::Reply::Taken { counter } => {
            let is_own = store.is_held_by(operation.owner());
            ints(&[0, i64::try_from(counter).unwrap_or(i64::MAX), store.remaining_ttl(), is_own.into()])
        }
        redlock::Reply::Extended | redlock::Reply::Released => Reply::Int(1),
        redlock::Reply::NotMine if replies_with_integer => Reply::Int(0),
        redlock::Reply::NotMine => ints(&[0]),
        redlock::Reply::Tombstone if is_grant => ints(&[0]),
        redlock::Reply::Tombstone => ints(&[-2]),
        redlock::Reply::NoVote => ints(&[-1]),
        // Only a host makes the other replies.
        _ => Reply::Null,
    })
}

fn owner(text: &[u8]) -> Option<Owner> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn ttl(text: &[u8]) -> Option<Ttl> {
    Ttl::from_millis(parse_u64(text)?)
}
