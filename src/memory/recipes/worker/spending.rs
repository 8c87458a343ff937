//! A worker's reservation for one run of its function.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::super::budget::{Budget, BudgetError, Reservation};

pub(super) struct Spending {
    budget: Budget,
    reservation: Reservation,
}

impl Spending {
    /// Waits until `amount` is available, or until `stop`. Dropping the call instead would leave its refund to race
    /// with the end of the claim.
    pub(super) async fn reserve(
        budget: Budget,
        amount: u64,
        task: &str,
        stop: &CancellationToken,
    ) -> Result<Self, BudgetError> {
        let reservation = match budget.reserve(amount).await {
            Err(error @ BudgetError::Exceeded { .. }) => {
                tracing::warn!(task, %error, "waiting for the budget");
                budget.reserve_until(amount, Duration::MAX, stop).await?
            }
            other => other?,
        };
        Ok(Self { budget, reservation })
    }

    pub(super) fn reserved(&self) -> u64 {
        self.reservation.amount()
    }

    /// After a failure, the reservation is charged in full once its claim has ended.
    pub(super) async fn settle(self, cost: Option<u64>) {
        if let Err(error) = self.charge(cost.unwrap_or(self.reservation.amount())).await {
            tracing::warn!(cost, %error, "the cost of a task was not recorded");
        }
    }

    async fn charge(&self, cost: u64) -> Result<(), BudgetError> {
        let overrun = cost.saturating_sub(self.reservation.amount());
        match self.budget.settle(&self.reservation, cost).await {
            // The claim has ended, and the reservation was charged.
            Err(BudgetError::Settled) if overrun == 0 => Ok(()),
            Err(BudgetError::Settled) => self.budget.settle(&self.budget.reserve(0).await?, overrun).await,
            other => other,
        }
    }
}
