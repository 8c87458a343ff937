//! Operation IDs, which make a write idempotent.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// An operation ID. The caller generates one for each update, and reuses it only to repeat that update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Operation(pub u128);

/// How many operation IDs a key remembers.
///
/// An ID is forgotten once this many later writes have been applied to the same key, so a writer with an
/// unknown outcome must retry before then. After that, a write with an expected version is still never
/// applied twice, but is reported as a conflict. A write with only a token is refused if a later holder has
/// been seen.
///
/// An operation is also forgotten with age; see [`REMEMBERED_FOR`].
pub const REMEMBERED: usize = 1024;

/// How long a store keeps each of a key's latest [`REMEMBERED`] operations, by its own clock.
///
/// It may drop an older one at any time. The refusal of a write that was first sent longer ago
/// therefore does not prove that the write was never applied.
pub const REMEMBERED_FOR: Duration = Duration::from_hours(1);

/// The operation IDs of the latest applied writes, and the versions that they created.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct AppliedIds {
    versions: BTreeMap<Operation, u64>,
    order: VecDeque<Operation>,
}

impl AppliedIds {
    pub(super) fn version(&self, operation_id: Operation) -> Option<u64> {
        self.versions.get(&operation_id).copied()
    }

    /// The version that the latest write has created, or 0.
    pub(super) fn latest_version(&self) -> u64 {
        self.order.back().map_or(0, |operation_id| self.versions[operation_id])
    }

    pub(super) fn record(&mut self, operation_id: Operation, version: u64) {
        if self.order.len() >= REMEMBERED
            && let Some(oldest) = self.order.pop_front()
        {
            self.versions.remove(&oldest);
        }
        self.order.push_back(operation_id);
        self.versions.insert(operation_id, version);
    }
}
