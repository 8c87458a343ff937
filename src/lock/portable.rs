//! Leases that any process can continue.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::Instrument;

use super::check::checked_ttl;
use super::error::{ConfigError, ExtendError};
use super::report::{NodeAnswer, Report};
use super::{DistributedLock, Label, LockGuard, LostReason, ReleaseOutcome, ReleaseReport};
use crate::backend::redlock::{Patience, Standing};
use crate::proto::validity::valid_until;
use crate::proto::{FencingToken, Owner, Timestamp, Ttl, Verdict};
use crate::spans;

pub(super) const WHAT: &str = "a portable lease";

/// The pause between releases that the service has not answered.
const RELEASE_PAUSE: Duration = Duration::from_millis(250);

/// A lease whose only state is on the nodes, for services that hold locks on behalf of their clients.
///
/// One process calls [`acquire_portable`](super::LockRequest::acquire_portable), and any number may then
/// [`resume`](DistributedLock::resume) it. Unlike a [`LockGuard`], it is not released when dropped, and it
/// learns what other processes did only by asking the nodes. ZooKeeper does not support it.
pub struct PortableLease {
    locks: DistributedLock,
    resource: String,
    owner: Owner,
    token: Option<FencingToken>,
    ttl: Ttl,
    valid_until: AtomicU64,
    /// Known only to the process that acquired the lease.
    label: Option<Label>,
    #[cfg(feature = "metrics")]
    hold: Option<crate::metrics::Hold>,
}

impl DistributedLock {
    /// Continues a [`PortableLease`] that was granted with this `ttl` and `token`. `is_ours` picks its owner
    /// value from those on the nodes, and must accept no other. Does not change the lease.
    ///
    /// # Errors
    /// [`ExtendError::Lost`] if that owner does not hold the lock, [`ExtendError::NoQuorum`] if too few
    /// nodes answer, and [`ExtendError::Config`] for an invalid name or TTL.
    pub async fn resume(
        &self,
        resource: &str,
        ttl: Duration,
        token: Option<FencingToken>,
        is_ours: impl Fn(Owner) -> bool,
    ) -> Result<PortableLease, ExtendError> {
        let (resource, ttl) = (self.checked(resource)?, checked_ttl(ttl, self.inner.backend.drift())?);
        let mut found = None;
        let recognise = |stored: Owner| {
            // An upgrade of the nodes changes the stored value of a lease that release 0.3.0 granted.
            found = found
                .or_else(|| [stored].into_iter().chain(stored.unconverted()).find(|owner| is_ours(*owner)));
            found.is_some_and(|owner| owner.converted() == stored.converted())
        };
        let (standing, report) = match self.inner.backend.redlock(WHAT) {
            Ok(redlock) => redlock.find(&resource, ttl, recognise).await,
            Err(_) => self.locate(&resource, recognise).await,
        };
        match (standing, found) {
            (Standing::Held(until), Some(owner)) => Ok(PortableLease {
                locks: self.clone(),
                resource,
                owner,
                token,
                ttl,
                valid_until: AtomicU64::new(until.as_micros()),
                label: None,
                #[cfg(feature = "metrics")]
                hold: None,
            }),
            (Standing::Unknown, _) => Err(ExtendError::NoQuorum { remaining: Duration::ZERO, report }),
            _ => Err(ExtendError::Lost(LostReason::QuorumGone)),
        }
    }

