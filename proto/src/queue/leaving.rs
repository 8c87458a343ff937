//! Removing a queue entry.
//!
//! An entry that is left behind blocks all later waiters, so the removal is retried until the service
//! confirms it. The retries stop only for an entry with its own lease, which expires by itself.

use super::config::{Config, Liveness};
use super::message::{Event, Fault, Input, Output};
use crate::mutant::mutated;
use crate::redlock::ReleaseOutcome;
use crate::values::time::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct LeavePhase {
    /// The outcome has yet to be reported to the caller.
    report: bool,
    /// Until the outcome is reported: the deadline of a lease that was valid when its release began.
    pub(super) valid_until: Option<Timestamp>,
    /// When an entry with its own lease expires, if that is known.
    expires_at: Option<Timestamp>,
    /// The number of failed removals.
    failures: u32,
    /// When to retry; `None` while a request is in flight.
    retry_at: Option<Timestamp>,
}

impl LeavePhase {
    /// Sends the first removal. Returns `None` only under the mutant that omits it.
    pub(super) fn begin(
        config: &Config,
        report: bool,
        expires_at: Option<Timestamp>,
        out: &mut Vec<Output>,
    ) -> Option<Self> {
        if !report && mutated!(config.mutants, QueueLeaveForgotten) {
            return None;
        }
        out.push(Output::Leave);
        Some(Self::already_sent(report, expires_at))
    }

    /// A removal whose first request has already been sent.
    pub(super) fn already_sent(report: bool, expires_at: Option<Timestamp>) -> Self {
        Self { report, valid_until: None, expires_at, failures: 0, retry_at: None }
    }

    /// Handles one input. Returns `None` once the removal has ended.
    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Option<Self> {
        match input {
            Input::Left(reply) if self.retry_at.is_none() => match reply {
                Ok(was_there) => {
                    let outcome = if was_there { ReleaseOutcome::Released } else { ReleaseOutcome::NotHeld };
                    self.report(now, outcome, out);
                    out.push(Output::Tidy);
                    return None;
                }
                Err(Fault::Gone) => {
                    self.report(now, ReleaseOutcome::NotHeld, out);
                    return None;
                }
                Err(Fault::Failed) => {
                    self.report(now, ReleaseOutcome::Unknown, out);
                    if self.should_give_up(config, now) {
                        return None;
                    }
                    self.retry_at = Some(now + config.retry.delay(self.failures, 1.0));
                    self.failures += 1;
                }
            },
            _ => {}
        }
        if self.retry_at.is_some_and(|at| now >= at) {
            self.retry_at = None;
            out.push(Output::Leave);
        }
        Some(self)
    }

    pub(super) fn next_wake(&self) -> Option<Timestamp> {
        self.retry_at
    }

    /// Reports the outcome, at most once.
    fn report(&mut self, now: Timestamp, outcome: ReleaseOutcome, out: &mut Vec<Output>) {
        if !self.report {
            return;
        }
        self.report = false;
        let valid_until = self.valid_until.take();
        out.push(Output::Event(Event::Released(outcome.reported_at(now, valid_until))));
    }

    /// Whether to stop retrying, because the entry expires by itself and enough removals have failed.
    fn should_give_up(&self, config: &Config, now: Timestamp) -> bool {
        if mutated!(config.mutants, QueueLeaveOnce) {
            return true;
        }
        let expires_by_itself = config.liveness == Liveness::Lease;
        let awaits_expiry = self.expires_at.is_some_and(|expires_at| now < expires_at);
        expires_by_itself && !awaits_expiry && self.failures >= config.leave_rounds
    }
}
