//! Optimistic, locked and adaptive updates.

use std::fmt;

/// How an update deals with concurrent writers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub enum Strategy {
    /// Takes the key's lock and uses its fencing token, so other writers wait. Use it for slow or
    /// expensive work, such as an LLM call.
    ///
    /// Locks are not reentrant. If you hold the key's lock already, this waits for your own guard; update
    /// [`under`](crate::memory::JsonValue::under) its fence instead.
    ///
    /// The key is also reserved in the store, so optimistic updates of any process wait too. A direct
    /// [`Store::write`](crate::memory::Store::write) does not wait, and makes the work run again.
    /// So can an optimistic write just after the lease has passed from one task to the next.
    /// Classic locks have no token and reserve nothing.
    Locked,
    /// Takes no lock, and runs the work again if the version has changed. Use it for quick work on keys
    /// that are rarely shared.
    Optimistic,
    /// Starts optimistically, and takes the lock while conflicts are frequent; see
    /// [`AdaptiveRule`](crate::memory::AdaptiveRule).
    #[default]
    Adaptive,
}

impl Strategy {
    /// The name, in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Locked => "locked",
            Self::Optimistic => "optimistic",
            Self::Adaptive => "adaptive",
        }
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
