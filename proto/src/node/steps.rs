//! The rules of a node that concern its lock key and its record.

#[cfg(feature = "mutants")]
mod mutants;

use super::store::{Obstacle, Store};
use crate::mutant::{Mutants, hook};
use crate::redlock::Reply;
use crate::values::validity::Ttl;
use crate::values::{MAX_COUNTER, MAX_HINT_LEAD, Owner, Record, Request, Vote};

pub(crate) fn acquire_classic<S: Store>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    if is_taken(store, mutants) {
        store.lock_obstacle()?;
        return Ok(Reply::Taken { counter: 0 });
    }
    store.set_lock(owner, ttl);
    Ok(Reply::Vote(Vote::CLASSIC))
}

pub(crate) fn extend<S: Store>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    hook!(mutants, extend(store, owner, ttl));
    if !store.is_signed_by(owner)? {
        return Ok(Reply::NotMine);
    }
    store.extend_lock(ttl);
    Ok(Reply::Extended)
}

pub(crate) fn release<S: Store>(store: &mut S, owner: Owner, mutants: Mutants) -> Result<Reply, Obstacle> {
    hook!(mutants, release(store, owner));
    if !store.is_signed_by(owner)? {
        return Ok(Reply::NotMine);
    }
    store.delete_lock();
    Ok(Reply::Released)
}

pub(crate) fn acquire<S: Store>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    hint: u64,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let record = store.record()?;
    let Some(epoch) = voting_epoch(record, mutants) else {
        return Ok(Reply::NoVote);
    };
    if is_taken(store, mutants) {
        store.lock_obstacle()?;
        return Ok(Reply::Taken { counter: store.counter() });
    }
    let raised = granted_counter(store, hint, mutants);
    // All checks precede the first write, so that an error leaves no partial grant.
    if raised > MAX_COUNTER {
        return Err(Obstacle::Exhausted);
    }
    store.set_lock(owner, ttl);
    raise_counter(store, record, raised, mutants);
    Ok(Reply::Vote(Vote { counter: raised, epoch }))
}

pub(crate) fn confirm<S: Store>(
    store: &mut S,
    owner: Owner,
    counter: u64,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let record = store.record()?;
    let Some(epoch) = voting_epoch(record, mutants) else {
        return Ok(Reply::NoVote);
    };
    if !may_confirm(store, owner, mutants)? {
        return Ok(Reply::NotMine);
    }
    if counter > MAX_COUNTER {
        return Err(Obstacle::Exhausted);
    }
    let raised = write_back(store, record, counter, mutants);
    Ok(Reply::Vote(Vote { counter: raised, epoch }))
}

/// The epoch in which the node votes. A node that is new, or has restarted, has none.
fn voting_epoch(record: Record, mutants: Mutants) -> Option<u64> {
    hook!(mutants, voting_epoch(record));
    record.epoch
}

fn is_taken<S: Store>(store: &S, mutants: Mutants) -> bool {
    hook!(mutants, is_taken());
    store.is_locked()
}

fn may_confirm<S: Store>(store: &S, owner: Owner, mutants: Mutants) -> Result<bool, Obstacle> {
    hook!(mutants, may_confirm(store, owner));
    store.is_signed_by(owner)
}

fn granted_counter<S: Store>(store: &S, hint: u64, mutants: Mutants) -> u64 {
    hook!(mutants, granted_counter(store, hint));
    next_counter(store.counter(), hint)
}

/// The hint lets a lagging node catch up, so that a quorum agrees without a confirm round. A hint that is far
/// ahead is ignored, so that one faulty client cannot exhaust the tokens.
fn next_counter(counter: u64, hint: u64) -> u64 {
    let next = counter.saturating_add(1);
    if hint > next && hint - next <= MAX_HINT_LEAD { hint } else { next }
}

/// Raises the counter for a confirm round, and returns it.
fn write_back<S: Store>(store: &mut S, record: Record, requested: u64, mutants: Mutants) -> u64 {
    hook!(mutants, write_back(store, record, requested));
    let raised = confirmed_counter(store.counter(), requested);
    if raised != store.counter() {
        raise_counter(store, record, raised, mutants);
    }
    raised
}

