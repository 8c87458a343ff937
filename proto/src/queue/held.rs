//! Holding a lock: extending it, detecting its loss, and removing the queue entry after a loss.
//!
//! A failed keep-alive (`R11`) does not show whether the entry exists, so the earlier validity still holds.
//! The lease is lost (`R7`) only at its deadline, or when the service reports that the entry is gone.

use core::time::Duration;

use super::config::{Config, Liveness};
use super::keep_alive::KeepAlive;
use super::leaving::LeavePhase;
use super::message::{Event, ExtendFailure, Fault, Input, Output};
use crate::mutant::mutated;
use crate::redlock::{LostReason, ReleaseOutcome};
use crate::values::FencingToken;
use crate::values::time::Timestamp;

/// The phases that can follow an input while the lock is held or lost.
pub(super) enum NextPhase {
    Held(HeldPhase),
    Lost(LostPhase),
    Leaving(LeavePhase),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct HeldPhase {
    token: FencingToken,
    keep_alive: KeepAlive,
    valid_until: Timestamp,
    /// The end of the maximum hold.
    cap: Option<Timestamp>,
    /// When the keep-alive in flight was sent.
    renewal_sent_at: Option<Timestamp>,
    renew_at: Option<Timestamp>,
    /// When the latest unanswered call to extend was made. A keep-alive that was sent earlier cannot satisfy
    /// it.
    extend_requested_at: Option<Timestamp>,
    /// When to start watching the entry; `None` once the watch has started.
    watch_at: Option<Timestamp>,
    /// The holder will not release the entry, but let it expire.
    left_to_expire: bool,
}

impl HeldPhase {
    pub(super) fn begin(
        config: &Config,
        now: Timestamp,
        token: FencingToken,
        keep_alive: KeepAlive,
        out: &mut Vec<Output>,
    ) -> Self {
        let cap = config.extend.map(|auto| now + auto.max_hold);
        let valid_until = capped(keep_alive.valid_until(config), cap);
        out.push(Output::Event(Event::Acquired { token, valid_until, cap }));
        Self {
            token,
            keep_alive,
            valid_until,
            cap,
            renewal_sent_at: None,
            renew_at: renewal_interval(config, keep_alive).map(|interval| keep_alive.sent_at + interval),
            extend_requested_at: None,
            watch_at: Some(now + config.watch_after),
            left_to_expire: false,
        }
    }

    pub(super) fn token(&self) -> FencingToken {
        self.token
    }

    pub(super) fn valid_until(&self) -> Timestamp {
        self.valid_until
    }

    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> NextPhase {
        let is_expired = now >= self.valid_until;
        match input {
            Input::Release if !self.left_to_expire => return self.release(config, now, out),
            Input::Keep => {
                self.renewal_sent_at = None;
                self.renew_at = None;
                self.extend_requested_at = None;
                self.watch_at = None;
                self.left_to_expire = true;
            }
            Input::Extend { ttl } if !is_expired && ttl > self.keep_alive.granted => {
                out.push(Output::Event(Event::TooLong { granted: self.keep_alive.granted }));
            }
            // Record the call even if the lease has expired, so that `lose` answers it.
            Input::Extend { .. } => self.extend_requested_at = Some(now),
            _ => {}
        }
        let revived = mutated!(config.mutants, QueueLateRenewalRevives)
            && matches!(input, Input::Renewed { answer: Ok(()), .. });
        // Loss is decided before anything else: an extension must not begin, or succeed, after the
        // end of validity.
        if is_expired && !revived {
            let has_reached_max_hold = self.cap.is_some_and(|cap| self.valid_until >= cap);
            let reason = if has_reached_max_hold { LostReason::MaxHold } else { LostReason::Expired };
            return self.lose(config, now, reason, out);
        }
        match input {
            Input::Gone if mutated!(config.mutants, QueueLossUntold) => {}
            Input::Gone => return self.lose(config, now, LostReason::QuorumGone, out),
            Input::Renewed { asked: sent_at, answer: reply } if self.renewal_sent_at == Some(sent_at) => {
                self.renewal_sent_at = None;
                match reply {
                    Ok(()) => self.renewed(config, now, sent_at, out),
                    Err(Fault::Failed) => self.not_renewed(config, sent_at, out),
                    Err(Fault::Gone) => return self.lose(config, now, LostReason::QuorumGone, out),
                }
            }
            _ => {}
        }
        self.wake(now, out)
    }

    fn renewed(&mut self, config: &Config, now: Timestamp, sent_at: Timestamp, out: &mut Vec<Output>) {
        self.keep_alive.confirm(config, now, sent_at);
        self.valid_until = self.valid_until.max(capped(self.keep_alive.valid_until(config), self.cap));
        self.renew_at = renewal_interval(config, self.keep_alive).map(|interval| sent_at + interval);
        self.settle_extend_request(sent_at);
        out.push(Output::Event(Event::Extended { asked: sent_at, valid_until: self.valid_until }));
    }

    /// Reports a failed keep-alive, and schedules an early retry.
    fn not_renewed(&mut self, config: &Config, sent_at: Timestamp, out: &mut Vec<Output>) {
        let is_automatic = config.extend.is_some();
        self.renew_at = if is_automatic { Some(self.keep_alive.retry_at(config, sent_at)) } else { None };
        self.settle_extend_request(sent_at);
        out.push(Output::Event(Event::NotExtended { asked: sent_at, reason: ExtendFailure::Unavailable }));
    }

    fn settle_extend_request(&mut self, sent_at: Timestamp) {
        if self.extend_requested_at.is_some_and(|requested_at| requested_at <= sent_at) {
            self.extend_requested_at = None;
        }
    }

