//! The time limit on resending a request that has failed.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::memory::Store;

/// The time that one request has left. Stores wait and retry by themselves, so a limit on the number of
/// resends alone would multiply their timeout.
#[derive(Clone, Copy, Debug)]
pub(in crate::memory) struct ResendBudget {
    remaining: Duration,
    in_doubt: bool,
}

impl ResendBudget {
    pub(in crate::memory) fn new(store: &dyn Store) -> Self {
        Self { remaining: store.request_timeout(), in_doubt: false }
    }

    /// Subtracts the duration of a failed request, and returns whether there is time to resend it. The first
    /// write that goes unanswered is always resent, because only that can reveal its outcome.
    pub(in crate::memory) fn allows_resend(&mut self, elapsed: Duration, unanswered_write: bool) -> bool {
        self.remaining = self.remaining.saturating_sub(elapsed);
        let is_first = unanswered_write && !self.in_doubt;
        self.in_doubt |= unanswered_write;
        is_first || !self.remaining.is_zero()
    }
}
