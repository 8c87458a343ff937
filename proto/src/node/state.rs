//! The smallest [`Store`]: one lock, in memory.

use super::store::{Obstacle, Store};
use crate::values::validity::Ttl;
use crate::values::{Owner, Record, Terms};

/// The state of one lock at one node, as a model stores it.
///
/// [`NodeState::advance`] counts the key's TTL down in whole milliseconds. An untimed model calls
/// [`NodeState::expire`] instead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct NodeState {
    /// The node record.
    pub record: Record,
    /// The counter of the lock's slot.
    pub counter: u64,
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
        Self { record, counter: floor, lock: None, restarted: false }
    }

    /// Reduces the key's remaining TTL by `millis`, and expires it at zero.
    pub fn advance(&mut self, millis: u64) {
        self.lock = match self.lock {
            Some((owner, remaining_ttl)) if remaining_ttl > millis => Some((owner, remaining_ttl - millis)),
            _ => None,
        };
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
        self.record = record;
        self.counter = floor;
    }

    fn is_of_another_incarnation(&self) -> bool {
        self.restarted
    }

    fn record_incarnation(&mut self) {
        self.restarted = false;
    }

    fn counter(&self) -> u64 {
        self.counter
    }

    fn set_counter(&mut self, counter: u64) {
        self.counter = counter;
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
        if let Some((_, remaining_ttl)) = &mut self.lock {
            *remaining_ttl = ttl.as_millis().max(*remaining_ttl);
        }
    }

    fn delete_lock(&mut self) {
        self.lock = None;
    }
}
