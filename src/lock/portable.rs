//! Leases that any process can continue.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join;
use tracing::Instrument;

use super::check::checked_ttl;
use super::guard::LockGuard;
use super::handle::DistributedLock;
use crate::backend::LeaseStatus;
use crate::lease::error::{ConfigError, ExtendError};
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Cause, Label, Lease, ReleaseReport};
use crate::proto::redlock::{LostReason, ReleaseOutcome};
use crate::proto::values::validity::valid_until;
use crate::proto::{FencingToken, Owner, Timestamp, Ttl};
use crate::spans;
use crate::sync::Mutex;

/// The pause between releases that the service has not answered.
const RELEASE_PAUSE: Duration = Duration::from_millis(250);

/// A lease whose only state is on the nodes, for services that hold locks on behalf of their clients.
///
/// One process calls [`acquire_portable`](super::LockRequest::acquire_portable), and any number may then
/// [`resume`](DistributedLock::resume) it. Unlike a [`LockGuard`], it is not released when dropped, and it
/// learns what other processes did only by asking the nodes. ZooKeeper does not support it.
pub struct PortableLease {
    locks: DistributedLock,
    lock_name: String,
    owner: Owner,
    token: Option<FencingToken>,
    ttl: Ttl,
    since: Timestamp,
    valid_until: AtomicU64,
    /// When the latest request that found the lease held was sent.
    confirmed_at: Mutex<Option<Timestamp>>,
    /// The latest extension or check reached no quorum.
    unanswered: AtomicBool,
    /// Known only to the process that acquired the lease.
    label: Mutex<Option<Label>>,
    /// The lease of the guard that this one was made from. The next waiter of this process waits for its end, instead
    /// of making an attempt that must fail.
    followed: Option<Lease>,
    /// Only the process that acquired the lease answers roll calls for it, until its end.
    presence: Mutex<Option<Box<dyn Send + Sync>>>,
    #[cfg(feature = "metrics")]
    hold: Option<crate::metrics::Hold>,
}

impl DistributedLock {
    /// Continues a [`PortableLease`] that was granted with this `ttl` and `token`, without changing it.
    /// `is_ours` receives the owner values that the nodes have, and must accept only that of this lease.
    ///
    /// # Errors
    /// [`ExtendError::Lost`] if that owner does not hold the lock, [`ExtendError::NoQuorum`] if too few
    /// nodes answer, and [`ExtendError::Config`] for an invalid name or TTL.
    pub async fn resume(
        &self,
        lock_name: impl AsRef<str>,
        ttl: Duration,
        token: Option<FencingToken>,
        is_ours: impl Fn(Owner) -> bool,
    ) -> Result<PortableLease, ExtendError> {
        let lock_name = lock_name.as_ref();
        let lock_name = self.checked(lock_name)?;
        let ttl = checked_ttl(ttl, self.inner.backend.drift())?;
        let mut found = None;
        let recognize = |stored: Owner| {
            // An upgrade of the nodes changes the stored value of a lease that release 0.3.0 granted.
            found = found
                .or_else(|| [stored].into_iter().chain(stored.unconverted()).find(|owner| is_ours(*owner)));
            found.filter(|owner| owner.converted() == stored.converted())
        };
        let (status, report) = self.inner.backend.find(&lock_name, ttl, recognize).await;
        match (status, found) {
            (LeaseStatus::Held(until), Some(owner)) => Ok(PortableLease {
                locks: self.clone(),
                lock_name,
                owner,
                token,
                ttl,
                since: self.inner.backend.clock().now(),
                valid_until: AtomicU64::new(until.as_micros()),
                confirmed_at: Mutex::default(),
                unanswered: AtomicBool::new(false),
                label: Mutex::default(),
                followed: None,
                presence: Mutex::new(None),
                #[cfg(feature = "metrics")]
                hold: None,
            }),
            (LeaseStatus::Unknown, _) => Err(ExtendError::NoQuorum { remaining: Duration::ZERO, report }),
            _ => Err(ExtendError::Lost(LostReason::QuorumGone)),
        }
    }

    /// Whether the nodes report within a few node timeouts that this lease has ended, which its holder would learn
    /// only at its next extension. ZooKeeper cannot look a lease up.
    #[doc(hidden)]
    pub async fn is_known_lost(&self, lease: &Lease) -> bool {
        let check = self.inner.backend.check(lease.resource(), lease.owner(), Ttl::MIN, true);
        self.capabilities().extend_by_owner && Box::pin(check).await.0 == LeaseStatus::Lost
    }
}

