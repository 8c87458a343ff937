//! Holding a lock: extending it, detecting its loss, and removing the queue entry after a loss.
//!
//! A failed keep-alive (`R11`) does not show whether the entry exists, so the earlier validity still holds.
//! The lease is lost (`R7`) only at its deadline, or when the service reports that the entry is gone.

use core::time::Duration;

use super::leaving::LeavePhase;
use super::{Config, Event, ExtendFailure, Fault, Input, Liveness, LostReason, Output, Phase, Proof};
use crate::message::FencingToken;
use crate::mutant::mutated;
use crate::session::ReleaseOutcome;
use crate::time::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct HeldPhase {
    token: FencingToken,
    proof: Proof,
    valid_until: Timestamp,
    /// The end of the maximum hold.
    cap: Option<Timestamp>,
    /// When the keep-alive in flight was sent.
    renewal: Option<Timestamp>,
    renew_at: Option<Timestamp>,
    /// When the latest unanswered call to extend was made. A keep-alive that was sent earlier cannot satisfy
    /// it.
    wanted: Option<Timestamp>,
    /// When to start watching the entry; `None` once the watch has started.
    watch_at: Option<Timestamp>,
    /// The holder will not release the entry, but let it expire.
    kept: bool,
}

impl HeldPhase {
    pub(super) fn begin(
        config: &Config,
        now: Timestamp,
        token: FencingToken,
        proof: Proof,
        out: &mut Vec<Output>,
    ) -> Self {
        let cap = config.extend.map(|auto| now + auto.max_hold);
        let valid_until = capped(proof.valid_until(config), cap);
        out.push(Output::Event(Event::Acquired { token, valid_until, cap }));
        Self {
            token,
            proof,
            valid_until,
            cap,
            renewal: None,
            renew_at: interval(config, proof).map(|interval| proof.asked + interval),
            wanted: None,
            watch_at: Some(now + config.watch_after),
            kept: false,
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
    ) -> Phase {
        match input {
            Input::Release if !self.kept => return self.release(config, out),
            Input::Keep => {
                (self.renewal, self.renew_at, self.wanted, self.watch_at) = (None, None, None, None);
                self.kept = true;
            }
            _ => {}
        }
        let over = now >= self.valid_until;
        match input {
            Input::Extend { ttl } if !over && ttl > self.proof.granted => {
                out.push(Output::Event(Event::TooLong { granted: self.proof.granted }));
            }
            Input::Extend { .. } => self.wanted = Some(now),
            _ => {}
        }
        let revived = mutated!(config.mutants, QueueLateRenewalRevives)
            && matches!(input, Input::Renewed { answer: Ok(()), .. });
        // Loss is decided before anything else: an extension must not begin, or succeed, after the
        // end of validity.
        if over && !revived {
            let capped = self.cap.is_some_and(|cap| self.valid_until >= cap);
            let reason = if capped { LostReason::MaxHold } else { LostReason::Expired };
            return self.lose(config, now, reason, out);
        }
        match input {
            Input::Gone if mutated!(config.mutants, QueueLossUntold) => {}
            Input::Gone => return self.lose(config, now, LostReason::QuorumGone, out),
            Input::Renewed { asked, answer } if self.renewal == Some(asked) => {
                self.renewal = None;
                match answer {
                    Ok(()) => self.renewed(config, now, asked, out),
                    Err(Fault::Failed) => self.not_renewed(config, now, asked, out),
                    Err(Fault::Gone) => return self.lose(config, now, LostReason::QuorumGone, out),
                }
            }
            _ => {}
        }
        self.wake(now, out)
    }

    fn renewed(&mut self, config: &Config, now: Timestamp, asked: Timestamp, out: &mut Vec<Output>) {
        self.proof.confirm(config, now, asked);
        self.valid_until = self.valid_until.max(capped(self.proof.valid_until(config), self.cap));
        self.renew_at = interval(config, self.proof).map(|interval| asked + interval);
        self.serve(asked);
        out.push(Output::Event(Event::Extended { asked, valid_until: self.valid_until }));
    }

    /// Reports a failed keep-alive, and schedules an early retry.
    fn not_renewed(&mut self, config: &Config, now: Timestamp, asked: Timestamp, out: &mut Vec<Output>) {
        self.renew_at = config.extend.map(|_| now + self.proof.pause(config));
        self.serve(asked);
        out.push(Output::Event(Event::NotExtended { asked, reason: ExtendFailure::Unavailable }));
    }

    fn serve(&mut self, asked: Timestamp) {
        self.wanted = self.wanted.filter(|wanted| *wanted > asked);
    }

    fn wake(mut self, now: Timestamp, out: &mut Vec<Output>) -> Phase {
        if self.watch_at.is_some_and(|at| now >= at) {
            self.watch_at = None;
            out.push(Output::Watch);
        }
        let due = self.wanted.is_some() || self.renew_at.is_some_and(|at| now >= at);
        if due && self.renewal.is_none() {
            (self.renewal, self.renew_at) = (Some(now), None);
            out.push(Output::Renew { asked: now });
        }
        Phase::Held(self)
    }

    pub(super) fn next_wake(&self) -> Timestamp {
        let renew_at = self.renew_at.filter(|_| self.renewal.is_none());
        [renew_at, self.watch_at].into_iter().flatten().fold(self.valid_until, Timestamp::min)
    }

    fn lose(self, config: &Config, now: Timestamp, reason: LostReason, out: &mut Vec<Output>) -> Phase {
        out.push(Output::Event(Event::Lost(reason)));
        if let Some(asked) = self.wanted {
            out.push(Output::Event(Event::NotExtended { asked, reason: ExtendFailure::Lost(reason) }));
        }
        let lost = LostPhase {
            reason,
            proof: self.proof,
            place: LostPlace::Until(self.proof.lives_until()),
            kept: false,
        };
        if self.kept { lost.keep(config, now, out) } else { lost.wake(config, now, out) }
    }

    fn release(self, config: &Config, out: &mut Vec<Output>) -> Phase {
        if let Some(asked) = self.wanted {
            out.push(Output::Event(Event::NotExtended { asked, reason: ExtendFailure::Released }));
        }
        LeavePhase::begin(config, true, Some(ends(config, self.proof)), out)
    }
}

/// A lock that is lost, and not released yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct LostPhase {
    reason: LostReason,
    proof: Proof,
    place: LostPlace,
    /// The holder will not release the entry, but let it expire.
    kept: bool,
}

