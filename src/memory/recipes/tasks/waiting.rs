//! Claims that wait for a task.
//!
//! Stores send no notifications, so a waiter polls. Each looks once when it begins. After that only the first
//! waiter of a queue in each process does, and a change that this process makes wakes it at once. The poll slows down while the queue stays empty.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::super::local;
use super::request::{Outcome, Request};
use super::waiters::{SharedPoll, WaitOptions};
use super::{Claim, TaskError, TaskQueue};

/// For the HTTP and MCP servers: a new claim, with all that is known of it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Claimed {
    /// The claim itself.
    pub claim: Claim,
    /// See [`ClaimGuard::attempt`](super::ClaimGuard::attempt).
    pub attempt: Option<u32>,
    /// How long the call has waited.
    pub waited: Duration,
    /// Whether the call repeats a claim that has ended, and the task no longer has its payload.
    pub is_payload_gone: bool,
}

impl Claimed {
    /// Refuses a claim whose payload is gone, so that nobody works on an empty one.
    ///
    /// # Errors
    /// [`TaskError::Stale`] for such a claim.
    pub fn with_payload(self) -> Result<Self, TaskError> {
        if self.is_payload_gone {
            return Err(TaskError::Stale { task: self.claim.task, number: self.claim.number });
        }
        Ok(self)
    }
}

impl TaskQueue {
    /// Makes [`claim`](Self::claim) and [`acquire`](Self::acquire) wait up to `timeout` for a task.
    ///
    /// Unless `timeout` is zero, they pass over tasks that are [backing off](Self::back_off). If they find no
    /// task they write nothing, even with an idempotency key, so a repetition can still claim one.
    pub fn wait(mut self, timeout: Duration) -> Self {
        self.wait.get_or_insert_default().timeout = timeout;
        self
    }

    /// Makes a claim respect backoffs without a [wait](Self::wait), for a caller that polls.
    pub fn respect_backoff(mut self) -> Self {
        self.wait.get_or_insert_default().respects_backoff = true;
        self
    }

    /// Ends a [wait](Self::wait) without a task when `token` is cancelled. Unlike dropping the future, this
    /// never leaves a claim that nobody has received.
    pub fn stop_waiting_on(mut self, token: CancellationToken) -> Self {
        self.wait.get_or_insert_default().cancelled = token;
        self
    }

    /// Like [`claim`](Self::claim), but also returns how long the call waited. The duration `lease` counts
    /// from the end of that wait.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn claim_timed(
        &self,
        holder: &str,
        lease: Duration,
    ) -> Result<Option<(Claim, Duration)>, TaskError> {
        let Some(claimed) = self.claim_in_detail(holder, lease).await? else { return Ok(None) };
        let Claimed { claim, waited, .. } = claimed.with_payload()?;
        Ok(Some((claim, waited)))
    }

    #[doc(hidden)]
    pub async fn claim_in_detail(&self, holder: &str, lease: Duration) -> Result<Option<Claimed>, TaskError> {
        let WaitOptions { timeout, respects_backoff, cancelled } = self.wait.clone().unwrap_or_default();
        let respects_backoff = respects_backoff || !timeout.is_zero();
        let clock = &self.memory.clock;
        let waiters = &local(&self.memory).waiters;
        let poll = (!timeout.is_zero()).then(|| waiters.join(&self.name, clock.now()));
        let started = clock.now();
        let mut poller = None;
        while !cancelled.is_cancelled() {
            let waited = clock.now().since(started);
            let request = Request::Claim { holder, lease, respects_backoff };
            let (outcome, payload) = self.call(request, &[]).await?;
            waiters.record(&self.name, clock.now(), outcome != Outcome::Unchanged);
            if let Outcome::Claimed { task, number, attempt } = outcome {
                let is_payload_gone = payload.is_none();
                let claim = Claim { task, payload: payload.unwrap_or_default(), number };
                return Ok(Some(Claimed { claim, attempt, waited, is_payload_gone }));
            }
            if waited >= timeout {
                break;
            }
            let Some(poll) = &poll else { break };
            let remaining = || timeout.saturating_sub(clock.now().since(started));
            // The others have polled for this waiter. But a task that was claimed meanwhile may have gone to an
            // earlier copy of this call, and then the answer is in its receipt.
            let needs_last_look = || !poll.is_empty_since(started);
            if poller.is_none() {
                poller = tokio::select! {
                    biased;
                    () = cancelled.cancelled() => break,
                    guard = poll.poller.lock() => Some(guard),
                    () = clock.sleep(remaining()) => if needs_last_look() { continue } else { break },
                };
            }
            let pause = poll.pause(clock.now(), self.now());
            tokio::select! {
                biased;
                () = cancelled.cancelled() => {}
                () = poll.changed.notified() => {}
                () = clock.sleep(pause.min(remaining())) => {
                    if remaining().is_zero() && SharedPoll::has_other_waiters(poll) && !needs_last_look() {
                        break;
                    }
                }
            }
        }
        Ok(None)
    }
}
