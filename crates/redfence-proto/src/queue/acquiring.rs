//! The phases before the lock is held: entering the queue, waiting, and confirming the entry.
//!
//! Reaching the head is not enough, because the entry may have expired while the process was paused. The lock
//! is granted only after a recent keep-alive.

use core::time::Duration;

use super::held::HeldPhase;
use super::leaving::LeavePhase;
use super::{
    AcquireFailure, Config, Enqueued, Event, Fault, Input, Liveness, Output, Phase, Proof, WaitMode,
};
use crate::message::FencingToken;
use crate::mutant::mutated;
use crate::time::Timestamp;

/// The request to create the queue entry is in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct EnterPhase {
    asked: Timestamp,
    /// The caller has cancelled. The entry is removed once the service has replied.
    given_up: bool,
}

impl EnterPhase {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { asked: now, given_up: false }
    }

    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Phase {
        match input {
            Input::Entered(answer) => self.entered(config, now, answer, out),
            Input::Release => {
                self.given_up = true;
                Phase::Entering(self)
            }
            _ => Phase::Entering(self),
        }
    }

    fn entered(
        self,
        config: &Config,
        now: Timestamp,
        answer: Result<Option<Enqueued>, Fault>,
        out: &mut Vec<Output>,
    ) -> Phase {
        let Enqueued { token, granted, first } = match answer {
            Ok(Some(place)) => place,
            // No entry was created, so there is none to remove.
            Ok(None) if config.wait == WaitMode::OnlyIfFree => {
                out.push(Output::Event(Event::Failed(AcquireFailure::Contended)));
                return Phase::Done;
            }
            Ok(None) => return fail(config, AcquireFailure::Contended, out),
            Err(fault) => return fail(config, failure(fault), out),
        };
        let mut proof = Proof { asked: self.asked, granted };
        proof.confirm(config, now, self.asked);
        match config.wait {
            _ if self.given_up => fail(config, AcquireFailure::GivenUp, out),
            _ if first => first_in_queue(config, now, token, proof, out),
            WaitMode::OnlyIfFree => fail(config, AcquireFailure::Contended, out),
            // The margin uses up the whole TTL, so no keep-alive could make the lease valid.
            WaitMode::Queue if proof.validity(config).is_zero() => {
                fail(config, exhausted(config, proof), out)
            }
            WaitMode::Queue => {
                let waiting = WaitPhase {
                    token,
                    proof,
                    await_at: Some(now),
                    renewal: None,
                    renew_at: renew_at(config, proof),
                    unavailable: false,
                };
                waiting.wake(config, now, out)
            }
        }
    }
}

/// The entry is queued behind others.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct WaitPhase {
    token: FencingToken,
    proof: Proof,
    /// When to emit [`Output::AwaitTurn`]; `None` while that request is in flight.
    await_at: Option<Timestamp>,
    /// When the keep-alive in flight was sent.
    renewal: Option<Timestamp>,
    renew_at: Option<Timestamp>,
    /// The latest request to the service failed.
    unavailable: bool,
}

impl WaitPhase {
    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Phase {
        match input {
            Input::Release => return fail(config, AcquireFailure::GivenUp, out),
            Input::Turn(Ok(())) if self.await_at.is_none() => {
                return first_in_queue(config, now, self.token, self.proof, out);
            }
            Input::Turn(Err(Fault::Failed)) if self.await_at.is_none() => {
                self.unavailable = true;
                self.await_at = Some(now + config.retry.delay(0, 1.0));
            }
            Input::Renewed { asked, answer: Ok(()) } if self.renewal == Some(asked) => {
                (self.renewal, self.unavailable) = (None, false);
                self.proof.confirm(config, now, asked);
                self.renew_at = renew_at(config, self.proof);
            }
            Input::Renewed { asked, answer: Err(Fault::Failed) } if self.renewal == Some(asked) => {
                (self.renewal, self.unavailable) = (None, true);
                self.renew_at = Some(now + self.proof.pause(config));
            }
            Input::Turn(Err(Fault::Gone)) => return fail(config, AcquireFailure::PlaceLost, out),
            Input::Renewed { asked, answer: Err(Fault::Gone) } if self.renewal == Some(asked) => {
                return fail(config, AcquireFailure::PlaceLost, out);
            }
            _ => {}
        }
        self.wake(config, now, out)
    }