/// The removal of a lost lock's queue entry. It begins when the TTL has passed, because an entry that belongs
/// to a session would otherwise keep blocking other clients.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum LostPlace {
    Until(Timestamp),
    Asked,
    Left,
}

impl LostPhase {
    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Phase {
        match (input, self.place) {
            (Input::Release, _) if !self.kept => return self.release(config, out),
            (Input::Keep, _) => return self.keep(config, now, out),
            (Input::Extend { .. }, _) => {
                let reason = ExtendFailure::Lost(self.reason);
                out.push(Output::Event(Event::NotExtended { asked: now, reason }));
            }
            (Input::Left(Ok(_) | Err(Fault::Gone)), LostPlace::Asked) if self.kept => return Phase::Done,
            (Input::Left(Ok(_) | Err(Fault::Gone)), LostPlace::Asked) => self.place = LostPlace::Left,
            (Input::Left(Err(Fault::Failed)), LostPlace::Asked) => {
                self.place = LostPlace::Until(now + config.retry.max / 10);
            }
            _ => {}
        }
        self.wake(config, now, out)
    }

    fn wake(mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> Phase {
        if matches!(self.place, LostPlace::Until(at) if now >= at) {
            if self.kept {
                return LeavePhase::begin(config, false, None, out);
            }
            self.place = LostPlace::Asked;
            out.push(Output::Leave);
        }
        Phase::Lost(self)
    }

    pub(super) fn next_wake(&self) -> Option<Timestamp> {
        match self.place {
            LostPlace::Until(at) => Some(at),
            LostPlace::Asked | LostPlace::Left => None,
        }
    }

    /// Lets the entry expire. One that belongs to a session cannot, and is removed when its TTL has passed.
    fn keep(mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> Phase {
        match (config.liveness, self.place) {
            (Liveness::Lease, _) | (_, LostPlace::Left) => Phase::Done,
            (Liveness::Session, _) => {
                self.kept = true;
                self.wake(config, now, out)
            }
        }
    }

    fn release(self, config: &Config, out: &mut Vec<Output>) -> Phase {
        let ends = Some(ends(config, self.proof));
        match self.place {
            LostPlace::Until(_) => LeavePhase::begin(config, true, ends, out),
            LostPlace::Asked => Phase::Leaving(LeavePhase::asked(true, ends)),
            LostPlace::Left => {
                out.push(Output::Event(Event::Released(ReleaseOutcome::NotHeld)));
                Phase::Done
            }
        }
    }
}

/// The time between automatic renewals. A granted TTL may be shorter than the one that was asked
/// for.
fn interval(config: &Config, proof: Proof) -> Option<Duration> {
    config.extend.map(|auto| auto.interval.min(proof.validity(config) / 2))
}

/// When an entry with its own lease has expired, provided that clocks stay within the drift allowance.
fn ends(config: &Config, proof: Proof) -> Timestamp {
    proof.lives_until() + config.margin(proof.granted)
}

fn capped(until: Timestamp, cap: Option<Timestamp>) -> Timestamp {
    cap.map_or(until, |cap| until.min(cap))
}
