//! The executable specification of one Redis node.
//!
//! [`apply`] and [`join`] are the Rust equivalent of the [`lua`](crate::lua) scripts. They run on any [`Store`],
//! such as the model's node or the embedded node's keyspace. `tests/conformance` compares each reply with
//! that of Redis.
//!
//! The node record holds the epoch, a counter for each hash slot, an upper bound on all counters, and the
//! server's incarnation. It is one key, so a node cannot lose its counters and keep its vote.
//!
//! This module reads no clock. The host that owns the store expires the keys.

mod entries;
#[cfg(test)]
mod tests;

pub use entries::{Entries, apply};

#[allow(deprecated)]
pub use crate::deprecated::node::{execute, execute_mutated, perform};

use super::message::{HIGH_LEAD, MAX_HINT_LEAD, MAX_NUMBER, Owner, Record, Request, Stand, Terms};
use super::mutant::{Mutants, mutated};
use super::redlock::Reply;
use super::validity::Ttl;

/// Why a node could not execute a request. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Obstacle {
    /// The lock key or the node record holds another type.
    WrongType,
    /// The lock key has no TTL: it is not a lock.
    NoTtl,
    /// The counter would exceed [`MAX_NUMBER`].
    Exhausted,
}

/// One lock key and the node record, at one node.
pub trait Store {
    /// How far [`Record::high`] is set ahead of the largest counter.
    const HIGH_LEAD: u64 = HIGH_LEAD;

    /// The node record.
    fn record(&self) -> Result<Record, Obstacle>;
    /// Writes the node record, and keeps the slots' counters.
    fn set_record(&mut self, record: Record);
    /// Deletes the node record and writes a new one: every slot starts from `floor`.
    fn replace_record(&mut self, record: Record, floor: u64);
    /// Whether the node record belongs to another incarnation of the server. False if that cannot be
    /// detected.
    fn is_of_another_life(&self) -> bool;
    /// Stores the server's current incarnation in the node record.
    fn sign_life(&mut self);
    /// The counter of the lock's slot.
    fn number(&self) -> u64;
    /// Writes the counter of the lock's slot.
    fn set_number(&mut self, counter: u64);
    /// Whether a lock key exists, whatever it holds.
    fn is_locked(&self) -> bool;
    /// Why the existing lock key cannot be a lock, if so.
    fn lock_obstacle(&self) -> Result<(), Obstacle>;
    /// Whether the lock key has the value `owner`.
    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle>;
    /// Creates the lock key.
    fn set_lock(&mut self, owner: Owner, ttl: Ttl);
    /// Raises the lock key's remaining TTL to at least `ttl`.
    fn extend_lock(&mut self, ttl: Ttl);
    /// Deletes the lock key.
    fn delete_lock(&mut self);
}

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

/// The state of one lock at one node, as a model stores it.
///
/// [`NodeState::advance`] counts the key's TTL down in whole milliseconds. An untimed model calls
/// [`NodeState::expire`] instead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct NodeState {
    /// The node record.
    pub record: Record,
    /// The counter of the lock's slot.
    pub number: u64,
    /// The lock key's owner and remaining TTL in milliseconds.
    pub lock: Option<(Owner, u64)>,
    /// The server has restarted, and has had no handshake since.
    pub restarted: bool,
}

impl NodeState {
    /// A voter in `epoch`, whose counters start at `floor`.
    pub const fn member(epoch: u64, floor: u64) -> Self {
        let terms = Some(Terms { cluster: 1, nodes: 0, longest: 0, trusts_restarts: false });
        let record = Record { epoch: Some(epoch), joining: None, high: Some(floor), terms };
        Self { record, number: floor, lock: None, restarted: false }
    }

    /// Reduces the key's remaining TTL by `millis`, and expires it at zero.
    pub fn advance(&mut self, millis: u64) {
        self.lock = self
            .lock
            .and_then(|(owner, left)| left.checked_sub(millis).filter(|&l| l > 0).map(|l| (owner, l)));
    }

    /// Expires the key now.
    pub fn expire(&mut self) {
        self.lock = None;
    }

    /// Erases all data, and with it the node's vote.
    pub fn wipe(&mut self) {
        *self = Self::default();
    }
}

impl Store for NodeState {
    // A tight bound is the hardest case for a join, and keeps a model's counters small.
    const HIGH_LEAD: u64 = 0;

    fn record(&self) -> Result<Record, Obstacle> {
        Ok(self.record)
    }

    fn set_record(&mut self, record: Record) {
        self.record = record;
    }

    fn replace_record(&mut self, record: Record, floor: u64) {
        (self.record, self.number) = (record, floor);
    }

    fn is_of_another_life(&self) -> bool {
        self.restarted
    }

    fn sign_life(&mut self) {
        self.restarted = false;
    }

    fn number(&self) -> u64 {
        self.number
    }

    fn set_number(&mut self, counter: u64) {
        self.number = counter;
    }

    fn is_locked(&self) -> bool {
        self.lock.is_some()
    }

    fn lock_obstacle(&self) -> Result<(), Obstacle> {
        Ok(())
    }

    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle> {
        Ok(self.lock.is_some_and(|(holder, _)| holder == owner))
    }

    fn set_lock(&mut self, owner: Owner, ttl: Ttl) {
        self.lock = Some((owner, ttl.as_millis()));
    }

    fn extend_lock(&mut self, ttl: Ttl) {
        self.lock = self.lock.map(|(owner, left)| (owner, left.max(ttl.as_millis())));
    }

    fn delete_lock(&mut self) {
        self.lock = None;
    }
}
