//! What the specification requires of a node's storage.

use crate::values::validity::Ttl;
use crate::values::{HIGH_LEAD, Owner, Record};

/// Why a node could not execute a request. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Obstacle {
    /// The lock key or the node record holds another type.
    WrongType,
    /// The lock key has no TTL: it is not a lock.
    NoTtl,
    /// The counter would exceed [`MAX_COUNTER`](crate::values::MAX_COUNTER).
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
    fn is_of_another_incarnation(&self) -> bool;
    /// Stores the server's current incarnation in the node record.
    fn record_incarnation(&mut self);
    /// The counter of the lock's slot.
    fn counter(&self) -> u64;
    /// Writes the counter of the lock's slot.
    fn set_counter(&mut self, counter: u64);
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