    /// Looks for the lease on a back end with a queue.
    async fn locate(&self, resource: &str, is_ours: impl FnMut(Owner) -> bool) -> (Standing, Report) {
        let backend = &self.inner.backend;
        let start = backend.clock().now();
        let seen = match Box::pin(backend.inspect(resource))
            .await
            .into_iter()
            .next()
            .map(|service| service.answer)
        {
            Some(Ok(seen)) => seen,
            Some(Err(error)) => return (Standing::Unknown, backend.said(NodeAnswer::Failed(error))),
            None => return (Standing::Unknown, backend.said(NodeAnswer::Silent)),
        };
        if !seen.holder.and_then(|holder| holder.parse().ok()).is_some_and(is_ours) {
            return (Standing::Lost, backend.said(NodeAnswer::NotMine));
        }
        // etcd rounds the remaining life down to seconds, so zero does not mean that it has ended.
        let life = seen.remaining.and_then(Ttl::from_duration);
        let until = life.map_or(start, |life| valid_until(start, life, backend.drift()));
        (Standing::Held(until), backend.said(NodeAnswer::Ready))
    }
}

impl PortableLease {
    pub(super) fn new(locks: DistributedLock, guard: LockGuard, ttl: Ttl, label: Option<&str>) -> Self {
        // Ending the guard's own view lets its tasks end now, and not after the TTL.
        guard.lease().lose(LostReason::Released);
        let (lease, clock) = (guard.keep(), locks.inner.backend.clock());
        Self {
            resource: lease.resource().to_owned(),
            owner: lease.owner(),
            token: lease.token(),
            ttl,
            valid_until: AtomicU64::new(lease.valid_until().as_micros()),
            label: label.map(|text| Label::new(text, clock.unix_micros())),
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
        &self.resource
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

    /// Asks the nodes whether the lock is still held, and learns of extensions by other processes.
    ///
    /// # Errors
    /// [`ExtendError::Lost`] if it is not held, [`ExtendError::NoQuorum`] if too few nodes answer.
    pub async fn verify(&self) -> Result<(), ExtendError> {
        let seen = match self.locks.inner.backend.redlock(WHAT) {
            Ok(redlock) => redlock.check(&self.resource, self.owner, self.ttl).await,
            Err(_) => self.locks.locate(&self.resource, |owner| owner == self.owner).await,
        };
        self.learn(seen).await
    }

    /// Extends the lock to at least `ttl` from now. Calls may overlap, also between processes.
    ///
    /// # Errors
    /// As [`LockGuard::extend`].
    pub async fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        let ttl = checked_ttl(ttl, self.locks.inner.backend.drift())?;
        let span = spans::extend(&self.resource, self.owner);
        let extended = self.learn(self.renew(ttl).instrument(span.clone()).await?).await;
        let outcome = match &extended {
            Ok(()) => "extended",
            Err(ExtendError::Lost(_)) => "lost",
            Err(_) => "no_quorum",
        };
        spans::end(&span, outcome);
        metered!(extension(self.locks.backend_name(), outcome));
        match &extended {
            Ok(()) => tracing::info!(resource = self.resource, owner = self.owner.short(), "extended"),
            Err(error) => {
                tracing::warn!(resource = self.resource, owner = self.owner.short(), %error, "not extended")
            }
        }
        extended
    }

    /// Releases the lock. If that is not confirmed, it is repeated in the background.
    pub async fn release(&self) -> ReleaseReport {
        let (backend, span) = (&self.locks.inner.backend, spans::release(&self.resource, self.owner));
        let token = self.token.map_or(0, FencingToken::get);
        let releasing = async {
            match backend.redlock(WHAT).ok() {
                Some(redlock) => redlock.release(&self.resource, self.owner, self.ttl, token).await,
                None => Box::pin(backend.release_owner(&self.resource, self.owner)).await,
            }
        };
        let report = releasing.instrument(span.clone()).await;
        let outcome = match self.verdict(&report, &NodeAnswer::Released) {
            Verdict::Won => ReleaseOutcome::Released,
            Verdict::Lost => ReleaseOutcome::NotHeld,
            Verdict::Pending => ReleaseOutcome::Unknown,
        };
        if outcome == ReleaseOutcome::Unknown && backend.redlock(WHAT).is_err() {
            self.keep_releasing();
        }
        spans::end(&span, spans::released(outcome));
        tracing::info!(resource = self.resource, owner = self.owner.short(), %outcome, nodes = %report, "released");
        self.record_end(LostReason::Released);
        ReleaseReport { outcome, report }
    }

    /// Until the service answers, or the entry has expired. The Redis back end repeats its own releases.
    fn keep_releasing(&self) {
        let (locks, resource, owner) = (self.locks.clone(), self.resource.clone(), self.owner);
        // etcd restarts the TTL of every lease when it elects a leader.
        let end = self.now() + self.ttl.as_duration() * 2;
        tokio::spawn(async move {
            let backend = &locks.inner.backend;
            while backend.clock().now() < end {
                backend.clock().sleep(RELEASE_PAUSE).await;
                let report = backend.release_owner(&resource, owner).await;
                if report.count(|answer| matches!(answer, NodeAnswer::Released | NodeAnswer::NotMine)) > 0 {
                    return;
                }
            }
        });
    }

    /// Reports the end of the lease to the log and the metrics. This is left to the caller, because on
    /// etcd a loss looks like a release by another process. A lease that is only dropped counts as kept.
    pub fn record_end(&self, reason: LostReason) {
        if reason != LostReason::Released {
            tracing::warn!(resource = self.resource, owner = self.owner.short(), %reason, "lost");
        }
        #[cfg(feature = "metrics")]
        self.hold.iter().for_each(|hold| hold.end(reason, self.now(), self.valid_until()));
    }

    async fn renew(&self, ttl: Ttl) -> Result<(Standing, Report), ConfigError> {
        let (backend, start) = (&self.locks.inner.backend, self.now());
        if let Ok(redlock) = backend.redlock(WHAT) {
            return Ok(redlock
                .renew(&self.resource, self.owner, ttl, self.label.clone(), Patience::Quorum)
                .await);
        }
        let report = match Box::pin(backend.extend_owner(&self.resource, self.owner, ttl)).await {
            // The etcd lease ended between two requests.
            Err(ConfigError::TtlFixed { granted, .. }) if granted.is_zero() => {
                backend.said(NodeAnswer::NotMine)
            }
            report => report?,
        };
        let standing = match self.verdict(&report, &NodeAnswer::Extended) {
            Verdict::Won => Standing::Held(valid_until(start, ttl, backend.drift())),
            Verdict::Lost => Standing::Lost,
            Verdict::Pending => Standing::Unknown,
        };
        Ok((standing, report))
    }

    async fn learn(&self, (standing, report): (Standing, Report)) -> Result<(), ExtendError> {
        match standing {
            Standing::Held(until) => {
                self.valid_until.fetch_max(until.as_micros(), Ordering::AcqRel);
                Ok(())
            }
            Standing::Lost if self.was_released(&report).await => {
                Err(ExtendError::Lost(LostReason::Released))
            }
            Standing::Lost if self.remaining().is_zero() => Err(ExtendError::Lost(LostReason::Expired)),
            Standing::Lost => Err(ExtendError::Lost(LostReason::QuorumGone)),
            Standing::Unknown => Err(ExtendError::NoQuorum { remaining: self.remaining(), report }),
        }
    }

    async fn was_released(&self, report: &Report) -> bool {
        let Ok(redlock) = self.locks.inner.backend.redlock(WHAT) else { return false };
        redlock.was_released(self.owner, report).await
    }

    fn verdict(&self, report: &Report, done: &NodeAnswer) -> Verdict {
        let count = |wanted: &NodeAnswer| report.count(|answer| answer == wanted);
        self.locks.quorum().verdict(count(done), count(&NodeAnswer::NotMine))
    }

    fn now(&self) -> Timestamp {
        self.locks.inner.backend.clock().now()
    }
}

#[cfg(feature = "metrics")]
impl Drop for PortableLease {
    fn drop(&mut self) {
        self.hold.iter().for_each(|hold| hold.kept(self.now()));
    }
}

impl fmt::Debug for PortableLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortableLease")
            .field("resource", &self.resource)
            .field("owner", &self.owner.short())
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}
