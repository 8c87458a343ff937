//! The scripts that carry a single request: parses their arguments, and encodes their replies.

use bytes::Bytes;

use super::join;
use super::resource::{self, Resource, whole};
use crate::node::reply::{Fault, Reply};
use crate::node::state::State;
use crate::node::wait_list::WaitList;
use crate::proto::lua::Script;
use crate::proto::message::{self, Owner, Request};
use crate::proto::operation::{Ending, Operation, Tombstone};
use crate::proto::validity::Ttl;
use crate::proto::waitlist;
use crate::proto::waitlist::scripts::UNORDERED;

/// A script's reply. `None` means that nothing has changed, and that the call must run as Lua.
pub(super) type Outcome = Option<Result<Reply, Fault>>;

pub(super) fn run(state: &mut State, script: Script, keys: &[Bytes], argv: &[Bytes]) -> Outcome {
    match (script, keys, argv) {
        (Script::Acquire, [lock, record], [who, life, slot, hint, entry @ ..]) => {
            let (owner, ttl) = (owner(who)?, ttl(life)?);
            let operation = match &hint[..] {
                b"-1" => Operation::Restore { owner, ttl },
                hint => Operation::Request(Request::Acquire { owner, ttl, hint: whole(hint)? }),
            };
            acquire(state, [lock, record, slot], operation, entry.first())
        }
        (Script::Confirm, [lock, record], [who, number, slot]) => {
            let request = Request::Confirm { owner: owner(who)?, number: whole(number)? };
            Some(answer(&mut Resource::new(state, lock, Some(record), slot)?, Operation::Request(request)))
        }
        (Script::Extend, [lock], [who, life]) => {
            let request = Request::Extend { owner: owner(who)?, ttl: ttl(life)? };
            Some(answer(&mut Resource::new(state, lock, None, b"")?, Operation::Request(request)))
        }
        (Script::Renew, [lock, record], [who, life]) => {
            let operation = Operation::Renew { owner: owner(who)?, ttl: ttl(life)? };
            Some(answer(&mut Resource::new(state, lock, Some(record), b"")?, operation))
        }
        (Script::Release, [lock], [who, channel, notice]) => {
            let operation = Operation::Request(Request::Release { owner: owner(who)? });
            release(state, lock, None, operation, [channel, notice])
        }
        (Script::End, [lock, record @ ..], [who, channel, notice, life, ending, unless]) => {
            let (record, unless) = match &unless[..] {
                b"classic" => (None, None),
                b"always" => (Some(record.first()?), None),
                epoch => (Some(record.first()?), Some(whole(epoch)?)),
            };
            let ending = [Ending::Released, Ending::Broken].into_iter().find(|one| ending == one.as_str())?;
            let (owner, tombstone) = (owner(who)?, Tombstone { ending, ttl: ttl(life)?, unless });
            // If the tombstone's key has another type, Lua produces the error.
            state.space.string(&resource::tombstone(owner)).ok()?;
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
        let votes = state.space.hash(record).ok()?.is_some_and(|record| record.contains_key(&b"vote"[..]));
        if let Some(refusal) = WaitList::of(state, lock)?.refusal(entry).filter(|_| votes) {
            return Some(Ok(refusal));
        }
    }
    let outcome = answer(&mut Resource::new(state, lock, Some(record), slot)?, operation);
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
    let mut resource = Resource::new(state, lock, record, b"")?;
    let outcome = answer(&mut resource, operation);
    if resource.has_released {
        state.bus.publish(channel, notice);
        if let Some(mut list) = WaitList::of(state, lock) {
            list.detail = notice;
            waitlist::node::released(&mut list);
        }
    }
    Some(outcome)
}

/// Performs an operation, and encodes its reply as the script does.
fn answer(resource: &mut Resource<'_>, operation: Operation) -> Result<Reply, Fault> {
    let ints = |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Int).collect());
    let is_plain = matches!(
        operation,
        Operation::Request(Request::Extend { .. } | Request::Release { .. }) | Operation::End { .. }
    );
    Ok(match resource.perform(operation)? {
        message::Reply::Mine(stand) => Reply::bulk(format!("{} {}", stand.number, stand.epoch)),
        message::Reply::Taken { number } => {
            let is_own = operation.owner().is_some_and(|owner| resource.is_held_by(owner));
            ints(&[0, i64::try_from(number).unwrap_or(i64::MAX), resource.left(), is_own.into()])
        }
        message::Reply::NotMine if is_plain => Reply::Int(0),
        message::Reply::Extended | message::Reply::Released if is_plain => Reply::Int(1),
        message::Reply::NotMine => ints(&[0]),
        message::Reply::Empty => ints(&[-1]),
        message::Reply::Released => ints(&[-2]),
        // No operation on a lock has any other reply.
        _ => Reply::Null,
    })
}

fn owner(text: &[u8]) -> Option<Owner> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn ttl(text: &[u8]) -> Option<Ttl> {
    Ttl::from_millis(whole(text)?)
}
