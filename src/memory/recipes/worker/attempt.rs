//! One run of a worker's function, from its reservation to the end of its claim.

use std::any::Any;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;

use super::super::tasks::{ClaimGuard, TaskError, TaskState};
use super::spending::Spending;
use super::task::{Ending, StatedCost};
use super::{ClaimedTask, Results, Settings, WorkerError};
use crate::memory::store::fault::with_causes;

/// What has become of a claimed task.
pub(super) enum Progress {
    Completed {
        task: String,
    },
    /// It has failed or was postponed.
    Failed {
        task: String,
    },
    /// Its claim was lost or interrupted, or the function has made it dead.
    NotCompleted,
}

/// How the function has ended.
enum Outcome {
    Returned(Results),
    Failed(String),
    TimedOut,
    Lost,
    Interrupted,
}

impl Settings {
    pub(super) async fn attempt<F, E>(
        &self,
        guard: ClaimGuard,
        work: &impl Fn(ClaimedTask) -> F,
    ) -> Result<Progress, WorkerError>
    where
        F: Future<Output = Result<Results, E>>,
        E: Display,
    {
        let spending = match self.reserve(&guard).await {
            Ok(spending) => spending,
            Err(_) if self.stop.is_cancelled() => return interrupt(guard).await,
            Err(error) => return interrupt(guard).await.and(Err(error)),
        };
        let cost = StatedCost::default();
        let task = ClaimedTask {
            claim: guard.claim().clone(),
            attempt: guard.attempt().expect("a worker's claims are new"),
            memory: guard.memory().clone(),
            cost: cost.clone(),
        };
        let mut has_begun = false;
        let call = async {
            has_begun = true;
            work(task).await.map_err(|error| format!("{error:#}"))
        };
        let outcome = self.supervise(&guard, call).await;
        if let Some(spending) = spending {
            let cost = match outcome {
                _ if !has_begun => Some(0),
                // The cost of the call that was dropped is unknown.
                Outcome::TimedOut | Outcome::Lost | Outcome::Interrupted => {
                    cost.get().filter(|stated| *stated > spending.reserved())
                }
                _ => cost.get(),
            };
            spending.settle(cost).await;
        }
        match outcome {
            Outcome::Returned(results) => self.complete(guard, &results).await,
            Outcome::Failed(error) => self.fail(guard, &error).await,
            Outcome::TimedOut => {
                let error = format!("the function did not return within max_hold ({:?})", self.max_hold);
                self.fail(guard, &error).await
            }
            // The renewal has logged the loss.
            Outcome::Lost => Ok(Progress::NotCompleted),
            Outcome::Interrupted => interrupt(guard).await,
        }
    }

    async fn reserve(&self, guard: &ClaimGuard) -> Result<Option<Spending>, WorkerError> {
        let Some((budget, amount)) = &self.budget else { return Ok(None) };
        let tied = budget.for_claim(&self.queue, guard.claim());
        Ok(Some(guard.run(Spending::reserve(tied, *amount, &guard.claim().task, &self.stop)).await??))
    }

    async fn supervise(
        &self,
        guard: &ClaimGuard,
        call: impl Future<Output = Result<Results, String>>,
    ) -> Outcome {
        if self.stop.is_cancelled() {
            return Outcome::Interrupted;
        }
        // A function that has panicked is dropped, and shares only its stated cost with the worker.
        let call = AssertUnwindSafe(call).catch_unwind();
        tokio::select! {
            biased;
            () = self.interrupt.cancelled() => Outcome::Interrupted,
            () = self.queue.memory.clock.sleep(self.max_hold) => Outcome::TimedOut,
            ended = guard.run(call) => match ended {
                Ok(Ok(Ok(results))) => Outcome::Returned(results),
                Ok(Ok(Err(error))) => Outcome::Failed(error),
                Ok(Err(panic)) => Outcome::Failed(describe_panic(&*panic)),
                Err(_) => Outcome::Lost,
            },
        }
    }

    async fn complete(&self, mut guard: ClaimGuard, results: &Results) -> Result<Progress, WorkerError> {
        let task = guard.claim().task.clone();
        match &results.ending {
            Ending::Complete => {}
            Ending::Postpone(delay) => {
                return ignore_stale(guard.postpone(*delay, None).await).map(|()| Progress::Failed { task });
            }
            Ending::FailPermanently(error) => {
                return self.fail_permanently(guard, error).await.map(|()| Progress::NotCompleted);
            }
        }
        let replaced = self.queue.unread(guard.claim(), results.replaced_keys());
        match guard.complete_with(&results.puts()).await {
            Ok(()) => {
                let repeated = self.result_keys.lock().note(replaced);
                if let Some(key) = repeated {
                    tracing::warn!(
                        queue = self.queue.name,
                        key,
                        "consecutive tasks have replaced the same result; result keys are global, so put the task's \
                         name into the key"
                    );
                }
                Ok(Progress::Completed { task })
            }
            Err(error @ TaskError::ReplacesBudget { .. }) => {
                self.fail_permanently(guard, &error.to_string()).await.map(|()| Progress::Failed { task })
            }
            Err(error) => self.fail(guard, &with_causes(&error)).await,
        }
    }

    async fn fail(&self, guard: ClaimGuard, error: &str) -> Result<Progress, WorkerError> {
        let task = guard.claim().task.clone();
        if self.is_shutting_down(&task, error).await {
            return interrupt(guard).await;
        }
        tracing::warn!(queue = self.queue.name, task, error, "a task has failed");
        match guard.fail(error).await {
            // The function may have called `fail_permanently` on the queue.
            Err(TaskError::Stale { .. }) if self.is_dead(&task).await? => Ok(Progress::NotCompleted),
            given_back => ignore_stale(given_back).map(|()| Progress::Failed { task }),
        }
    }

    async fn fail_permanently(&self, guard: ClaimGuard, error: &str) -> Result<(), WorkerError> {
        let task = &guard.claim().task;
        if self.is_shutting_down(task, error).await {
            return interrupt(guard).await.map(drop);
        }
        tracing::warn!(queue = self.queue.name, task, %error, "a task has failed permanently");
        ignore_stale(guard.fail_permanently(error).await)
    }

    /// Waits briefly for a shutdown that may have caused this failure.
    async fn is_shutting_down(&self, task: &str, error: &str) -> bool {
        if !self.signal_delay.is_zero() {
            // This is a delay of the runtime, so the memory's clock does not apply.
            self.stop.run_until_cancelled(tokio::time::sleep(self.signal_delay)).await;
        }
        if self.stop.is_cancelled() {
            tracing::info!(queue = self.queue.name, task, error, "a task has failed during a shutdown");
        }
        self.stop.is_cancelled()
    }

    async fn is_dead(&self, task: &str) -> Result<bool, TaskError> {
        Ok(self.queue.status(task).await?.is_some_and(|status| status.state == TaskState::Dead))
    }
}

async fn interrupt(guard: ClaimGuard) -> Result<Progress, WorkerError> {
    ignore_stale(guard.interrupt().await).map(|()| Progress::NotCompleted)
}

fn ignore_stale(given_back: Result<(), TaskError>) -> Result<(), WorkerError> {
    match given_back {
        Ok(()) | Err(TaskError::Stale { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let message =
        panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("the function panicked: {}", message.unwrap_or("no message"))
}
