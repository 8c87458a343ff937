//! Reservations that wait until their amount is available.
//!
//! Stores send no notifications. One waiter of a budget in each process polls, and wakes those whose amounts fit. A
//! change that this process makes starts a poll at once.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::super::{local, transaction};
use super::account::Request;
use super::waiters::SharedPoll;
use super::{Budget, BudgetError, Reservation};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Budget {
    /// Like [`reserve`](Self::reserve), but waits up to `timeout` until `amount` is available. It writes
    /// nothing while it waits. With an idempotency key it tries to reserve only once, so it fails before the
    /// timeout if another spender takes the amount first. Waiters have no order, so small reservations can keep
    /// overtaking a large one.
    ///
    /// # Errors
    /// [`BudgetError::Exceeded`] if that much is still not available.
    pub async fn reserve_within(&self, amount: u64, timeout: Duration) -> Result<Reservation, BudgetError> {
        self.reserve_until(amount, timeout, &CancellationToken::new()).await
    }

    /// For the HTTP and MCP servers. `stop` ends the wait as the timeout does. Unlike dropping the future,
    /// that leaves the outcome known.
    #[doc(hidden)]
    pub async fn reserve_until(
        &self,
        amount: u64,
        timeout: Duration,
        stop: &CancellationToken,
    ) -> Result<Reservation, BudgetError> {
        let clock = &self.memory.clock;
        let started = clock.now();
        // Joining before the first read makes every later change of this process start a poll.
        let poll = local(&self.memory).budget_waiters.join(&self.key, started);
        loop {
            let remaining = timeout.saturating_sub(clock.now().since(started));
            let is_last = remaining.is_zero() || stop.is_cancelled();
            if is_last || !self.must_wait(amount).await? {
                match self.reserve(amount).await {
                    Err(BudgetError::Exceeded { .. }) if !is_last && self.idempotency_key.is_none() => {}
                    result => return result,
                }
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                _ = poll.wait_for(amount, self.idempotency_key.is_some()) => {}
                () = clock.sleep(timeout.saturating_sub(clock.now().since(started))) => {}
                () = self.poll_for_all(&poll) => {}
            }
        }
    }

    /// Never returns. When it is dropped, the next waiter continues the poll.
    async fn poll_for_all(&self, poll: &SharedPoll) {
        let clock = &self.memory.clock;
        let mut polled_at = poll.poller.lock().await;
        loop {
            tokio::select! {
                biased;
                () = poll.changed.notified() => {}
                () = clock.sleep(POLL_INTERVAL.saturating_sub(clock.now().since(*polled_at))) => {}
            }
            match self.stored_account().await {
                Ok(account) => poll.wake(account.available()),
                // Each waiter then meets the error itself, and reports it.
                Err(_) => poll.wake_all(),
            }
            *polled_at = clock.now();
        }
    }

    /// Whether too little is available. A repeated idempotent call never waits, because its result is stored.
    /// Errors in reading the account are left for `reserve` to report.
    async fn must_wait(&self, amount: u64) -> Result<bool, BudgetError> {
        let is_insufficient = self.stored_account().await.is_ok_and(|account| account.available() < amount);
        if !is_insufficient {
            return Ok(false);
        }
        let Some(key) = &self.idempotency_key else { return Ok(true) };
        let receipt = self.keyed_call(key, &Request::Reserve(amount))?.receipt;
        Ok(transaction::read(&self.memory, &receipt.key).await.map_err(BudgetError::memory)?.0.is_none())
    }
}
