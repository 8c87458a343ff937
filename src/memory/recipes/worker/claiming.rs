//! The loop that claims one task after another.

use std::fmt::Display;
use std::time::Duration;

use super::super::tasks::{ClaimGuard, TaskError};
use super::attempt::Progress;
use super::backoff::Backoff;
use super::{ClaimedTask, Results, Settings, WorkerError};
use crate::memory::store::fault::with_causes;

/// How long an idle worker waits for a task before it looks whether the queue is empty.
const IDLE_WAIT: Duration = Duration::from_secs(2);

/// Likewise for a worker that does not end with its queue, and only looks for the reservations of dead workers.
const FOREVER_WAIT: Duration = Duration::from_secs(30);

/// The pause after a transient error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a claim is renewed beyond the function's maximum hold, for the wait for the budget.
const MAX_BUDGET_WAIT: Duration = Duration::from_hours(24);

impl Settings {
    /// Returns how many tasks it has completed. An error stops the worker's other loops too.
    pub(super) async fn run<F, E>(&self, work: &impl Fn(ClaimedTask) -> F) -> Result<u64, WorkerError>
    where
        F: Future<Output = Result<Results, E>>,
        E: Display,
    {
        let mut completed = 0;
        let mut backoff = Backoff::new(self.max_pause);
        let mut pause = Duration::ZERO;
        while !self.stop.is_cancelled() {
            let progress = match self.next_claim(&mut pause).await {
                Ok(Some(guard)) => self.attempt(guard, work).await,
                Ok(None) => break,
                Err(error) => Err(error),
            };
            match progress {
                Ok(Progress::Completed { task }) => {
                    completed += 1;
                    self.failures.lock().note_completion(&task);
                    backoff.reset();
                }
                Ok(Progress::Failed { task }) if self.budget.is_some() => {
                    if self.failures.lock().note_failure(&task) {
                        pause = backoff.after_failure(task);
                    }
                }
                Ok(Progress::Failed { .. } | Progress::NotCompleted) => {}
                Err(error) if error.is_transient() => {
                    tracing::warn!(
                        queue = self.queue.name,
                        error = with_causes(&error),
                        "the worker continues"
                    );
                    self.sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    self.stop.cancel();
                    self.interrupt.cancel();
                    return Err(error);
                }
            }
        }
        Ok(completed)
    }

    /// Waits for `pause` first, and counts it down. `None` once the queue is empty or the worker is stopped.
    async fn next_claim(&self, pause: &mut Duration) -> Result<Option<ClaimGuard>, WorkerError> {
        if !pause.is_zero() {
            tracing::warn!(queue = self.queue.name, ?pause, "tasks keep failing, so the worker pauses");
        }
        while !pause.is_zero() {
            if self.stop.is_cancelled() || self.is_finished().await? {
                return Ok(None);
            }
            self.sleep(IDLE_WAIT.min(*pause)).await;
            *pause = pause.saturating_sub(IDLE_WAIT);
        }
        let mut claimed = self.claim(Duration::ZERO).await?;
        while claimed.is_none() && !self.stop.is_cancelled() && !self.is_finished().await? {
            claimed = self.claim(if self.forever { FOREVER_WAIT } else { IDLE_WAIT }).await?;
        }
        Ok(claimed)
    }

    async fn is_finished(&self) -> Result<bool, WorkerError> {
        // Counting reads the whole index, so only an idle worker does it.
        let is_empty = !self.forever && self.queue.open_tasks().await? == 0;
        if let Some((budget, _)) = &self.budget {
            // This charges the reservations of dead workers.
            budget.account().await?;
        }
        Ok(is_empty)
    }

    async fn claim(&self, wait: Duration) -> Result<Option<ClaimGuard>, TaskError> {
        let queue = self.queue.clone().max_hold(self.max_hold.saturating_add(MAX_BUDGET_WAIT));
        queue.wait(wait).stop_waiting_on(self.stop.clone()).acquire(&self.holder, self.ttl).await
    }

    async fn sleep(&self, duration: Duration) {
        self.stop.run_until_cancelled(self.queue.memory.clock.sleep(duration)).await;
    }
}
