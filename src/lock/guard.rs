//! The guard of a held lock.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::lease::error::{ConfigError, ExtendError};
use crate::lease::report::Report;
use crate::lease::{Command, Lease, LeaseHandle, ReleaseReport};
use crate::proto::Ttl;
use crate::proto::redlock::{LostReason, ReleaseOutcome};
use crate::spans;

/// A held lock. Dropping the guard starts a release in the background.
///
/// It dereferences to its [`Lease`], which has `token`, `remaining`, `is_held`, `lost` and
/// `cancellation_token`.
///
/// Dropping never blocks, and also works outside a runtime and during a panic. The release runs on the
/// runtime that acquired the lock. If that runtime shuts down first, as when `main` returns right after the
/// drop, the keys remain until their TTL. To prevent that, end `main` with:
///
/// ```no_run
/// # async fn example(locks: redfence::DistributedLock) {
/// locks.drain(std::time::Duration::from_secs(1)).await;
/// # }
/// ```
///
/// A process that is killed, aborts or ends by an unhandled signal releases nothing: its keys end with
/// the TTL. A panic in a task drops the guard, and so releases it. After `fork` without `exec` the child
/// has no runtime, and must not use the guard.
///
/// `guard.clone()` clones the [`Lease`], which observes the lock and does not hold it.
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    handle: LeaseHandle,
    /// Dropping it has nothing to release: it was kept, or its release has ended.
    settled: bool,
}

impl LockGuard {
    pub(crate) fn new(handle: LeaseHandle) -> Self {
        Self { handle, settled: false }
    }

    /// The lease, for other tasks. It does not keep the lock alive.
    pub fn lease(&self) -> &Lease {
        &self.handle.lease
    }

    /// Extends the lock to `ttl` from now, with the same token. Returns the remaining validity, which is
    /// counted from the start of this call.
    ///
    /// An extension never shortens a lease. PostgreSQL, etcd and ZooKeeper always renew for the original TTL,
    /// and a longer `ttl` fails with [`ConfigError::TtlFixed`].
    ///
    /// A second concurrent extension supersedes the first, which fails with [`ExtendError::Overtaken`]. The
    /// lock is still held.
    ///
    /// # Errors
    /// [`ExtendError::Lost`] if the lock is lost; stop the work. [`ExtendError::NoQuorum`] if too few nodes
    /// replied in time; the previous deadline still applies.
    pub async fn extend(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        let ttl = Ttl::from_duration(ttl).ok_or(ConfigError::Ttl(ttl))?;
        if let Some(reason) = self.lost_reason() {
            return Err(ExtendError::Lost(reason));
        }
        let (done, outcome) = oneshot::channel();
        let span = spans::extend(self.resource(), self.owner());
        if !self.handle.commands.send(Box::new(Command::Extend { ttl, done, span })) {
            return Err(ExtendError::Shutdown);
        }
        // The deadline ends the wait as well: after it, no answer can matter.
        tokio::select! {
            biased;
            outcome = outcome => outcome.unwrap_or(Err(ExtendError::Shutdown))?,
            reason = self.lost() => return Err(ExtendError::Lost(reason)),
        }
        match self.lost_reason() {
            None => Ok(self.remaining()),
            Some(reason) => Err(ExtendError::Lost(reason)),
        }
    }

    /// Releases the lock, and reports what every node answered. The lease counts as lost
    /// afterwards.
    ///
    /// Cancel-safe: the release goes on in the background when the future is dropped.
    pub async fn release(mut self) -> ReleaseReport {
        let (done, outcome) = oneshot::channel();
        let gone = ReleaseReport { outcome: ReleaseOutcome::Unknown, report: Report::default() };
        let span = spans::release(self.resource(), self.owner());
        if !self.handle.commands.send(Box::new(Command::Release { done, span })) {
            self.handle.lease.lose(LostReason::Released);
            return gone;
        }
        let outcome = outcome.await;
        self.settled = outcome.is_ok();
        outcome.unwrap_or(gone)
    }

    /// Leaves the lock held until its TTL ends, even if this process exits first. Use it when another process
    /// continues with the owner value. The lock is no longer extended, and only
    /// [`DistributedLock::release_owner`](super::DistributedLock::release_owner) releases it.
    ///
    /// On ZooKeeper the lock depends on this process's session, so no other process can extend it.
    ///
    /// The returned lease is lost at its deadline. [`DistributedLock::drain`](super::DistributedLock::drain)
    /// waits for grants that are still in flight.
    pub fn keep(mut self) -> Lease {
        self.settled = self.handle.commands.send(Box::new(Command::Keep));
        #[cfg(feature = "metrics")]
        self.handle.lease.count_as_kept();
        self.handle.lease.clone()
    }

    /// For the MCP server: like [`keep`](Self::keep), for a lock that any process may release. This process's waiters
    /// then ask the nodes, instead of waiting for the lease's deadline.
    #[doc(hidden)]
    pub fn forget(self) {
        self.keep().lose(LostReason::Released);
    }
}

impl Drop for LockGuard {
    /// Closing the channel requests the release. Clones of the lease must report the loss at once.
    fn drop(&mut self) {
        if self.settled {
            return;
        }
        // Record the pending release before marking the lease as lost, which wakes this process's next
        // waiter. This order is safe, because the driver also marks the lease as lost before it sends the
        // release.
        if let Some(releases) = &self.handle.releases {
            self.handle.commands.send(Box::new(Command::GuardDropped(releases.begin(self.resource()))));
        }
        self.handle.lease.lose(LostReason::Released);
    }
}

impl Deref for LockGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.handle.lease
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LockGuard").field(&self.handle.lease).finish()
    }
}
