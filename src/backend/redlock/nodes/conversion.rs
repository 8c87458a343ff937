//! Whether this client may convert older node records yet.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::lease::report::NodeError;
use crate::proto::{Owner, Timestamp};

pub(crate) struct Conversion {
    pub(super) is_forbidden: bool,
    is_allowed: AtomicBool,
    /// The latest search for a holder of 0.3.0. Locked during a search.
    pub(super) search: tokio::sync::Mutex<Option<Search>>,
}

pub(super) struct Search {
    pub(super) except: Option<Owner>,
    pub(super) ended: Timestamp,
    /// Readiness probes reuse the result until then.
    pub(super) reusable_until: Timestamp,
    /// The key of the lease that it found.
    pub(super) key: Option<String>,
    pub(super) result: Result<(), NodeError>,
}

impl Conversion {
    pub(crate) fn new(setting: Option<bool>) -> Self {
        let is_allowed = AtomicBool::new(setting == Some(true));
        Self { is_forbidden: setting == Some(false), is_allowed, search: Default::default() }
    }

    pub(super) fn is_allowed(&self) -> bool {
        self.is_allowed.load(Ordering::Relaxed)
    }

    /// Allows it from now on, unless the settings forbid it.
    pub(crate) fn allow(&self) {
        self.is_allowed.store(!self.is_forbidden, Ordering::Relaxed);
    }

    pub(crate) fn was_searching(&self, since: Timestamp) -> bool {
        self.search
            .try_lock()
            .map_or(true, |search| search.as_ref().is_some_and(|search| search.ended >= since))
    }

    /// Why a node that has not answered may be waiting.
    pub(super) fn delay(&self) -> Option<NodeError> {
        let reason =
            "still searching for the locks of 0.3.0; redfence join converts the nodes without that search";
        self.search.try_lock().is_err().then(|| NodeError::NoAnswer(reason.into()))
    }

    pub(super) async fn searched(&self) {
        drop(self.search.lock().await);
    }
}
