//! The calls that end a claim or a task without a result.

use std::time::Duration;

use super::record::ClaimAction;
use super::request::{Outcome, Request};
use super::{Claim, TaskError, TaskQueue};
use crate::proto::memory::claims;

impl TaskQueue {
    /// Like [`back_off`](Self::back_off), and keeps the first 500 characters of `error` for the listings.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn fail(&self, claim: &Claim, error: &str) -> Result<(), TaskError> {
        self.apply_with_error(claim, ClaimAction::BackOff, Some(error)).await
    }

    /// Like [`fail`](Self::fail), with a delay instead of the backoff.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn fail_after(&self, claim: &Claim, error: &str, delay: Duration) -> Result<(), TaskError> {
        let step = if delay.is_zero() { ClaimAction::GiveBack } else { ClaimAction::GiveBackAfter(delay) };
        self.apply_with_error(claim, step, Some(error)).await
    }

    /// Like [`fail`](Self::fail), for an error that no further attempt can avoid. The task is dead at once.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn fail_permanently(&self, claim: &Claim, error: &str) -> Result<(), TaskError> {
        self.apply_with_error(claim, ClaimAction::FailPermanently, Some(error)).await
    }

    /// Gives a task back for `delay`, as after a rate limit. The claim does not count as an attempt. The listings
    /// show `error`, or else the earlier one. Without a delay, the task [backs off](Self::back_off) for 1 s.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn postpone(
        &self,
        claim: &Claim,
        delay: Duration,
        error: Option<&str>,
    ) -> Result<(), TaskError> {
        self.apply_with_error(claim, ClaimAction::Postpone(delay), error).await
    }

    /// Gives a task back because its worker is shutting down. The claim does not count as an attempt.
    ///
    /// # Errors
    /// As [`complete`](Self::complete).
    pub async fn interrupt(&self, claim: &Claim) -> Result<(), TaskError> {
        self.apply_action(claim, ClaimAction::Interrupt).await
    }

    /// Deletes a task that is waiting, claimed or dead. Its claim becomes stale, and its name can be added again.
    /// Returns false if there is no such task, or it is completed.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn cancel(&self, task: impl AsRef<str>) -> Result<bool, TaskError> {
        let task = task.as_ref();
        Ok(self.call(Request::Cancel { task }, &[]).await?.0 == Outcome::Done)
    }

    /// Whether the claim is stale, or its task is dead.
    pub(in super::super) async fn has_ended(&self, claim: &Claim) -> Result<bool, TaskError> {
        let (record, _) = self.load(&claim.task).await?;
        Ok(record.is_none_or(|record| {
            claims::has_ended(record.is_claimed_by(claim.number), record.is_dead(self.now()))
        }))
    }
}