impl PortableLease {
    pub(super) fn new(
        locks: DistributedLock,
        guard: LockGuard,
        ttl: Ttl,
        label: Option<&str>,
        is_term: bool,
    ) -> Self {
        let mut followed = Some(guard.lease().clone());
        // A service with a queue wakes the next waiter itself. Marking the guard's lease as released ends its
        // background tasks there now, and not after the TTL.
        if locks.inner.backend.queues_attempts() {
            guard.lease().lose(LostReason::Released);
            followed = None;
        }
        let presence = locks.inner.backend.presence();
        let lease = guard.keep();
        let clock = locks.inner.backend.clock();
        let label = label.map(|text| {
            let token = if is_term { lease.token() } else { None };
            Label::new(text, clock.unix_micros()).with_token(token)
        });
        // The validity counts from the grant's request, unless the service has rounded the TTL up.
        let validity = valid_until(Timestamp::ORIGIN, ttl, locks.inner.backend.drift());
        let sent = Timestamp::ORIGIN + lease.valid_until().since(validity);
        Self {
            lock_name: lease.resource().to_owned(),
            since: lease.granted(),
            owner: lease.owner(),
            token: lease.token(),
            ttl,
            valid_until: AtomicU64::new(lease.valid_until().as_micros()),
            confirmed_at: Mutex::new((sent <= lease.granted()).then_some(sent)),
            unanswered: AtomicBool::new(false),
            label: Mutex::new(label),
            followed,
            presence: Mutex::new(presence),
            #[cfg(feature = "metrics")]
            hold: Some(crate::metrics::Hold::new(
                locks.backend_name(),
                lease.resource(),
                clock.now(),
                lease.valid_until(),
            )),
            locks,
        }
    }

    /// The name of the lock. For a semaphore, that of the permit's own lock.
    pub fn resource(&self) -> &str {
        &self.lock_name
    }

    /// The value of the lock keys. It can extend and release the lock.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// The fencing token; `None` in classic mode.
    pub fn token(&self) -> Option<FencingToken> {
        self.token
    }

    /// The latest end of validity that this handle has seen, on the lock's clock.
    pub fn valid_until(&self) -> Timestamp {
        Timestamp::from_micros(self.valid_until.load(Ordering::Acquire))
    }

    /// The time until [`valid_until`](Self::valid_until). It does not reflect a release.
    pub fn remaining(&self) -> Duration {
        self.valid_until().since(self.now())
    }

    /// For the MCP server: a view that ends at the present [`valid_until`](Self::valid_until).
    #[doc(hidden)]
    pub fn to_lease(&self) -> Lease {
        let clock = Arc::clone(self.locks.inner.backend.shared_clock());
        let lease =
            Lease::new(self.lock_name.clone(), self.owner, self.token, self.valid_until(), None, clock);
        lease.issued_by(self.locks.backend_id());
        lease
    }

    /// The time since this handle sent the latest request that found the lease held.
    #[doc(hidden)]
    pub fn confirmation_age(&self) -> Duration {
        self.confirmed_at.lock().map_or(Duration::MAX, |sent| self.now().since(sent))
    }

    /// Gives the lease another label, which its next extension stores on Redis nodes.
    #[doc(hidden)]
    pub fn relabel(&self, text: &str) -> Label {
        let label = Label::new(text, self.locks.inner.backend.clock().unix_micros());
        *self.label.lock() = Some(label.clone());
        label
    }

    /// Asks the nodes whether the lock is still held, and learns of extensions by other processes.
    ///
    /// # Errors
    /// [`ExtendError::Lost`] if it is not held, [`ExtendError::NoQuorum`] if too few nodes answer.
    pub async fn verify(&self) -> Result<(), ExtendError> {
        let is_valid = !self.remaining().is_zero();
        let sent = self.now();
        let checked = self.locks.inner.backend.check(&self.lock_name, self.owner, self.ttl, is_valid).await;
        self.learn(sent, checked).await
    }

