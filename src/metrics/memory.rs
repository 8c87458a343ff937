//! Stores and updates.

use super::table::{DUPLICATES, FENCE_REJECTIONS, UPDATE_CONFLICTS, UPDATE_RETRIES, UPDATES};

/// The kind of a store, for use as a label. The full name can contain an address, and has too many values.
fn kind(store: &str) -> &'static str {
    const KINDS: [&str; 4] = ["in-process", "sqlite", "redis", "postgres"];
    KINDS.into_iter().find(|kind| store.starts_with(kind)).unwrap_or("other")
}

/// A store has rejected a token.
pub(crate) fn fenced(store: &str) {
    FENCE_REJECTIONS.count(&[kind(store)], None);
}

/// An update has ended.
pub(crate) fn updated(store: &str, strategy: &'static str, outcome: &'static str) {
    UPDATES.count(&[kind(store), strategy, outcome], None);
}

/// An update's write has met a version conflict.
pub(crate) fn conflicted(store: &str, strategy: &'static str) {
    UPDATE_CONFLICTS.count(&[kind(store), strategy], None);
}

/// An update begins again, or asks the store again.
pub(crate) fn retried(store: &str, reason: &'static str) {
    UPDATE_RETRIES.count(&[kind(store), reason], None);
}

/// Counts a repeated operation that was recognized and skipped.
pub(crate) fn duplicate(of: &'static str) {
    DUPLICATES.count(&[of], None);
}
