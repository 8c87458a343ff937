//! The numbers that the nodes have told, as far as this process has heard.
//!
//! An attempt that begins above all of them gets the same number from every node, and needs no second
//! round trip. That is all they are for: nothing is decided by them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::proto::message::MAX_NUMBER;
use crate::proto::scripts::Slot;

/// With less, rivals that began at one moment get different numbers more often; more did not help.
const LEAD: u64 = 16;

/// The largest number heard of each slot.
#[derive(Debug)]
pub(crate) struct Numbers(Box<[AtomicU64]>);

impl Default for Numbers {
    fn default() -> Self {
        Self(std::iter::repeat_with(AtomicU64::default).take(Slot::COUNT).collect())
    }
}

impl Numbers {
    /// What to ask for next; 0 if nothing was heard yet.
    pub(crate) fn hint(&self, slot: Slot) -> u64 {
        match self.0[slot.index()].load(Ordering::Relaxed) {
            0 => 0,
            best => best + 1,
        }
    }

    /// Others want locks of this slot, too. Each of them raises the number at the nodes that it reaches
    /// first, so the next attempt begins well above.
    pub(crate) fn learn_from_rival(&self, slot: Slot, number: u64) {
        self.learn(slot, number.saturating_add(LEAD));
    }

    pub(crate) fn learn(&self, slot: Slot, number: u64) {
        if number < MAX_NUMBER {
            self.0[slot.index()].fetch_max(number, Ordering::Relaxed);
        }
    }
}
