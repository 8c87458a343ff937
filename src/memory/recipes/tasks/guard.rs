//! A claim that is renewed in the background.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use tokio::sync::oneshot;

use super::record::ClaimAction;
use super::renewal::Renewal;
use super::{Claim, Claimed, TaskError, TaskQueue};
use crate::lease::Lease;
use crate::memory::store::error::invalid;
use crate::memory::{Put, SharedMemory, StoreError};
use crate::proto::redlock::LostReason;
use crate::proto::{Drift, Timestamp, Ttl};

/// A claim that is renewed until the task is completed or given back. Dropping the guard gives the task
/// back in the background, with a [backoff](TaskQueue::back_off), unless
/// the claim is lost or a later guard [holds](TaskQueue::hold) it.
///
/// The guard dereferences to a [`Lease`], which reports the loss of the claim. The reason is
/// [`QuorumGone`](LostReason::QuorumGone) if the store says that the claim is no longer the latest. The
/// lease's token is the claim's number. It has no [`fence`](Lease::fence); write through
/// [`memory`](Self::memory).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use redfence::memory::recipes::TaskQueue;
/// use redfence::memory::{InProcessStore, Put, SharedMemory};
///
/// let queue = TaskQueue::new(SharedMemory::new(InProcessStore::default()), "ingest");
/// queue.add("report-7", b"https://example.org/7").await?;
/// let queue = queue.wait(Duration::from_millis(100));
/// while let Some(mut guard) = queue.acquire("agent-1", Duration::from_secs(60)).await? {
///     let summary = guard.run(async { "call the model here" }).await?;
///     let key = format!("summaries/{}", guard.claim().task);
///     guard.complete_with(&[Put::set(&key, summary.as_bytes())]).await?;
/// }
/// # Ok(()) }
/// ```
#[must_use = "dropping the guard gives the task back"]
pub struct ClaimGuard {
    queue: TaskQueue,
    claim: Claim,
    attempt: Option<u32>,
    memory: SharedMemory,
    lease: Lease,
    /// Set if this guard took over an existing claim through [`TaskQueue::hold`].
    id: Option<u64>,
    /// Stops the renewal task. `None` once it has been used.
    renewal: Option<oneshot::Sender<()>>,
}

impl TaskQueue {
    /// Limits how long a [`ClaimGuard`] from this handle is renewed, so that a stuck worker does not keep
    /// its task for ever. Default: 24 hours.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.max_hold = max_hold;
        self
    }

    /// Claims a free task and renews the claim every third of `ttl`, or returns `None` if there is none.
    /// The task of a worker that dies is free again after at most `ttl`.
    ///
    /// An [idempotency key](Self::idempotent) applies to the claim, not to the calls of the guard.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails, or if `ttl` is not between 4 ms and 24 days.
    /// [`TaskError::Lost`] or [`TaskError::Stale`] if the claim ended before it could be returned.
    pub async fn acquire(
        &self,
        holder: impl AsRef<str>,
        ttl: Duration,
    ) -> Result<Option<ClaimGuard>, TaskError> {
        let ttl = checked_ttl(ttl)?;
        let sent_at = self.memory.clock.now();
        let Some(Claimed { claim, attempt, waited, .. }) =
            self.claim_in_detail(holder.as_ref(), ttl.as_duration()).await?
        else {
            return Ok(None);
        };
        let mut guard = match self.idempotency_key {
            // Extend the claim first, because it may be the recorded result of a much earlier call.
            Some(_) => self.hold(claim, ttl.as_duration()).await?,
            None => self.without_idempotency_key().guard(claim, None, ttl, sent_at + waited).await?,
        };
        guard.attempt = attempt;
        Ok(Some(guard))
    }

    /// Extends an existing claim to `ttl`, and renews it as [`acquire`](Self::acquire) does. Dropping an
    /// earlier guard of the claim, in any process, then no longer gives the task back.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn hold(&self, claim: Claim, ttl: Duration) -> Result<ClaimGuard, TaskError> {
        let queue = self.without_idempotency_key();
        let ttl = checked_ttl(ttl)?;
        let sent_at = self.memory.clock.now();
        let id = self.memory.new_operation().0 as u64;
        queue.apply_action(&claim, ClaimAction::Resume { lease: ttl.as_duration(), guard: id }).await?;
        queue.guard(claim, Some(id), ttl, sent_at).await
    }

    pub(in super::super) fn without_idempotency_key(&self) -> Self {
        Self { idempotency_key: None, ..self.clone() }
    }

    async fn guard(
        self,
        claim: Claim,
        id: Option<u64>,
        ttl: Ttl,
        sent_at: Timestamp,
    ) -> Result<ClaimGuard, TaskError> {
        let (lease, renewal) = Renewal::start(self.clone(), &claim, id, ttl, sent_at).await?;
        let memory = self.fenced(&claim);
        Ok(ClaimGuard { memory, queue: self, claim, attempt: None, lease, id, renewal: Some(renewal) })
    }
}

