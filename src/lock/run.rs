//! Work under a lock, stopped when the lock is lost.

use super::acquire::LockRequest;
use super::guard::LockGuard;
use super::handle::DistributedLock;
use crate::lease::Lease;
use crate::lease::error::AcquireError;
use crate::lease::report::Report;
use crate::proto::redlock::LostReason;

/// Why work under a lock did not run to its end.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The lock was not acquired, so the work was not started.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The lock was lost, and the work was stopped. Its effects so far may mix with those of
    /// another holder, unless the resource checks fencing tokens. Work that blocked its thread may have
    /// run to its end.
    #[error("the lock on {resource:?} was lost ({reason}) and the work was stopped{}", report_suffix(.report))]
    Lost {
        /// The lock name.
        resource: String,
        /// Why the lock was lost.
        reason: LostReason,
        /// Each node's reply to the last failed extension; empty if none failed.
        report: Report,
    },
}

impl RunError {
    pub(super) fn lost(lease: &Lease, reason: LostReason) -> Self {
        Self::Lost {
            resource: lease.resource().to_owned(),
            reason,
            report: lease.refusals().unwrap_or_default(),
        }
    }

    /// Each node's last reply, if the error has a report.
    pub fn report(&self) -> Option<&Report> {
        match self {
            Self::Acquire(error) => error.report(),
            Self::Lost { report, .. } => Some(report).filter(|report| !report.is_empty()),
        }
    }
}

impl DistributedLock {
    /// Like [`run`](Self::run), for work that can fail: returns one `Result` instead of two. It waits
    /// for the lock as `run` does.
    ///
    /// # Errors
    /// The work's error, or a [`RunError`] converted to that type.
    pub async fn run_fallible<T, E, F>(
        &self,
        lock_name: impl AsRef<str>,
        work: impl FnOnce(Lease) -> F,
    ) -> Result<T, E>
    where
        E: From<RunError>,
        F: Future<Output = Result<T, E>>,
    {
        self.lock(lock_name.as_ref()).run_fallible(work).await
    }
}

impl LockRequest {
    /// Runs work under the lock; see [`DistributedLock::run`].
    ///
    /// # Errors
    /// As [`DistributedLock::run`].
    pub async fn run<T, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let guard = self.auto_extend(true).for_work().acquire().await?;
        guard.run_under(work).await
    }

    /// Runs work that can fail under the lock; see [`DistributedLock::run_fallible`].
    ///
    /// # Errors
    /// As [`DistributedLock::run_fallible`].
    pub async fn run_fallible<T, E, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, E>
    where
        E: From<RunError>,
        F: Future<Output = Result<T, E>>,
    {
        self.run(work).await?
    }
}

fn report_suffix(report: &Report) -> String {
    if report.is_empty() { String::new() } else { format!(" [{report}]") }
}

impl LockGuard {
    /// Runs the work while the guard holds. A panic in the work drops the guard, which releases.
    pub(crate) async fn run_under<T, F>(self, work: impl FnOnce(Lease) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let ended = self.protect(work(self.lease().clone())).await;
        let done = ended.map_err(|reason| RunError::lost(&self, reason))?;
        self.release().await;
        Ok(done)
    }
}