/// A counter that already exceeds the requested one stays, for the client to compare. The increase is limited as
/// for a hint.
fn confirmed_counter(counter: u64, requested: u64) -> u64 {
    requested.clamp(counter, counter.saturating_add(MAX_HINT_LEAD))
}

fn raise_counter<S: Store>(store: &mut S, record: Record, counter: u64, mutants: Mutants) {
    store.set_counter(counter);
    // The bound covers all locks, so that a join need not read every slot's counter.
    if exceeds_bound(record, counter, mutants) {
        let high = Some(counter.saturating_add(S::HIGH_LEAD).min(MAX_COUNTER));
        store.set_record(Record { high, ..record });
    }
}

fn exceeds_bound(record: Record, counter: u64, mutants: Mutants) -> bool {
    hook!(mutants, exceeds_bound());
    record.high.is_none_or(|high| counter > high)
}

/// Returns the node record. If another incarnation wrote it, first revokes the node's vote, because its data
/// may be outdated.
fn handshake<S: Store>(store: &mut S, longest: u64, mutants: Mutants) -> Result<Record, Obstacle> {
    let mut record = store.record()?;
    // An empty node has no vote to revoke, and stays empty until it is claimed.
    if record == Record::default() {
        return Ok(record);
    }
    let trusted = record.terms.is_some_and(|terms| terms.trusts_restarts);
    if store.is_of_another_incarnation() && !trusted {
        record = without_vote(record, mutants);
    }
    note_ttl(&mut record, longest, mutants);
    store.set_record(record);
    store.record_incarnation();
    Ok(record)
}

fn without_vote(record: Record, mutants: Mutants) -> Record {
    hook!(mutants, without_vote(record));
    Record { epoch: None, joining: None, ..record }
}

fn note_ttl(record: &mut Record, longest: u64, mutants: Mutants) {
    hook!(mutants, note_ttl());
    if let Some(terms) = &mut record.terms {
        terms.longest = terms.longest.max(longest);
    }
}

/// Executes the handshake, or one step of a join if its precondition holds. Returns the node record. An `Err`
/// has changed nothing.
pub fn join<S: Store>(store: &mut S, request: Request, mutants: Mutants) -> Result<Record, Obstacle> {
    let longest = if let Request::Handshake { longest } = request { longest.as_millis() } else { 0 };
    // Each step includes the handshake, because it may be the first request to a new incarnation.
    let record = handshake(store, longest, mutants)?;
    if !precondition_holds(request, record, mutants) {
        return Ok(record);
    }
    match request {
        Request::Claim { epoch } => {
            store.set_record(Record { joining: Some(epoch), ..record });
            store.record_incarnation();
        }
        Request::Begin { .. } => store.set_record(Record { high: Some(0), ..record }),
        Request::Raise { epoch, .. } => store.set_record(Record { epoch: Some(epoch), ..record }),
        Request::Admit { epoch, floor, terms } => {
            let admitted =
                Record { epoch: Some(epoch), joining: None, high: Some(floor), terms: Some(terms) };
            store.replace_record(admitted, floor);
            store.record_incarnation();
        }
        Request::Forget { .. } => store.set_record(Record { epoch: None, ..record }),
        Request::Handshake { .. } => return Ok(record),
    }
    store.record()
}

fn precondition_holds(request: Request, record: Record, mutants: Mutants) -> bool {
    hook!(mutants, precondition_holds(request, record));
    let is_claimed_for = |epoch| record.epoch.is_none() && record.joining == Some(epoch);
    match request {
        Request::Claim { .. } => record.epoch.is_none(),
        Request::Begin { epoch } => is_claimed_for(epoch) && record.high.is_none(),
        Request::Admit { epoch, .. } => is_claimed_for(epoch),
        Request::Raise { from, .. } | Request::Forget { from } => record.epoch == Some(from),
        Request::Handshake { .. } => false,
    }
}