    /// Extends the lock to at least `ttl` from now. Calls may overlap, also between processes.
    ///
    /// With less than the granted TTL, the lock outlasts `ttl` by the drift allowance of the difference.
    ///
    /// # Errors
    /// As [`LockGuard::extend`].
    pub async fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        let ttl = checked_ttl(ttl, self.locks.inner.backend.drift())?;
        let span = spans::extend(&self.lock_name, self.owner);
        let sent = self.now();
        let renewing = self.renew(ttl);
        let extended = self.learn(sent, renewing.instrument(span.clone()).await?).await;
        let outcome = match &extended {
            Ok(()) => "extended",
            Err(ExtendError::Lost(_)) => "lost",
            Err(_) => "no_quorum",
        };
        spans::end(&span, outcome);
        metered!(extension(self.locks.backend_name(), outcome));
        match &extended {
            Ok(()) => tracing::info!(resource = self.lock_name, owner = self.owner.short(), "extended"),
            Err(error) => {
                tracing::warn!(resource = self.lock_name, owner = self.owner.short(), %error, "not extended")
            }
        }
        extended
    }

    /// A check takes the drift allowance of the granted TTL off the lock keys, because it knows no other. So a shorter
    /// extension must add the difference, or the next check would find that the lease has ended.
    async fn renew(&self, ttl: Ttl) -> Result<(LeaseStatus, Report), ConfigError> {
        let backend = &self.locks.inner.backend;
        let drift = backend.drift();
        let difference = drift.margin(self.ttl).saturating_sub(drift.margin(ttl));
        let padded = Ttl::from_millis(ttl.as_millis() + difference.as_millis() as u64).unwrap_or(self.ttl);
        let start = self.now();
        let label = self.label.lock().clone();
        let (mut status, report) = backend.renew(&self.lock_name, self.owner, padded, label).await?;
        if let LeaseStatus::Held(until) = &mut status {
            *until = (*until).min(valid_until(start, ttl, drift));
        }
        Ok((status, report))
    }

    /// Releases the lock. If that is not confirmed, it is repeated in the background.
    pub async fn release(&self) -> ReleaseReport {
        let backend = &self.locks.inner.backend;
        let span = spans::release(&self.lock_name, self.owner);
        let token = self.token.map_or(0, FencingToken::get);
        let valid_until = Some(self.valid_until()).filter(|deadline| self.now() < *deadline);
        let releasing =
            backend.release(&self.lock_name, self.owner, self.ttl, token).instrument(span.clone());
        // The release is polled first, so the next waiter's attempt leaves right behind it.
        let (ReleaseReport { outcome, report }, ()) = join(releasing, async { self.wake_follower() }).await;
        if outcome == ReleaseOutcome::Unknown && !backend.repeats_releases() {
            self.keep_releasing();
        }
        let outcome = outcome.reported_at(self.now(), valid_until);
        spans::end(&span, spans::released(outcome));
        tracing::info!(resource = self.lock_name, owner = self.owner.short(), %outcome, nodes = %report, "released");
        self.record_end(LostReason::Released);
        ReleaseReport { outcome, report }
    }

    fn wake_follower(&self) {
        if let Some(followed) = &self.followed {
            followed.lose(LostReason::Released);
        }
    }

    /// Repeats the release in the background until the service answers, or the queue entry has expired.
    fn keep_releasing(&self) {
        let locks = self.locks.clone();
        let lock_name = self.lock_name.clone();
        let owner = self.owner;
        // Try for twice the TTL, because etcd restarts the TTL of every lease when it elects a leader.
        let end = self.now() + self.ttl.as_duration() * 2;
        tokio::spawn(async move {
            let backend = &locks.inner.backend;
            while backend.clock().now() < end {
                backend.clock().sleep(RELEASE_PAUSE).await;
                let report = backend.release_owner(&lock_name, owner).await;
                if report.count(|answer| matches!(answer, NodeAnswer::Released | NodeAnswer::NotMine)) > 0 {
                    return;
                }
            }
        });
    }

    /// Reports the end of the lease to the log and the metrics. The caller says why, because on etcd a loss
    /// cannot be told from a release by another process. Without this call, the lease is counted as kept.
    pub fn record_end(&self, reason: LostReason) {
        *self.presence.lock() = None;
        if reason != LostReason::Released {
            let window = self.age().min(self.ttl.as_duration());
            let cause = match reason {
                LostReason::QuorumGone => {
                    self.locks.inner.backend.explain_loss(&self.lock_name, self.owner, window)
                }
                LostReason::Expired if self.unanswered.load(Ordering::Relaxed) => Some(Cause::Unreachable),
                LostReason::Expired => Some(Cause::NotExtended),
                _ => None,
            };
            let cause = cause.map(Cause::as_str);
            tracing::warn!(resource = self.lock_name, owner = self.owner.short(), %reason, cause, "lost");
        }
        #[cfg(feature = "metrics")]
        self.hold.iter().for_each(|hold| hold.end(reason, self.now(), self.valid_until()));
    }

    async fn learn(
        &self,
        sent: Timestamp,
        (status, report): (LeaseStatus, Report),
    ) -> Result<(), ExtendError> {
        if status == LeaseStatus::Lost {
            *self.presence.lock() = None;
        } else {
            self.unanswered.store(status == LeaseStatus::Unknown, Ordering::Relaxed);
        }
        match status {
            LeaseStatus::Held(until) => {
                self.valid_until.fetch_max(until.as_micros(), Ordering::AcqRel);
                let mut confirmed_at = self.confirmed_at.lock();
                *confirmed_at = confirmed_at.max(Some(sent));
                Ok(())
            }
            LeaseStatus::Lost if self.locks.inner.backend.was_released(self.owner, &report).await => {
                Err(ExtendError::Lost(LostReason::Released))
            }
            LeaseStatus::Lost if self.remaining().is_zero() => Err(ExtendError::Lost(LostReason::Expired)),
            LeaseStatus::Lost => Err(ExtendError::Lost(LostReason::QuorumGone)),
            LeaseStatus::Unknown => Err(ExtendError::NoQuorum { remaining: self.remaining(), report }),
        }
    }

    /// The time since this process acquired or resumed the lease; see [`Lease::age`](super::Lease::age).
    pub fn age(&self) -> Duration {
        self.now().since(self.since)
    }

    fn now(&self) -> Timestamp {
        self.locks.inner.backend.clock().now()
    }
}

impl Drop for PortableLease {
    fn drop(&mut self) {
        // Only the nodes can now tell the next waiter when the lease ends.
        self.wake_follower();
        #[cfg(feature = "metrics")]
        self.hold.iter().for_each(|hold| hold.kept(self.now()));
    }
}

impl fmt::Debug for PortableLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortableLease")
            .field("resource", &self.lock_name)
            .field("owner", &self.owner.short())
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}
