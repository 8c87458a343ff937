//! One acquisition: attempts, and the pauses between them.

mod gate;
mod observed;
mod semaphore;
mod term;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::check::{Defaults, MaxHold, checked_extend, checked_ttl};
use super::guard::LockGuard;
use super::handle::DistributedLock;
use super::local_queues::LocalWaiter;
use super::portable::PortableLease;
use crate::backend::{AcquireOptions, LatestError, WaitFor, Waiting};
use crate::lease::clock::until;
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::one_line;
use crate::proto::primitives::role::Role;
use crate::proto::primitives::semaphore::Size;
use crate::proto::wait::retry::Backoff;

/// The settings of one acquisition. [`DistributedLock::lock`] returns it.
///
/// ```no_run
/// # async fn example(locks: redfence::DistributedLock) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let request = locks.lock("reports/2026-12").ttl(Duration::from_secs(60));
/// let guard = request.timeout(Duration::from_secs(5)).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before await, acquire, try_acquire or run"]
pub struct LockRequest {
    pub(super) locks: DistributedLock,
    lock_name: Arc<str>,
    pub(super) defaults: Defaults,
    timeout: Option<Duration>,
    max_attempts: Option<u32>,
    extend: bool,
    /// The hold belongs to a [`PortableLease`], not to the guard.
    portable: bool,
    label: Option<Arc<str>>,
    role: Option<Role>,
    /// The request is for a semaphore with this many permits.
    permits: Option<u32>,
    /// The request is for the lock that orders the waiters of a semaphore of this size.
    size: Option<Size>,
    initial_ttl: Option<Duration>,
}

/// The same as [`LockRequest::acquire`].
impl IntoFuture for LockRequest {
    type Output = Result<LockGuard, AcquireError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

impl LockRequest {
    pub(super) fn new(locks: DistributedLock, lock_name: &str) -> Self {
        let defaults = locks.inner.defaults;
        let lock_name = lock_name.into();
        let label = locks.inner.label.clone();
        Self {
            locks,
            lock_name,
            defaults,
            timeout: None,
            max_attempts: None,
            extend: true,
            portable: false,
            label,
            role: None,
            permits: None,
            size: None,
            initial_ttl: None,
        }
    }

    /// Overrides [`LockBuilder::ttl`](super::LockBuilder::ttl).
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

    /// Limits the number of attempts; the minimum is one. Default: no limit.
    ///
    /// Such a request has its own queue entry, instead of sharing this client's. On etcd and ZooKeeper, each
    /// queue entry is one attempt. A single attempt never waits.
    pub fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.max_attempts = Some(max_attempts.max(1));
        self
    }

