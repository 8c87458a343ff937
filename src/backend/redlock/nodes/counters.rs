//! The largest token counters that this client has seen, from which it makes hints.
//!
//! An attempt whose hint is above all counters gets the same counter from every node, and needs no confirm
//! round. Safety does not depend on hints.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::proto::node::keys::Slot;
use crate::proto::values::MAX_COUNTER;

/// Added to a competing client's counter. With less, simultaneous attempts need a confirm round more often;
/// more does not help.
const CONTENTION_MARGIN: u64 = 16;

/// The largest counter seen for each hash slot.
#[derive(Debug)]
pub(crate) struct Counters(Box<[AtomicU64]>);

impl Default for Counters {
    fn default() -> Self {
        Self(std::iter::repeat_with(AtomicU64::default).take(Slot::COUNT).collect())
    }
}

impl Counters {
    /// The hint for the next attempt; 0 if no counter has been seen.
    pub(crate) fn hint(&self, slot: Slot) -> u64 {
        match self.0[slot.index()].load(Ordering::Relaxed) {
            0 => 0,
            largest => largest + 1,
        }
    }

    /// Records a counter that other clients are using too. Each of them raises the counter on the nodes that
    /// it reaches first, so a margin is added to keep the next hint above all nodes' counters.
    pub(crate) fn learn_from_competitor(&self, slot: Slot, counter: u64) {
        self.learn(slot, counter.saturating_add(CONTENTION_MARGIN));
    }

    pub(crate) fn learn(&self, slot: Slot, counter: u64) {
        if counter < MAX_COUNTER {
            self.0[slot.index()].fetch_max(counter, Ordering::Relaxed);
        }
    }
}
