//! Which writes were done.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Names one update, through all its repetitions. The caller draws it once, and uses it for no other
/// update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Operation(pub u128);

/// Operations that one value remembers.
///
/// The rule: an operation is forgotten once this many later ones have been applied to the same
/// value. So a writer that does not know whether its write was done must ask again before that many
/// others have written. If it comes later, a write with an expected version is still never done
/// twice, since that version has passed, but is answered with a conflict; and a write with a token
/// alone is refused if any later holder has been seen.
///
/// An operation is also forgotten with age; see [`REMEMBERED_FOR`].
pub const REMEMBERED: usize = 1024;

/// How long a store keeps each of a key's latest [`REMEMBERED`] operations, by its own clock.
///
/// It may drop an older one at any time. The refusal of a write that was first sent longer ago
/// therefore does not prove that the write was never applied.
pub const REMEMBERED_FOR: Duration = Duration::from_hours(1);

/// The latest operations that were applied, and the versions that they made.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Applied {
    versions: BTreeMap<Operation, u64>,
    order: VecDeque<Operation>,
}

impl Applied {
    pub(super) fn version(&self, operation: Operation) -> Option<u64> {
        self.versions.get(&operation).copied()
    }

    pub(super) fn note(&mut self, operation: Operation, version: u64) {
        if self.order.len() >= REMEMBERED
            && let Some(oldest) = self.order.pop_front()
        {
            self.versions.remove(&oldest);
        }
        self.order.push_back(operation);
        self.versions.insert(operation, version);
    }
}
