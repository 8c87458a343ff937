//! One acquisition: attempts, and the pauses between them.

mod observed;
mod pacing;
mod semaphore;

use std::sync::Arc;
use std::time::Duration;

use self::pacing::{Pacer, Waited};
use super::DistributedLock;
use super::check::{Defaults, checked_extend, checked_ttl};
use super::guard::LockGuard;
use super::portable::{self, PortableLease};
use super::run::{self, RunError};
use super::turns::Place;
use crate::backend::redlock::Precedence;
use crate::backend::{Backend, News, Wait, Wanted};
use crate::lease::clock::until;
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::report::NodeAnswer;
use crate::lease::{Lease, one_line};
use crate::proto::Timestamp;
use crate::proto::retry::Backoff;
use crate::proto::semaphore::Size;
use crate::proto::waiting::{Held, Snapshot};

/// One acquisition with its own settings: [`DistributedLock::lock`] makes it.
///
/// ```no_run
/// # async fn example(locks: redfence::DistributedLock) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let request = locks.lock("reports/2026-12").ttl(Duration::from_secs(60)).auto_extend(true);
/// let guard = request.timeout(Duration::from_secs(5)).acquire().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before acquire, try_acquire or run"]
pub struct LockRequest {
    locks: DistributedLock,
    resource: String,
    defaults: Defaults,
    timeout: Option<Duration>,
    max_attempts: Option<u32>,
    extend: bool,
    /// The hold belongs to a [`PortableLease`], not to the guard.
    portable: bool,
    label: Option<Arc<str>>,
    /// The resource is a semaphore with this many permits.
    permits: Option<u32>,
    /// The resource is the queue of a semaphore of this size.
    size: Option<Size>,
}

impl LockRequest {
    pub(super) fn new(locks: DistributedLock, resource: &str) -> Self {
        let defaults = locks.inner.defaults;
        let (resource, label) = (resource.to_owned(), locks.inner.label.clone());
        Self {
            locks,
            resource,
            defaults,
            timeout: None,
            max_attempts: None,
            extend: false,
            portable: false,
            label,
            permits: None,
            size: None,
        }
    }

