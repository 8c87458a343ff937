//! Work under a lock that stays held for a minimum time.

use std::time::Duration;

use super::acquire::LockRequest;
use super::check::YEAR;
use super::guard::LockGuard;
use super::min_hold::MinHold;
use super::run::RunError;
use crate::lease::Lease;
use crate::lease::error::{AcquireError, ConfigError};
use crate::proto::Timestamp;
use crate::proto::redlock::LostReason;

/// The longest minimum hold. With its slack added, it still fits the longest TTL.
const MAX_SPAN: Duration = Duration::from_hours(24 * 24);

/// A request with a minimum hold. [`LockRequest::min_hold`] returns it.
#[derive(Clone, Debug)]
#[must_use = "nothing happens before run"]
pub struct MinHoldRequest {
    request: LockRequest,
    span: Duration,
}

impl LockRequest {
    /// Keeps the lock for at least this long after its grant, so that a machine that starts late does not repeat
    /// a short job. The hold is stored before the work starts, and continues if the work fails or the process
    /// ends. [`max_hold`](Self::max_hold) then counts from the end of the minimum hold.
    ///
    /// Storing the hold is retried for as long as the lease lasts, even after the timeout. Like any long TTL, the
    /// hold is not protected beyond the quarantine if a quorum of Redis nodes loses its data; see `proto/safety.md`.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) {
    /// use std::time::Duration;
    ///
    /// let once = locks.lock("report").timeout(Duration::ZERO).min_hold(Duration::from_secs(60));
    /// let result = once.run(|_lease| async { /* send the report */ }).await;
    /// # }
    /// ```
    pub fn min_hold(self, min_hold: Duration) -> MinHoldRequest {
        MinHoldRequest { request: self, span: min_hold }
    }
}

impl MinHoldRequest {
    /// Runs work as [`LockRequest::run`] does, and returns when it ends. A background task releases the lock at the
    /// end of the hold; without that task the lock expires.
    ///
    /// # Errors
    /// As [`LockRequest::run`]. The work does not start unless the hold was stored: ZooKeeper gives
    /// [`ConfigError::Unsupported`], and a hold above 24 days [`ConfigError::OutOfRange`].
    pub async fn run<T, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let (mut holding, lease) = self.acquire().await?;
        let done =
            lease.protect(work(lease.clone())).await.map_err(|reason| RunError::lost(&lease, reason))?;
        if let Some(guard) = holding.guard.take_if(|guard| holding.hold.is_over(guard, holding.end)) {
            guard.release().await;
        }
        Ok(done)
    }

    /// Like [`run`](Self::run), for work that can fail.
    ///
    /// # Errors
    /// The work's error, or a [`RunError`] converted to that type.
    pub async fn run_fallible<T, E, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, E>
    where
        E: From<RunError>,
        F: Future<Output = Result<T, E>>,
    {
        self.run(work).await?
    }

    async fn acquire(self) -> Result<(Holding, Lease), AcquireError> {
        let Self { request, span } = self;
        let mut request = request.for_work();
        let what = "a minimum hold";
        let locks = request.locks.clone();
        let hold = MinHold::new(&locks, span, request.defaults.ttl, None);
        if span > MAX_SPAN {
            return Err(
                ConfigError::OutOfRange { what, given: span, min: Duration::ZERO, max: MAX_SPAN }.into()
            );
        }
        if !span.is_zero() && !hold.is_supported() {
            return Err(ConfigError::Unsupported { what, backend: locks.backend_name() }.into());
        }
        request.defaults.check()?;
        if let Some(limit) = request.defaults.hold_limit() {
            request = request.max_hold((limit + span).min(YEAR));
        }
        let guard = request.ttl(hold.ttl()).auto_extend(true).await?;
        let end = hold.end();
        let lease = guard.lease().clone();
        if let Some(ttl) = hold.extension(&lease, end) {
            // Retry for as long as the lease lasts, because other machines may have seen the lock held and
            // skipped the job.
            let ttl = || hold.extension(&lease, end).unwrap_or(ttl);
            let extended = locks.extend_with_retries(&guard, ttl, || None).await;
            if !hold.is_stored(&lease, end) {
                extended?;
                // Only the maximum hold shortens an extension that succeeds.
                let reason = lease.lost_reason().unwrap_or(LostReason::MaxHold);
                return Err(AcquireError::LostWhileWaiting { resource: lease.resource().to_owned(), reason });
            }
        }
        Ok((Holding { guard: Some(guard), hold, end }, lease))
    }
}

/// Dropping it releases the lock, but not before `end`.
struct Holding {
    guard: Option<LockGuard>,
    hold: MinHold,
    end: Timestamp,
}

impl Drop for Holding {
    fn drop(&mut self) {
        let Some(guard) = self.guard.take_if(|guard| !self.hold.is_over(guard, self.end)) else { return };
        let lease = guard.keep();
        let hold = self.hold.clone();
        let end = self.end;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { hold.release_at(&[lease], end).await });
        }
    }
}
