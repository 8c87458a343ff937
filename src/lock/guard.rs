//! The live handle of a lock.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::lease::error::{ConfigError, ExtendError};
use crate::lease::report::Report;
use crate::lease::{Command, Lease, LeaseHandle, ReleaseReport};
use crate::proto::Ttl;
use crate::proto::session::{LostReason, ReleaseOutcome};
use crate::spans;

/// A lock that is held. Dropping it starts a release in the background.
///
/// The guard reads like its [`Lease`]: `token`, `remaining`, `is_held`, `lost`,
/// `cancellation_token`.
///
/// Dropping works anywhere, also outside a runtime and in a panic, and never blocks. The release
/// runs on the runtime on which the lock was acquired. If that runtime ends first, as it does when
/// `main` returns right after the drop, the keys end with their TTL. One line at the end of `main`
/// makes sure that none stays:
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
/// `guard.clone()` clones the [`Lease`], which looks at the lock and does not hold it.
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    hold: LeaseHandle,
    /// Dropping it has nothing to release: it was kept, or its release has ended.
    settled: bool,
}

impl LockGuard {
    pub(crate) fn new(hold: LeaseHandle) -> Self {
        Self { hold, settled: false }
    }

    /// The lease, for other tasks. It does not keep the lock alive.
    pub fn lease(&self) -> &Lease {
        &self.hold.lease
    }

    /// Extends the lock to `ttl` from now, with the same token. Returns the validity left: TTL -
    /// elapsed - drift, counted from the start of this call.
    ///
    /// An extension only lengthens: a `ttl` shorter than what is left changes nothing. On PostgreSQL,
    /// etcd and ZooKeeper it renews for the TTL of the grant, and a longer `ttl` is
    /// [`ConfigError::TtlFixed`].
    ///
    /// One extension is under way at a time. A second one overtakes the first, which then fails with
    /// [`ExtendError::Overtaken`]; the lock is held all the same.
    ///
    /// # Errors
    /// [`ExtendError::Lost`] when the lock is lost: stop. [`ExtendError::NoQuorum`] when too few
    /// nodes answered in time: the validity from before still holds.
    pub async fn extend(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        let ttl = Ttl::from_duration(ttl).ok_or(ConfigError::Ttl(ttl))?;
        if let Some(reason) = self.lost_reason() {
            return Err(ExtendError::Lost(reason));
        }
        let (done, outcome) = oneshot::channel();
        let span = spans::extend(self.resource(), self.owner());
        if !self.hold.commands.send(Box::new(Command::Extend { ttl, done, span })) {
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
        if !self.hold.commands.send(Box::new(Command::Release { done, span })) {
            self.hold.lease.lose(LostReason::Released);
            return gone;
        }
        let outcome = outcome.await;
        self.settled = outcome.is_ok();
        outcome.unwrap_or(gone)
    }

    /// Leaves the keys at the nodes until their TTL ends, even when this process ends before: for a
    /// holder that continues elsewhere and knows the owner value. Nothing extends the lock any
    /// more, and only [`DistributedLock::release_owner`](super::DistributedLock::release_owner)
    /// releases it.
    ///
    /// On ZooKeeper the lock depends on a session of this process, so nobody else can extend it.
    ///
    /// The lease is lost when its validity ends.
    /// [`DistributedLock::drain`](super::DistributedLock::drain) waits for grants still on their
    /// way.
    pub fn keep(mut self) -> Lease {
        self.settled = self.hold.commands.send(Box::new(Command::Keep));
        #[cfg(feature = "metrics")]
        self.hold.lease.measure_no_more();
        self.hold.lease.clone()
    }
}

impl Drop for LockGuard {
    /// The closing channel asks for the release; copies of the lease must not go on believing.
    fn drop(&mut self) {
        if self.settled {
            return;
        }
        // Before the loss, which wakes the next waiter of this process.
        let leaving = self.hold.releases.as_ref().map(|releases| releases.begin(self.resource()));
        self.hold.lease.lose(LostReason::Released);
        if let Some(leaving) = leaving {
            // Where nobody hears it any more, the release was asked for already.
            self.hold.commands.send(Box::new(Command::LetGo(leaving)));
        }
    }
}

impl Deref for LockGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.hold.lease
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LockGuard").field(&self.hold.lease).finish()
    }
}