fn checked_ttl(ttl: Duration) -> Result<Ttl, StoreError> {
    let min = Drift::default().min_ttl();
    match u64::try_from(ttl.as_millis()).ok().and_then(Ttl::from_millis) {
        Some(whole) if ttl >= min => Ok(whole),
        _ => Err(invalid(format!("a renewed claim needs a TTL of {min:?} to 24 days, not {ttl:?}"))),
    }
}

impl ClaimGuard {
    /// The task, its payload and the claim's number.
    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Which attempt of the task this is, from 1. `None` if the guard comes from [`TaskQueue::hold`], or repeats a
    /// claim that an earlier release has recorded; [`TaskQueue::status`] then has the count.
    pub fn attempt(&self) -> Option<u32> {
        self.attempt
    }

    /// The lease, for other tasks. It does not keep the claim alive.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The queue's memory, [fenced](TaskQueue::fenced) by this claim.
    pub fn memory(&self) -> &SharedMemory {
        &self.memory
    }

    /// Runs `work`, and drops it if the claim is lost. It does not complete the task.
    ///
    /// # Errors
    /// [`TaskError::Stale`] if the claim is no longer the latest, and [`TaskError::Lost`] after any other
    /// loss.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, TaskError> {
        self.lease.protect(work).await.map_err(|reason| {
            let task = self.claim.task.clone();
            let number = self.claim.number;
            match reason {
                LostReason::QuorumGone => TaskError::Stale { task, number },
                reason => TaskError::Lost { task, number, reason },
            }
        })
    }

    /// Completes the task. This also succeeds after a loss, if no other worker has claimed it since.
    ///
    /// # Errors
    /// As [`TaskQueue::complete`]. The claim is then left to expire.
    pub async fn complete(mut self) -> Result<(), TaskError> {
        self.stop();
        self.queue.complete(&self.claim).await
    }

    /// Writes the results and completes the task in one transaction. This also succeeds after a loss, if no
    /// other worker has claimed the task since.
    ///
    /// # Errors
    /// As [`TaskQueue::complete_with`]. The claim is still renewed, so the call can be repeated.
    pub async fn complete_with(&mut self, results: &[Put<'_>]) -> Result<(), TaskError> {
        self.queue.complete_with(&self.claim, results).await?;
        self.stop();
        Ok(())
    }

    /// Gives the task back at once.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn give_back(self) -> Result<(), TaskError> {
        self.give_back_after(Duration::ZERO).await
    }

    /// Gives the task back, to be claimed no sooner than after `delay`.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn give_back_after(mut self, delay: Duration) -> Result<(), TaskError> {
        self.stop();
        self.queue.give_back_after(&self.claim, delay).await
    }

    /// Does what dropping the guard does, but waits for the result. It gives the task back, unless a later
    /// guard has taken over the claim with [`TaskQueue::hold`].
    ///
    /// # Errors
    /// [`TaskError::Stale`] if the claim has ended or a later guard holds it. Otherwise as
    /// [`complete`](Self::complete).
    pub async fn abandon(mut self) -> Result<(), TaskError> {
        self.stop();
        self.queue.apply_action(&self.claim, ClaimAction::Abandon { guard: self.id }).await
    }

    /// Gives the task back as [`TaskQueue::fail`] does.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn fail(mut self, error: &str) -> Result<(), TaskError> {
        self.stop();
        self.queue.fail(&self.claim, error).await
    }

    /// Gives the task back as [`TaskQueue::postpone`] does.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn postpone(mut self, delay: Duration, error: Option<&str>) -> Result<(), TaskError> {
        self.stop();
        self.queue.postpone(&self.claim, delay, error).await
    }

    /// Ends the task as [`TaskQueue::fail_permanently`] does.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn fail_permanently(mut self, error: &str) -> Result<(), TaskError> {
        self.stop();
        self.queue.fail_permanently(&self.claim, error).await
    }

    /// Like [`abandon`](Self::abandon), for a worker that is shutting down. The claim does not count as an attempt.
    ///
    /// # Errors
    /// As [`abandon`](Self::abandon).
    pub async fn interrupt(mut self) -> Result<(), TaskError> {
        self.stop();
        self.queue.apply_action(&self.claim, ClaimAction::InterruptGuard { guard: self.id }).await
    }

    /// Stops the renewal and returns the claim, which lasts until its TTL ends. The lease counts as released.
    pub fn keep(mut self) -> Claim {
        self.stop();
        self.claim.clone()
    }

    /// For the MCP server: stops the renewal, and lets the claim last for `duration`.
    ///
    /// # Errors
    /// As [`TaskQueue::extend`].
    #[doc(hidden)]
    pub async fn keep_for(mut self, duration: Duration) -> Result<(), TaskError> {
        self.stop();
        self.queue.extend(&self.claim, duration).await
    }

    fn stop(&mut self) {
        self.lease.lose(LostReason::Released);
        if let Some(renewal) = self.renewal.take() {
            // The renewal task has already ended if the claim was lost.
            let _ = renewal.send(());
        }
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        self.lease.lose(LostReason::Released);
    }
}

impl Deref for ClaimGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl fmt::Debug for ClaimGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClaimGuard").field(&self.lease).finish()
    }
}