    fn wake(mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> Phase {
        let due = |moment: Option<Timestamp>| moment.is_some_and(|at| now >= at);
        if due(config.until) {
            let failure =
                if self.unavailable { AcquireFailure::Unavailable } else { AcquireFailure::Contended };
            return fail(config, failure, out);
        }
        if due(self.await_at) {
            self.await_at = None;
            out.push(Output::AwaitTurn);
        }
        if due(self.renew_at) {
            (self.renewal, self.renew_at) = (Some(now), None);
            out.push(Output::Renew { asked: now });
        }
        Phase::Waiting(self)
    }

    pub(super) fn next_wake(&self, config: &Config) -> Option<Timestamp> {
        [config.until, self.await_at, self.renew_at].into_iter().flatten().min()
    }
}

/// The entry is first in the queue, but its last keep-alive is old. A new one is in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct ConfirmPhase {
    token: FencingToken,
    proof: Proof,
    asked: Timestamp,
}

impl ConfirmPhase {
    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Phase {
        match input {
            Input::Release => fail(config, AcquireFailure::GivenUp, out),
            Input::Renewed { asked, answer } if asked == self.asked => match answer {
                Ok(()) => {
                    self.proof.confirm(config, now, asked);
                    acquire(config, now, self.token, self.proof, out)
                }
                Err(fault) => fail(config, failure(fault), out),
            },
            _ => Phase::Confirming(self),
        }
    }
}

fn first_in_queue(
    config: &Config,
    now: Timestamp,
    token: FencingToken,
    mut proof: Proof,
    out: &mut Vec<Output>,
) -> Phase {
    if mutated!(config.mutants, QueueTurnUnconfirmed) {
        proof.asked = now;
    }
    // Renew an old keep-alive, so that the wait does not shorten the lease, and a paused process learns
    // whether its entry still exists.
    if now.since(proof.asked) > proof.validity(config) / 4 {
        out.push(Output::Renew { asked: now });
        return Phase::Confirming(ConfirmPhase { token, proof, asked: now });
    }
    acquire(config, now, token, proof, out)
}

fn acquire(
    config: &Config,
    now: Timestamp,
    token: FencingToken,
    proof: Proof,
    out: &mut Vec<Output>,
) -> Phase {
    if now >= proof.valid_until(config) {
        return fail(config, exhausted(config, proof), out);
    }
    Phase::Held(HeldPhase::begin(config, now, token, proof, out))
}

/// Starts to remove the entry before it reports the failure, so that an immediate retry does not queue behind
/// its own entry.
fn fail(config: &Config, failure: AcquireFailure, out: &mut Vec<Output>) -> Phase {
    let leaving = LeavePhase::begin(config, false, None, out);
    out.push(Output::Event(Event::Failed(failure)));
    leaving
}

fn exhausted(config: &Config, proof: Proof) -> AcquireFailure {
    AcquireFailure::ValidityExhausted { granted: proof.granted, margin: config.margin(proof.granted) }
}

fn failure(fault: Fault) -> AcquireFailure {
    match fault {
        Fault::Gone => AcquireFailure::PlaceLost,
        Fault::Failed => AcquireFailure::Unavailable,
    }
}

fn renew_at(config: &Config, proof: Proof) -> Option<Timestamp> {
    match config.liveness {
        // The minimum prevents a busy loop if the validity is very short.
        Liveness::Lease => Some(proof.asked + (proof.validity(config) / 3).max(Duration::from_millis(1))),
        Liveness::Session => None,
    }
}
