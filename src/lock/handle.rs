//! The lock client, and the state that its clones share.

use std::sync::Arc;
use std::time::Duration;

use super::check::{self, Defaults};
use super::local_queues::LocalQueues;
use crate::backend::Backend;
use crate::lease::clock::Clock;
use crate::lease::error::ConfigError;
use crate::proto::Drift;
use crate::proto::memory::BackendId;
use crate::proto::redlock::Mode;

/// A client for distributed locks on a quorum of independent Redis nodes, etcd, ZooKeeper or PostgreSQL.
///
/// One client serves any number of locks and tasks. It connects when it is first used, and its clones share
/// the connections.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use redfence::DistributedLock;
///
/// let locks = DistributedLock::builder()
///     .nodes(["redis://10.0.0.1:6379", "redis://10.0.0.2:6379", "redis://10.0.0.3:6379"])
///     .ttl(Duration::from_secs(10))
///     .build()?;
///
/// let guard = locks.acquire_timeout("invoices/42", Duration::from_secs(5)).await?;
/// let token = guard.fencing_token(); // pass it to every read and write of what the lock protects
/// // .. work, while guard.is_held() ..
/// guard.release().await;
/// # Ok(()) }
/// ```
///
/// A lock that relies on timeouts cannot exclude by itself: a holder may be paused for longer than
/// its lease. Protect what must not be lost with the fencing token as well, on reads and on writes
/// (`proto/safety.md`, `R9`).
#[derive(Clone, Debug)]
pub struct DistributedLock {
    pub(super) inner: Arc<Inner>,
}

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) backend: Backend,
    pub(super) defaults: Defaults,
    pub(super) id: BackendId,
    pub(super) label: Option<Arc<str>>,
    pub(super) local_queues: LocalQueues,
    pub(super) mode: Mode,
    pub(super) node_timeout: Duration,
}

impl DistributedLock {
    /// A lock's name with this client's namespace and prefix, as PostgreSQL's `redfence_lock.fence` expects it.
    /// On Redis it is the lock's key.
    pub fn qualified_name(&self, lock_name: impl AsRef<str>) -> String {
        self.inner.backend.qualified_name(lock_name.as_ref())
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.inner.backend.clock()
    }

    pub(crate) fn drift(&self) -> Drift {
        self.inner.backend.drift()
    }

    /// A random number in `0.0..1.0`.
    #[cfg(all(unix, feature = "files"))]
    pub(crate) fn random_fraction(&self) -> f64 {
        self.inner.backend.entropy().chance()
    }

    pub(crate) fn mode(&self) -> Mode {
        self.inner.mode
    }

    pub(crate) fn checked(&self, lock_name: &str) -> Result<String, ConfigError> {
        check::checked_lock_name(self.inner.backend.prefix(), lock_name)
    }
}
