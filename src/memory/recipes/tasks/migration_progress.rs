//! Caches how far this process has migrated the tasks of 0.2.0 and earlier.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use crate::sync::Mutex;

#[derive(Default)]
pub(in super::super) struct MigrationProgress {
    pub(super) upgraded: OnceLock<bool>,
    /// Whether the store is known to have recorded the keys that were removed before its upgrade.
    pub(super) has_recorded_removals: AtomicBool,
    /// The queues that this process has used. `Some` if tasks of 0.2.0 with a slash in their names may
    /// remain.
    pub(super) queues: Mutex<HashMap<String, Option<AmbiguousTasks>>>,
}

#[derive(Clone, Default)]
pub(super) struct AmbiguousTasks {
    /// No task that this queue could take remains at or before this key.
    pub(super) after: Option<String>,
    /// Whether the migration of such a task has been logged.
    pub(super) logged: bool,
}