    fn wake(mut self, now: Timestamp, out: &mut Vec<Output>) -> NextPhase {
        if self.watch_at.is_some_and(|at| now >= at) {
            self.watch_at = None;
            out.push(Output::Watch);
        }
        let due = self.extend_requested_at.is_some() || self.renew_at.is_some_and(|at| now >= at);
        if due && self.renewal_sent_at.is_none() {
            self.renewal_sent_at = Some(now);
            self.renew_at = None;
            out.push(Output::Renew { asked: now });
        }
        NextPhase::Held(self)
    }

    pub(super) fn next_wake(&self) -> Timestamp {
        let renew_at = if self.renewal_sent_at.is_none() { self.renew_at } else { None };
        [renew_at, self.watch_at].into_iter().flatten().fold(self.valid_until, Timestamp::min)
    }

    fn lose(self, config: &Config, now: Timestamp, reason: LostReason, out: &mut Vec<Output>) -> NextPhase {
        out.push(Output::Event(Event::Lost(reason)));
        if let Some(requested_at) = self.extend_requested_at {
            out.push(Output::Event(Event::NotExtended {
                asked: requested_at,
                reason: ExtendFailure::Lost(reason),
            }));
        }
        let lost = LostPhase {
            reason,
            keep_alive: self.keep_alive,
            removal: Removal::DueAt(self.keep_alive.earliest_expiry()),
            left_to_expire: false,
        };
        if self.left_to_expire { lost.keep(config, now, out) } else { lost.wake(config, now, out) }
    }

    fn release(self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> NextPhase {
        if let Some(requested_at) = self.extend_requested_at {
            out.push(Output::Event(Event::NotExtended {
                asked: requested_at,
                reason: ExtendFailure::Released,
            }));
        }
        let expires_at = Some(entry_expiry(config, self.keep_alive));
        let Some(mut leaving) = LeavePhase::begin(config, true, expires_at, out) else {
            return NextPhase::Done;
        };
        // If the lease expires during its removal, a missing entry is no evidence of a loss (R31).
        if now < self.valid_until {
            leaving.valid_until = Some(self.valid_until);
        }
        NextPhase::Leaving(leaving)
    }
}

/// A lock that is lost, and not released yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct LostPhase {
    reason: LostReason,
    keep_alive: KeepAlive,
    removal: Removal,
    /// The holder will not release the entry, but let it expire.
    left_to_expire: bool,
}

/// The removal of a lost lock's queue entry. It begins when the TTL has passed, because an entry that belongs
/// to a session would otherwise keep blocking other clients.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Removal {
    DueAt(Timestamp),
    InFlight,
    Done,
}

impl LostPhase {
    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> NextPhase {
        match (input, self.removal) {
            (Input::Release, _) if !self.left_to_expire => return self.release(config, out),
            (Input::Keep, _) => return self.keep(config, now, out),
            (Input::Extend { .. }, _) => {
                let reason = ExtendFailure::Lost(self.reason);
                out.push(Output::Event(Event::NotExtended { asked: now, reason }));
            }
            (Input::Left(Ok(_) | Err(Fault::Gone)), Removal::InFlight) if self.left_to_expire => {
                return NextPhase::Done;
            }
            (Input::Left(Ok(_) | Err(Fault::Gone)), Removal::InFlight) => self.removal = Removal::Done,
            (Input::Left(Err(Fault::Failed)), Removal::InFlight) => {
                self.removal = Removal::DueAt(now + config.retry.max / 10);
            }
            _ => {}
        }
        self.wake(config, now, out)
    }

    fn wake(mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> NextPhase {
        if matches!(self.removal, Removal::DueAt(at) if now >= at) {
            if self.left_to_expire {
                return LeavePhase::begin(config, false, None, out)
                    .map_or(NextPhase::Done, NextPhase::Leaving);
            }
            self.removal = Removal::InFlight;
            out.push(Output::Leave);
        }
        NextPhase::Lost(self)
    }

    pub(super) fn next_wake(&self) -> Option<Timestamp> {
        match self.removal {
            Removal::DueAt(at) => Some(at),
            Removal::InFlight | Removal::Done => None,
        }
    }

    /// Lets the entry expire. An entry of a session never expires by itself, so it is removed after its TTL.
    fn keep(mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> NextPhase {
        match (config.liveness, self.removal) {
            (Liveness::Lease, _) | (_, Removal::Done) => NextPhase::Done,
            (Liveness::Session, _) => {
                self.left_to_expire = true;
                self.wake(config, now, out)
            }
        }
    }

    fn release(self, config: &Config, out: &mut Vec<Output>) -> NextPhase {
        let expires_at = Some(entry_expiry(config, self.keep_alive));
        match self.removal {
            Removal::DueAt(_) => {
                LeavePhase::begin(config, true, expires_at, out).map_or(NextPhase::Done, NextPhase::Leaving)
            }
            Removal::InFlight => NextPhase::Leaving(LeavePhase::already_sent(true, expires_at)),
            Removal::Done => {
                out.push(Output::Event(Event::Released(ReleaseOutcome::NotHeld)));
                NextPhase::Done
            }
        }
    }
}

/// The time between automatic renewals. A granted TTL may be shorter than the one that was asked
/// for.
fn renewal_interval(config: &Config, keep_alive: KeepAlive) -> Option<Duration> {
    config.extend.map(|auto| auto.interval.min(keep_alive.validity(config) / 2))
}

/// When an entry with its own lease has expired, provided that clocks stay within the drift allowance.
fn entry_expiry(config: &Config, keep_alive: KeepAlive) -> Timestamp {
    keep_alive.earliest_expiry() + config.margin(keep_alive.granted)
}

fn capped(until: Timestamp, cap: Option<Timestamp>) -> Timestamp {
    cap.map_or(until, |cap| until.min(cap))
}
