//! The rules of a node that concern its lock key and its record.

use super::store::{Obstacle, Store};
use crate::message::{MAX_HINT_LEAD, MAX_NUMBER, Owner, Record, Request, Stand};
use crate::mutant::{Mutants, mutated};
use crate::redlock::Reply;
use crate::validity::Ttl;

pub(crate) fn acquire_classic<S: Store>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    if store.is_locked() && !mutated!(mutants, SetOverwrites) {
        store.lock_obstacle()?;
        return Ok(Reply::Taken { counter: 0 });
    }
    store.set_lock(owner, ttl);
    Ok(Reply::Vote(Stand::CLASSIC))
}

pub(crate) fn extend<S: Store>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    if mutated!(mutants, ExtendCreates) && !store.is_locked() {
        store.set_lock(owner, ttl);
    }
    let is_owner = store.is_signed_by(owner)? || (mutated!(mutants, ExtendAnyKey) && store.is_locked());
    if !is_owner {
        return Ok(Reply::NotMine);
    }
    if mutated!(mutants, ExtendShortens) {
        store.delete_lock();
        store.set_lock(owner, ttl);
    }
    store.extend_lock(ttl);
    Ok(Reply::Extended)
}

pub(crate) fn release<S: Store>(store: &mut S, owner: Owner, mutants: Mutants) -> Result<Reply, Obstacle> {
    if !store.is_signed_by(owner)? && !mutated!(mutants, PlainDelete) {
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
    let Some(epoch) = record.epoch.or(mutated!(mutants, EmptyVotes).then_some(1)) else {
        return Ok(Reply::NoVote);
    };
    let ended = mutated!(mutants, NumberEndsWithKey) && !store.is_locked();
    let counter = if ended { 0 } else { store.number() };
    if store.is_locked() && !mutated!(mutants, SetOverwrites) {
        store.lock_obstacle()?;
        return Ok(Reply::Taken { counter });
    }
    // The hint lets a lagging node catch up, so that a quorum agrees without a confirm round. A hint that is
    // far ahead is ignored, so that one faulty client cannot exhaust the tokens.
    let mut raised = counter.saturating_add(1);
    if hint > raised && hint - raised <= MAX_HINT_LEAD {
        raised = hint;
    }
    if mutated!(mutants, GrantDoesNotRaise)
        || (mutated!(mutants, HintNotAbove) && hint == counter && hint > 0)
    {
        raised = counter;
    }
    if mutated!(mutants, HintAssigned) && hint > 0 {
        raised = hint;
    }
    // All checks precede the first write, so that an error leaves no partial grant.
    if raised > MAX_NUMBER {
        return Err(Obstacle::Exhausted);
    }
    store.set_lock(owner, ttl);
    raise_counter(store, record, raised, mutants);
    Ok(Reply::Vote(Stand { number: raised, epoch }))
}

pub(crate) fn confirm<S: Store>(
    store: &mut S,
    owner: Owner,
    counter: u64,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let record = store.record()?;
    let Some(epoch) = record.epoch.or(mutated!(mutants, EmptyVotes).then_some(1)) else {
        return Ok(Reply::NoVote);
    };
    let unchecked =
        mutated!(mutants, ConfirmAnyKey) || (mutated!(mutants, ConfirmAbsentKey) && !store.is_locked());
    if !store.is_signed_by(owner)? && !unchecked {
        return Ok(Reply::NotMine);
    }
    if counter > MAX_NUMBER {
        return Err(Obstacle::Exhausted);
    }
    // If the node's counter already exceeds the requested one, return it unchanged for the client to compare.
    // Limit the increase as for a hint, so that one faulty client cannot exhaust the tokens.
    let own = store.number();
    let requested = counter.min(own.saturating_add(MAX_HINT_LEAD));
    let raised = if mutated!(mutants, ConfirmLowers) { counter } else { own.max(requested) };
    if raised != own && mutated!(mutants, ConfirmForgetsHigh) {
        store.set_number(raised);
    } else if raised != own && !mutated!(mutants, ConfirmDoesNotRaise) {
        raise_counter(store, record, raised, mutants);
    }
    Ok(Reply::Vote(Stand { number: raised, epoch }))
}

fn raise_counter<S: Store>(store: &mut S, record: Record, counter: u64, mutants: Mutants) {
    store.set_number(counter);
    // The bound covers all locks, so that a join need not read every slot's counter.
    let above = record.high.is_none_or(|high| counter > high) || mutated!(mutants, HighFalls);
    if above && !mutated!(mutants, HighNotKept) {
        let high = Some(counter.saturating_add(S::HIGH_LEAD).min(MAX_NUMBER));
        store.set_record(Record { high, ..record });
    }
}

/// Returns the node record. If another incarnation wrote it, first revokes the node's vote, because its data
/// may be outdated.
fn handshake<S: Store>(store: &mut S, longest: u64, mutants: Mutants) -> Result<Record, Obstacle> {
    let mut record = store.record()?;
    if record == Record::default() {
        return Ok(record);
    }
    let trusted = record.terms.is_some_and(|terms| terms.trusts_restarts);
    if store.is_of_another_life() && !trusted && !mutated!(mutants, LifeIgnored) {
        record.epoch = None;
        if !mutated!(mutants, ClaimSurvivesRestart) {
            record.joining = None;
        }
    }
    if let Some(terms) = &mut record.terms
        && !mutated!(mutants, LongestUnnoted)
    {
        terms.longest = terms.longest.max(longest);
    }
    store.set_record(record);
    store.sign_life();
    Ok(record)
}

/// Executes the handshake, or one step of a join if its precondition holds. Returns the node record. An `Err`
/// has changed nothing.
pub fn join<S: Store>(store: &mut S, request: Request, mutants: Mutants) -> Result<Record, Obstacle> {
    let longest = if let Request::Greet { longest } = request { longest.as_millis() } else { 0 };
    // Each step includes the handshake, because it may be the first request to a new incarnation.
    let record = handshake(store, longest, mutants)?;
    match request {
        Request::Claim { epoch } if record.epoch.is_none() => {
            store.set_record(Record { joining: Some(epoch), ..record });
            store.sign_life();
        }
        Request::Begin { epoch }
            if record.epoch.is_none() && record.joining == Some(epoch) && record.high.is_none() =>
        {
            store.set_record(Record { high: Some(0), ..record });
        }
        Request::Raise { from, epoch }
            if record.epoch == Some(from) || (record.epoch.is_some() && mutated!(mutants, RaiseAnyEpoch)) =>
        {
            let epoch = Some(epoch).filter(|_| !mutated!(mutants, RaiseKeepsEpoch)).or(record.epoch);
            store.set_record(Record { epoch, ..record });
        }
        Request::Admit { epoch, floor, terms }
            if record.epoch.is_none()
                && (record.joining == Some(epoch) || mutated!(mutants, AdmitUnclaimed)) =>
        {
            let high = Some(floor);
            let admitted = Record { epoch: Some(epoch), joining: None, high, terms: Some(terms) };
            store.replace_record(admitted, floor);
            store.sign_life();
        }
        Request::Forget { from } if record.epoch == Some(from) || mutated!(mutants, ForgetAnyEpoch) => {
            store.set_record(Record { epoch: None, ..record });
        }
        _ => return Ok(record),
    }
    store.record()
}
