//! Whether this client may convert older node records yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::backend::redlock::wire::SessionRequest;
use crate::lease::report::NodeError;
use crate::proto::Timestamp;

pub(super) const SEARCHING: &str =
    "still searching for holders of 0.3.0; if no such client runs, redfence join converts the nodes";

pub(crate) struct Conversion {
    pub(super) is_forbidden: bool,
    is_allowed: AtomicBool,
    /// A write has failed because a client of 0.3.0 holds a lock, or because the scan for such locks failed
    /// or had not finished.
    pub(super) has_refused: AtomicBool,
    /// The latest scan of the nodes for locks that clients of 0.3.0 hold. Locked while a scan runs.
    pub(super) search: Arc<tokio::sync::Mutex<Option<Search>>>,
}

/// What needs the nodes to be converted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Write,
    /// A release. It may be the cleanup of a refused attempt, which is repeated long after its caller has
    /// left.
    Release,
    /// A readiness probe, which checks whether a write could convert the nodes.
    Probe,
}

impl Trigger {
    pub(super) const fn of(request: &SessionRequest) -> Self {
        if request.is_release() { Self::Release } else { Self::Write }
    }
}

pub(super) struct Search {
    pub(super) ended: Timestamp,
    pub(super) duration: Duration,
    /// The key of the lease that it found.
    pub(super) key: Option<String>,
    pub(super) result: Result<(), NodeError>,
}

impl Conversion {
    pub(crate) fn new(setting: Option<bool>) -> Self {
        let is_allowed = AtomicBool::new(setting == Some(true));
        Self {
            is_forbidden: setting == Some(false),
            is_allowed,
            has_refused: false.into(),
            search: Default::default(),
        }
    }

    pub(super) fn is_allowed(&self) -> bool {
        self.is_allowed.load(Ordering::Relaxed)
    }

    /// Allows the conversion from now on, unless the settings forbid it.
    pub(crate) fn allow(&self) {
        self.is_allowed.store(!self.is_forbidden, Ordering::Relaxed);
    }

    pub(crate) fn was_searching(&self, since: Timestamp) -> bool {
        self.search
            .try_lock()
            .map_or(true, |search| search.as_ref().is_some_and(|search| search.ended >= since))
    }

    pub(super) async fn searched(&self) {
        drop(self.search.lock().await);
    }
}
