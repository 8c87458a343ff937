//! The executable specification of one node, with production constants.

use redfence_proto::node::{NodeState, Obstacle, Store};
use redfence_proto::values::Record;
use redfence_proto::{Owner, Ttl};

/// The executable specification of a node. Unlike [`NodeState`], it uses the production value of
/// [`Store::HIGH_LEAD`], so that its replies equal those of a real node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReferenceNode(pub NodeState);

impl Store for ReferenceNode {
    fn record(&self) -> Result<Record, Obstacle> {
        self.0.record()
    }

    fn set_record(&mut self, record: Record) {
        self.0.set_record(record);
    }

    fn replace_record(&mut self, record: Record, floor: u64) {
        self.0.replace_record(record, floor);
    }

    fn is_of_another_incarnation(&self) -> bool {
        self.0.is_of_another_incarnation()
    }

    fn record_incarnation(&mut self) {
        self.0.record_incarnation();
    }

    fn counter(&self) -> u64 {
        self.0.counter()
    }

    fn set_counter(&mut self, counter: u64) {
        self.0.set_counter(counter);
    }

    fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    fn lock_obstacle(&self) -> Result<(), Obstacle> {
        self.0.lock_obstacle()
    }

    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle> {
        self.0.is_signed_by(owner)
    }

    fn set_lock(&mut self, owner: Owner, ttl: Ttl) {
        self.0.set_lock(owner, ttl);
    }

    fn extend_lock(&mut self, ttl: Ttl) {
        self.0.extend_lock(ttl);
    }

    fn delete_lock(&mut self) {
        self.0.delete_lock();
    }
}