    /// Uses another TTL than [`LockBuilder::ttl`](super::LockBuilder::ttl).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.defaults.ttl = ttl;
        self
    }

    /// Waits for at most this long. Zero tries once, like [`try_acquire`](Self::try_acquire). Default:
    /// no limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Makes at most this many attempts, at least one. Default: no limit.
    ///
    /// Such a request takes its own place in the queue, and not that of this handle. On etcd and ZooKeeper
    /// each place is one attempt. A single attempt never waits.
    pub fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.max_attempts = Some(max_attempts.max(1));
        self
    }

    /// Uses other pauses between attempts than
    /// [`LockBuilder::backoff`](super::LockBuilder::backoff).
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.defaults.backoff = Backoff { initial, max };
        self
    }

    /// Extends the lock automatically while the guard lives, up to [`max_hold`](Self::max_hold).
    /// Default: false.
    pub fn auto_extend(mut self, on: bool) -> Self {
        self.extend = on;
        self
    }

    /// Uses another limit of automatic extension than
    /// [`LockBuilder::max_hold`](super::LockBuilder::max_hold).
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.defaults.max_hold = max_hold;
        self
    }

    /// Uses another label than [`LockBuilder::label`](super::LockBuilder::label).
    pub fn label(mut self, text: &str) -> Self {
        self.label = Some(one_line(text).into());
        self
    }

    /// Tries once, and does not wait for another holder.
    ///
    /// # Errors
    /// As [`DistributedLock::try_acquire`].
    pub async fn try_acquire(self) -> Result<LockGuard, AcquireError> {
        self.observed(self.once()).await
    }

    async fn once(&self) -> Result<LockGuard, AcquireError> {
        if let Some(permits) = self.permits {
            return self.permit(permits, false).await;
        }
        let wanted = self.wanted()?;
        self.locks.inner.backend.try_once(&wanted).await.map(LockGuard::new)
    }

    /// Tries until it holds the lock, or the timeout or the attempts are used up.
    ///
    /// # Errors
    /// As [`DistributedLock::acquire`].
    pub async fn acquire(self) -> Result<LockGuard, AcquireError> {
        self.observed(self.wait_for_lock()).await
    }

    /// Like [`acquire`](Self::acquire), for a lease that other processes can continue. It is never
    /// extended automatically.
    ///
    /// # Errors
    /// As [`DistributedLock::acquire`], and [`ConfigError::Unsupported`] on ZooKeeper.
    pub async fn acquire_portable(mut self) -> Result<PortableLease, AcquireError> {
        if !self.locks.capabilities().extend_by_owner {
            return Err(ConfigError::Unsupported {
                what: portable::WHAT,
                backend: self.locks.backend_name(),
            }
            .into());
        }
        self.portable = true;
        let guard = self.observed(self.wait_for_lock()).await?;
        let ttl = checked_ttl(self.defaults.ttl, self.locks.inner.backend.drift())?;
        Ok(PortableLease::new(self.locks, guard, ttl, self.label.as_deref()))
    }

    async fn wait_for_lock(&self) -> Result<LockGuard, AcquireError> {
        if self.timeout == Some(Duration::ZERO) {
            // Time to wait for a holder, and not for the nodes: they need a moment to answer.
            return self.once().await;
        }
        if let Some(permits) = self.permits {
            return self.permit(permits, true).await;
        }
        let backend = &self.locks.inner.backend;
        let begun = backend.clock().now();
        let deadline = self.timeout.map(|timeout| begun + timeout);
        let mut wanted = Wanted { deadline, ..self.wanted()? };
        let mut pacer = Pacer::new(self, &self.resource, deadline);
        // Who counts attempts wants to make them.
        if self.max_attempts.is_some() {
            return self.keep_trying(&mut wanted, begun, &mut pacer).await;
        }
        let place = self.locks.inner.turns.queue(&self.resource);
        wanted.news = place.news().clone();
        let mut waited = tokio::select! {
            biased;
            () = place.turn() => Waited::Attempt,
            () = until(backend.clock(), deadline) => Waited::Over,
        };
        // Where it is known that the lock is taken, nobody needs to be asked.
        if let (Waited::Attempt, Some(held)) = (waited, place.held()) {
            waited = pacer.while_held(held).await;
        }
        if waited == Waited::Attempt && pacer.expects_others() {
            waited = pacer.turn(&wanted.news).await;
        }
        if waited == Waited::Over {
            let error = wanted.news.latest().unwrap_or_else(|| self.unheard());
            return Err(error.after(backend.clock().now().since(begun), 0));
        }
        let acquired = self.keep_trying(&mut wanted, begun, &mut pacer).await;
        if let Ok(guard) = &acquired {
            self.tell_holder(&place, guard, pacer.snapshot());
        }
        acquired
    }

    /// Those behind in the line learn who has the lock.
    fn tell_holder(&self, place: &Place<'_>, guard: &LockGuard, before: Snapshot) {
        let backend = &self.locks.inner.backend;
        let left = guard.remaining();
        let (resource, waited) = (self.resource.clone(), Duration::ZERO);
        let report = backend.said(NodeAnswer::Taken { remaining: Some(left) });
        place.news().tell(AcquireError::Contended { resource, waited, attempts: 0, report });
        // A service with a queue is asked for the next place at once.
        if matches!(backend, Backend::Redlock(_)) {
            place.hold(Held { until: backend.clock().now() + left, before });
        }
    }

    /// The first in line has had no answer yet.
    fn unheard(&self) -> AcquireError {
        let backend = &self.locks.inner.backend;
        let quorum = backend.quorum();
        AcquireError::NoQuorum {
            resource: self.resource.clone(),
            needed: quorum.needed(),
            nodes: quorum.nodes(),
            waited: Duration::ZERO,
            attempts: 0,
            report: backend.said(NodeAnswer::Silent),
        }
    }

    async fn keep_trying(
        &self,
        wanted: &mut Wanted,
        begun: Timestamp,
        pacer: &mut Pacer<'_>,
    ) -> Result<LockGuard, AcquireError> {
        let (backend, deadline) = (&self.locks.inner.backend, wanted.deadline);
        let mut attempt = 0;
        loop {
            let before = pacer.snapshot();
            wanted.precedence = pacer.precedence();
            attempt += 1;
            let last = self.max_attempts.is_some_and(|max| attempt >= max);
            let error = match backend.attempt(wanted, self.queue_wait(deadline)).await {
                Ok(hold) => {
                    pacer.acquired();
                    return Ok(LockGuard::new(hold));
                }
                Err(error) => error,
            };
            // An attempt that the end of the time cut short has not heard all: what is known is older.
            let over = deadline.is_some_and(|at| at <= backend.clock().now());
            let error = match wanted.news.latest() {
                Some(known) if error.is_undecided() || (over && error.is_cut_short()) => known,
                _ => error,
            };
            let error = error.after(backend.clock().now().since(begun), attempt);
            // A caller that lost its place in the queue must decide itself whether to queue again; those
            // behind him have lost nothing.
            let place_lost = matches!(error, AcquireError::PlaceLost { .. });
            if !place_lost {
                wanted.news.tell(error.clone());
            }
            if last || !error.is_retryable() || place_lost {
                return Err(error);
            }
            if pacer.after(&error, before, &wanted.news).await == Waited::Over {
                // The wait list may have said something newer.
                let error = wanted.news.latest().unwrap_or(error);
                return Err(error.after(backend.clock().now().since(begun), attempt));
            }
        }
    }

    /// Runs work under the lock; see [`DistributedLock::run`].
    ///
    /// # Errors
    /// As [`DistributedLock::run`].
    pub async fn run<T, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let guard = self.auto_extend(true).acquire().await?;
        run::run(guard, work).await
    }

    /// How long one attempt may stand in a queue.
    fn queue_wait(&self, deadline: Option<Timestamp>) -> Wait {
        match deadline {
            _ if self.max_attempts == Some(1) => Wait::No,
            Some(at) => Wait::AtMost(at.since(self.locks.inner.backend.clock().now())),
            None => Wait::ForEver,
        }
    }

    fn wanted(&self) -> Result<Wanted, ConfigError> {
        let drift = self.locks.inner.backend.drift();
        let resource = self.locks.checked(&self.resource)?;
        self.defaults.check()?;
        let ttl = checked_ttl(self.defaults.ttl, drift)?;
        let extend = match self.extend && !self.portable {
            true => Some(checked_extend(&self.defaults, ttl, drift)?),
            false => None,
        };
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(ConfigError::NoRuntime);
        }
        let (label, precedence, size) = (self.label.clone(), Precedence::Newcomer, self.size);
        Ok(Wanted { resource, ttl, extend, deadline: None, news: News::default(), label, precedence, size })
    }
}
