//! Upgrading the data of 0.2.0 and earlier: the parts that the built-in stores share.
//!
//! In those releases, completing a task removed the value at `QUEUE/TASK`, and only the key's version kept
//! the task from being added again. An ordinary value that is removed after the upgrade looks the same. To
//! tell them apart, a store makes a single pass that records the operation ID [`BEFORE_UPGRADE`] for each
//! removed key that may be such a task. It records the same ID for the
//! [upgrade marker](crate::memory::store::key_range::upgrade_marker), to show that the pass is complete.
//!
//! A remembered operation needs no new schema, so 0.3.0 can share the store. It outlasts later writes
//! to the key, is dropped by `forget`, and is not exported.

use crate::memory::{Operation, StoreError, StoreOptions};

/// The log target, by which the Python client finds these warnings in a server's log.
const TARGET: &str = "redfence::memory::upgrade";

/// An old task was added, claimed and completed in at least this many writes.
pub(in crate::memory) const COMPLETED_VERSION: u64 = 3;

/// The operation ID that is added to each key that was removed before the upgrade.
pub(in crate::memory) const BEFORE_UPGRADE: Operation = Operation(u128::from_be_bytes(*b"redfence:upgrade"));

/// The version under which SQL stores keep [`BEFORE_UPGRADE`]. They prune operations by version,
/// and exempt this version from expiry.
#[cfg(any(feature = "sqlite", feature = "postgres-no-provider"))]
pub(in crate::memory) const NEVER_PRUNED: i64 = i64::MAX;

/// Logs a change of schema. Version 0 is a store that did not exist.
pub(in crate::memory) fn log_migration(store: &str, from: i64, to: i64) {
    if (1..to).contains(&from) {
        tracing::warn!(
            target: TARGET,
            store,
            "migrated the store from schema {from} to schema {to}; clients of 0.2.0 and earlier can no \
             longer use it"
        );
    }
}

/// Logs how many removed keys were recorded. A failure leaves the store usable, for example by a
/// read-only user: queues then treat every removed key as a completed task, as in 0.3.0.
pub(in crate::memory) fn report_removed_keys(
    store: &str,
    options: &StoreOptions,
    recorded: Result<u64, StoreError>,
) -> Result<(), StoreError> {
    if let Ok(keys @ 1..) = recorded {
        tracing::warn!(
            target: TARGET,
            store,
            keys,
            "recorded the removed keys that may be completed tasks of 0.2.0; the schema is unchanged, and \
             clients of 0.3.0 can still use the store"
        );
    }
    if let Some(error) = options.tolerate(recorded.map(drop))? {
        tracing::warn!(
            target: TARGET,
            store,
            error = error.with_causes(),
            "cannot record the completed tasks of 0.2.0, so a deleted value at QUEUE/TASK can be mistaken \
             for one; run redfence memory upgrade with the right to write"
        );
    }
    Ok(())
}