    /// Overrides [`LockBuilder::backoff`](super::LockBuilder::backoff).
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.defaults.backoff = Backoff { initial, max };
        self
    }

    /// Whether the lock is extended while the guard lives, up to [`max_hold`](Self::max_hold). Default: true.
    /// With `false`, the lease ends after its TTL, unless you [extend](LockGuard::extend) it.
    pub fn auto_extend(mut self, on: bool) -> Self {
        self.extend = on;
        self
    }

    /// Overrides [`LockBuilder::max_hold`](super::LockBuilder::max_hold).
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.defaults.max_hold = MaxHold::Given(max_hold);
        self
    }

    /// For a caller that stops its work when the lock is lost. A stuck one then cannot hold it for ever.
    pub(crate) fn for_work(mut self) -> Self {
        if matches!(self.defaults.max_hold, MaxHold::Default) {
            self.defaults.max_hold = MaxHold::OfWork;
        }
        self
    }

    pub(crate) fn without_max_hold(mut self) -> Self {
        self.defaults.max_hold = MaxHold::Unlimited;
        self
    }

    /// Publishes the token with the label, for an election's observers.
    pub(crate) fn for_term(self) -> Self {
        Self { role: Some(Role::Leader), ..self }
    }

    /// On Redis nodes, grants the lease with this shorter TTL, which applies until the first extension by the
    /// requested TTL. The caller must renew the lease until then.
    pub(crate) fn initial_ttl(self, initial_ttl: Option<Duration>) -> Self {
        Self { initial_ttl, ..self }
    }

    /// Overrides [`LockBuilder::label`](super::LockBuilder::label).
    pub fn label(mut self, text: impl AsRef<str>) -> Self {
        self.label = Some(one_line(text.as_ref()).into());
        self
    }

    /// Tries once, and does not wait for another holder.
    ///
    /// # Errors
    /// As [`DistributedLock::try_acquire`].
    pub async fn try_acquire(self) -> Result<LockGuard, AcquireError> {
        self.observed(self.try_once()).await
    }

    async fn try_once(&self) -> Result<LockGuard, AcquireError> {
        if let Some(permits) = self.permits {
            return self.permit(permits, false).await;
        }
        let options = self.options()?;
        self.locks.inner.backend.try_once(&options).await.map(LockGuard::new)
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
            let what = "a portable lease";
            let backend = self.locks.backend_name();
            return Err(ConfigError::Unsupported { what, backend }.into());
        }
        self.portable = true;
        let is_term = self.role == Some(Role::Leader);
        let guard = match is_term && self.locks.inner.backend.queues_attempts() {
            true => self.observed(self.published_term()).await?,
            false => self.observed(self.wait_for_lock()).await?,
        };
        let ttl = checked_ttl(self.defaults.ttl, self.locks.inner.backend.drift())?;
        Ok(PortableLease::new(self.locks, guard, ttl, self.label.as_deref(), is_term))
    }

    async fn wait_for_lock(&self) -> Result<LockGuard, AcquireError> {
        if self.timeout == Some(Duration::ZERO) {
            // A timeout of zero excludes waiting for a holder, but not for the nodes' replies.
            return self.try_once().await;
        }
        if let Some(permits) = self.permits {
            return self.permit(permits, true).await;
        }
        self.wait_in_queue(self.waiter().as_mut()).await
    }

    /// Joins this client's local queue for the lock. `None` for a request that limits its attempts, since it
    /// makes them itself instead of waiting behind other tasks.
    fn waiter(&self) -> Option<LocalWaiter<'_>> {
        self.max_attempts.is_none().then(|| self.locks.inner.local_queues.queue(&self.lock_name))
    }

    async fn wait_in_queue(
        &self,
        mut waiter: Option<&mut LocalWaiter<'_>>,
    ) -> Result<LockGuard, AcquireError> {
        let backend = &self.locks.inner.backend;
        let clock = self.locks.inner.backend.clock();
        let started = clock.now();
        let latest_error =
            waiter.as_ref().map_or_else(LatestError::new, |waiter| waiter.latest_error.clone());
        let deadline = self.timeout.map(|timeout| started + timeout);
        // A leader's label has its token, which is not known before the grant.
        let labels_attempts = self.role != Some(Role::Leader);
        let options = AcquireOptions { deadline, latest_error, labels_attempts, ..self.options()? };
        let mut local_holder = None;
        let mut now = started;
        if let Some(waiter) = &mut waiter
            && let Some(until_first) = waiter.until_first.take()
        {
            tokio::select! {
                biased;
                _ = until_first => {
                    local_holder = waiter.holder();
                    now = clock.now();
                }
                () = until(clock, deadline) => {
                    let error = options.latest_error.get().unwrap_or_else(|| backend.no_reply_error(&self.lock_name));
                    return Err(error.after(clock.now().since(started), 0));
                }
            }
        }
        let mut waiting = Waiting::new(backend, &options, WaitFor::Lock { local_holder }, started, now);
        let guard = LockGuard::new(waiting.acquire().await?);
        if let Some(waiter) = &waiter {
            waiter.acquired(guard.lease(), || backend.held(&self.lock_name, Some(guard.remaining())));
        }
        Ok(guard)
    }

    fn options(&self) -> Result<AcquireOptions, ConfigError> {
        let drift = self.locks.inner.backend.drift();
        let lock_name = self.locks.checked(&self.lock_name)?;
        self.defaults.check()?;
        let ttl = checked_ttl(self.defaults.ttl, drift)?;
        let extend = match self.extend && !self.portable {
            true => Some(checked_extend(&self.defaults, ttl, &self.locks.inner.backend)?),
            false => None,
        };
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(ConfigError::NoRuntime);
        }
        Ok(AcquireOptions {
            lock_name,
            ttl,
            initial_ttl: self.initial_ttl.map(|ttl| checked_ttl(ttl, drift)).transpose()?,
            extend,
            label: self.label.clone(),
            labels_attempts: false,
            role: self.role,
            size: self.size,
            deadline: None,
            max_attempts: self.max_attempts,
            backoff: self.defaults.backoff,
            latest_error: LatestError::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_that_is_stopped_has_a_maximum_hold_by_default() {
        let locks = DistributedLock::builder().url("redis://a,redis://b,redis://c").build().unwrap();
        let minute = Duration::from_mins(1);
        assert_eq!(locks.lock("a").defaults.hold_limit(), None);
        assert_eq!(locks.lock("a").for_work().defaults.hold_limit(), Some(60 * minute));
        assert_eq!(locks.lock("a").max_hold(minute).for_work().defaults.hold_limit(), Some(minute));
    }
}
