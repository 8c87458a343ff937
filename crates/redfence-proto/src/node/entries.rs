//! The rules of a node that concern its other entries: tombstones and the quarantine.

use super::{Obstacle, Store, execute_mutated};
use crate::mutant::{Mutants, mutated};
use crate::operation::{Ending, Operation, TOMBSTONE_MARGIN, Tombstone};
use crate::{Owner, Reply, Request, Stand, Ttl};

/// A [`Store`] that also has tombstones and a quarantine. It keeps its own index of them and of the lock key.
pub trait Entries: Store {
    /// The remaining TTL of the existing lock key, in milliseconds.
    fn life(&self) -> u64;
    /// Whether the node grants no new lock for now.
    fn is_quarantined(&mut self) -> bool;
    /// Whether the owner has a tombstone.
    fn is_ended(&self, owner: Owner) -> bool;
    /// Creates or extends the owner's tombstone, to last at least this many milliseconds. An existing
    /// tombstone keeps its `Ending`.
    fn end(&mut self, owner: Owner, ending: Ending, remaining_ttl: u64);
}

/// Executes one operation at a node. An `Err` has changed no entry.
pub fn perform<S: Entries>(store: &mut S, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
    match operation {
        Operation::Request(Request::Acquire { .. })
            if store.record()?.epoch.is_some() && store.is_quarantined() =>
        {
            Ok(Reply::Empty)
        }
        Operation::Request(Request::Acquire { owner, ttl, hint }) => grant(store, owner, ttl, hint, mutants),
        Operation::Request(request) => execute_mutated(store, request, mutants),
        Operation::Restore { owner, ttl } => grant(store, owner, ttl, 0, mutants),
        Operation::Renew { owner, ttl } => renew(store, owner, ttl, mutants),
        Operation::End { owner, tombstone } => end(store, owner, tombstone, mutants),
    }
}

fn grant<S: Entries>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    hint: u64,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    if store.record()?.epoch.is_some() && store.is_ended(owner) && !mutated!(mutants, TombstoneIgnored) {
        return Ok(Reply::NotMine);
    }
    let reply = execute_mutated(store, Request::Acquire { owner, ttl, hint }, mutants)?;
    if matches!(reply, Reply::Mine(_)) {
        record_ttl(store, ttl, mutants)?;
    }
    Ok(reply)
}

fn renew<S: Entries>(store: &mut S, owner: Owner, ttl: Ttl, mutants: Mutants) -> Result<Reply, Obstacle> {
    if store.is_ended(owner) && !mutated!(mutants, TombstoneIgnored) {
        return Ok(Reply::Released);
    }
    let Some(epoch) = store.record()?.epoch.or(mutated!(mutants, ExtensionWithoutVote).then_some(0)) else {
        return Ok(Reply::Empty);
    };
    let is_owner = match ttl {
        Ttl::MIN => store.is_signed_by(owner)?,
        _ => execute_mutated(store, Request::Extend { owner, ttl }, mutants)? == Reply::Extended,
    };
    if !is_owner {
        return Ok(if store.is_locked() { Reply::Taken { number: 0 } } else { Reply::NotMine });
    }
    record_ttl(store, ttl, mutants)?;
    Ok(Reply::Mine(Stand { number: store.life().max(1), epoch }))
}

fn end<S: Entries>(
    store: &mut S,
    owner: Owner,
    tombstone: Tombstone,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let epoch = store.record()?.epoch;
    let remaining_ttl = if store.is_signed_by(owner)? { store.life().max(1) } else { 0 };
    let reply = execute_mutated(store, Request::Release { owner }, mutants)?;
    if epoch.is_some() && epoch == tombstone.unless {
        return Ok(reply);
    }
    store.end(owner, tombstone.ending, remaining_ttl.max(tombstone.ttl.as_millis()) + TOMBSTONE_MARGIN);
    Ok(Reply::Mine(Stand { number: remaining_ttl, epoch: epoch.unwrap_or(0) }))
}

/// Keeps the longest TTL in the node record, where it determines the quarantine of a later bootstrap.
fn record_ttl<S: Store>(store: &mut S, ttl: Ttl, mutants: Mutants) -> Result<(), Obstacle> {
    let mut record = store.record()?;
    if let Some(terms) = record.terms.as_mut().filter(|terms| terms.longest < ttl.as_millis())
        && !mutated!(mutants, LongestUnnoted)
    {
        terms.longest = ttl.as_millis();
        store.set_record(record);
    }
    Ok(())
}
