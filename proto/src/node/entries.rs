//! The rules of a node that concern its other entries: tombstones and the quarantine.

use super::steps::{acquire, acquire_classic, confirm, extend, release};
use super::{Obstacle, Store};
use crate::mutant::{Mutants, mutated};
use crate::redlock::{Operation, Reply};
use crate::values::{Ending, TOMBSTONE_MARGIN, Tombstone};
use crate::{Owner, Ttl};

/// A [`Store`] that also has tombstones and a quarantine. It keeps its own index of them and of the lock key.
pub trait Entries: Store {
    /// The remaining TTL of the existing lock key, in milliseconds.
    fn remaining_ttl(&self) -> u64;
    /// Whether the node grants no new lock for now.
    fn is_quarantined(&mut self) -> bool;
    /// Whether the owner has a tombstone.
    fn is_ended(&self, owner: Owner) -> bool;
    /// Creates or extends the owner's tombstone, to last at least this many milliseconds. An existing
    /// tombstone keeps its `Ending`.
    fn end(&mut self, owner: Owner, ending: Ending, remaining_ttl: u64);
}

/// Executes one operation at a node. An `Err` has changed no entry.
pub fn apply<S: Entries>(store: &mut S, operation: Operation, mutants: Mutants) -> Result<Reply, Obstacle> {
    match operation {
        Operation::Acquire { .. } if store.record()?.epoch.is_some() && store.is_quarantined() => {
            Ok(Reply::NoVote)
        }
        Operation::Acquire { owner, ttl, hint } => grant(store, owner, ttl, hint, mutants),
        Operation::Restore { owner, ttl } => grant(store, owner, ttl, 0, mutants),
        Operation::Confirm { owner, counter } => confirm(store, owner, counter, mutants),
        Operation::Renew { owner, ttl } => renew(store, owner, Some(ttl), mutants),
        Operation::Check { owner } => renew(store, owner, None, mutants),
        Operation::Release { owner } => release(store, owner, mutants),
        Operation::End { owner, tombstone } => end(store, owner, tombstone, mutants),
        Operation::AcquireClassic { owner, ttl } => acquire_classic(store, owner, ttl, mutants),
        Operation::Extend { owner, ttl } => extend(store, owner, ttl, mutants),
        Operation::CheckClassic { owner } => match remaining_ttl(store, owner)? {
            Some(remaining_ttl) => Ok(Reply::Held { remaining_ttl, epoch: None }),
            None => Ok(Reply::NotMine),
        },
    }
}

fn grant<S: Entries>(
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
    hint: u64,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let is_voter = store.record()?.epoch.is_some();
    if is_voter && store.is_ended(owner) && !mutated!(mutants, TombstoneIgnored) {
        return Ok(Reply::Tombstone);
    }
    let reply = acquire(store, owner, ttl, hint, mutants)?;
    if matches!(reply, Reply::Vote(_)) {
        record_ttl(store, ttl, mutants)?;
    }
    Ok(reply)
}

/// Without a TTL, this only checks.
fn renew<S: Entries>(
    store: &mut S,
    owner: Owner,
    ttl: Option<Ttl>,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    if store.is_ended(owner) && !mutated!(mutants, TombstoneIgnored) {
        return Ok(Reply::Tombstone);
    }
    let epoch = store.record()?.epoch;
    if epoch.is_none() && !mutated!(mutants, ExtensionWithoutVote) {
        return Ok(Reply::NoVote);
    }
    let is_owner = match ttl {
        Some(ttl) => extend(store, owner, ttl, mutants)? == Reply::Extended,
        None => store.is_signed_by(owner)?,
    };
    if !is_owner {
        return Ok(if store.is_locked() { Reply::Taken { counter: 0 } } else { Reply::NotMine });
    }
    if let Some(ttl) = ttl {
        record_ttl(store, ttl, mutants)?;
    }
    Ok(Reply::Held { remaining_ttl: store.remaining_ttl().max(1), epoch })
}

fn end<S: Entries>(
    store: &mut S,
    owner: Owner,
    tombstone: Tombstone,
    mutants: Mutants,
) -> Result<Reply, Obstacle> {
    let epoch = store.record()?.epoch;
    let remaining_ttl = remaining_ttl(store, owner)?;
    let reply = release(store, owner, mutants)?;
    // A rejoin raises a node before it reads it, so none has copied the key from a node in the grant's epoch.
    if epoch.is_some() && epoch == tombstone.unless {
        return Ok(reply);
    }
    let longest_ttl = remaining_ttl.unwrap_or(0).max(tombstone.ttl.as_millis());
    store.end(owner, tombstone.ending, longest_ttl + TOMBSTONE_MARGIN);
    Ok(Reply::Ended { remaining_ttl, epoch })
}

/// The remaining milliseconds of the owner's key, if the node has it.
fn remaining_ttl<S: Entries>(store: &S, owner: Owner) -> Result<Option<u64>, Obstacle> {
    Ok(store.is_signed_by(owner)?.then(|| store.remaining_ttl().max(1)))
}

/// Keeps the longest TTL in the node record, where it determines the quarantine of a later bootstrap.
fn record_ttl<S: Store>(store: &mut S, ttl: Ttl, mutants: Mutants) -> Result<(), Obstacle> {
    let mut record = store.record()?;
    if let Some(terms) = &mut record.terms
        && terms.longest < ttl.as_millis()
        && !mutated!(mutants, LongestUnnoted)
    {
        terms.longest = ttl.as_millis();
        store.set_record(record);
    }
    Ok(())
}
