//! The phases before the lock is held: entering the queue, waiting, and confirming the entry.
//!
//! Reaching the head is not enough, because the entry may have expired while the process was paused. The lock
//! is granted only after a recent keep-alive.

use core::time::Duration;

use super::config::{Config, Liveness, WaitMode};
use super::held::HeldPhase;
use super::keep_alive::KeepAlive;
use super::leaving::LeavePhase;
use super::message::{AcquireFailure, Enqueued, Event, Fault, Input, Output};
use crate::mutant::mutated;
use crate::values::FencingToken;
use crate::values::time::Timestamp;

/// The phases that can follow an input before the lock is held.
pub(super) enum NextPhase {
    Entering(EnterPhase),
    Waiting(WaitPhase),
    Confirming(ConfirmPhase),
    Held(HeldPhase),
    Leaving(LeavePhase),
    Done,
}

/// The request to create the queue entry is in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct EnterPhase {
    sent_at: Timestamp,
    /// The caller has cancelled. The entry is removed once the service has replied.
    cancelled: bool,
}

impl EnterPhase {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { sent_at: now, cancelled: false }
    }

    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> NextPhase {
        match input {
            Input::Entered(reply) => self.entered(config, now, reply, out),
            Input::Release => {
                self.cancelled = true;
                NextPhase::Entering(self)
            }
            _ => NextPhase::Entering(self),
        }
    }

    fn entered(
        self,
        config: &Config,
        now: Timestamp,
        reply: Result<Option<Enqueued>, Fault>,
        out: &mut Vec<Output>,
    ) -> NextPhase {
        let Enqueued { token, granted, first } = match reply {
            Ok(Some(entry)) => entry,
            // No entry was created, so there is none to remove.
            Ok(None) if config.wait == WaitMode::OnlyIfFree => {
                out.push(Output::Event(Event::Failed(AcquireFailure::Contended)));
                return NextPhase::Done;
            }
            Ok(None) => return fail(config, AcquireFailure::Contended, out),
            Err(fault) => return fail(config, failure(fault), out),
        };
        let mut keep_alive = KeepAlive { sent_at: self.sent_at, granted };
        keep_alive.confirm(config, now, self.sent_at);
        if self.cancelled {
            return fail(config, AcquireFailure::GivenUp, out);
        }
        if first {
            return first_in_queue(config, now, token, keep_alive, out);
        }
        match config.wait {
            WaitMode::OnlyIfFree => fail(config, AcquireFailure::Contended, out),
            // The margin uses up the whole TTL, so no keep-alive could make the lease valid.
            WaitMode::Queue if keep_alive.validity(config).is_zero() => {
                fail(config, exhausted(config, keep_alive), out)
            }
            WaitMode::Queue => {
                let waiting = WaitPhase {
                    token,
                    keep_alive,
                    await_at: Some(now),
                    renewal_sent_at: None,
                    renew_at: renew_at(config, keep_alive),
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
    keep_alive: KeepAlive,
    /// When to emit [`Output::AwaitTurn`]; `None` while that request is in flight.
    await_at: Option<Timestamp>,
    /// When the keep-alive in flight was sent.
    renewal_sent_at: Option<Timestamp>,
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
    ) -> NextPhase {
        match input {
            Input::Release => return fail(config, AcquireFailure::GivenUp, out),
            Input::Turn(Ok(())) if self.await_at.is_none() => {
                return first_in_queue(config, now, self.token, self.keep_alive, out);
            }
            Input::Turn(Err(Fault::Failed)) if self.await_at.is_none() => {
                self.unavailable = true;
                self.await_at = Some(now + config.retry.delay(0, 1.0));
            }
            Input::Turn(Err(Fault::Gone)) => return fail(config, AcquireFailure::PlaceLost, out),
            Input::Renewed { asked: sent_at, answer: reply } if self.renewal_sent_at == Some(sent_at) => {
                self.renewal_sent_at = None;
                match reply {
                    Ok(()) => {
                        self.unavailable = false;
                        self.keep_alive.confirm(config, now, sent_at);
                        self.renew_at = renew_at(config, self.keep_alive);
                    }
                    Err(Fault::Failed) => {
                        self.unavailable = true;
                        self.renew_at = Some(self.keep_alive.retry_at(config, sent_at));
                    }
                    Err(Fault::Gone) => return fail(config, AcquireFailure::PlaceLost, out),
                }
            }
            _ => {}
        }
        self.wake(config, now, out)
    }

    fn wake(mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) -> NextPhase {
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
            self.renewal_sent_at = Some(now);
            self.renew_at = None;
            out.push(Output::Renew { asked: now });
        }
        NextPhase::Waiting(self)
    }

    pub(super) fn next_wake(&self, config: &Config) -> Option<Timestamp> {
        [config.until, self.await_at, self.renew_at].into_iter().flatten().min()
    }
}

/// The entry is first in the queue, but its last keep-alive is old. A new one is in flight.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct ConfirmPhase {
    token: FencingToken,
    keep_alive: KeepAlive,
    sent_at: Timestamp,
}

impl ConfirmPhase {
    pub(super) fn handle(
        mut self,
        config: &Config,
        now: Timestamp,
        input: Input,
        out: &mut Vec<Output>,
    ) -> NextPhase {
        match input {
            Input::Release => fail(config, AcquireFailure::GivenUp, out),
            Input::Renewed { asked: sent_at, answer: reply } if sent_at == self.sent_at => match reply {
                Ok(()) => {
                    self.keep_alive.confirm(config, now, sent_at);
                    acquire(config, now, self.token, self.keep_alive, out)
                }
                Err(fault) => fail(config, failure(fault), out),
            },
            _ => NextPhase::Confirming(self),
        }
    }
}

fn first_in_queue(
    config: &Config,
    now: Timestamp,
    token: FencingToken,
    mut keep_alive: KeepAlive,
    out: &mut Vec<Output>,
) -> NextPhase {
    if mutated!(config.mutants, QueueTurnUnconfirmed) {
        keep_alive.sent_at = now;
    }
    // Renew an old keep-alive, so that the wait does not shorten the lease, and a paused process learns
    // whether its entry still exists.
    if now.since(keep_alive.sent_at) > keep_alive.validity(config) / 4 {
        out.push(Output::Renew { asked: now });
        return NextPhase::Confirming(ConfirmPhase { token, keep_alive, sent_at: now });
    }
    acquire(config, now, token, keep_alive, out)
}

fn acquire(
    config: &Config,
    now: Timestamp,
    token: FencingToken,
    keep_alive: KeepAlive,
    out: &mut Vec<Output>,
) -> NextPhase {
    if now >= keep_alive.valid_until(config) {
        return fail(config, exhausted(config, keep_alive), out);
    }
    NextPhase::Held(HeldPhase::begin(config, now, token, keep_alive, out))
}

/// Fails the acquisition. The entry's removal starts before the failure is reported, so that an immediate
/// retry does not queue behind that entry.
fn fail(config: &Config, failure: AcquireFailure, out: &mut Vec<Output>) -> NextPhase {
    let leaving = LeavePhase::begin(config, false, None, out).map_or(NextPhase::Done, NextPhase::Leaving);
    out.push(Output::Event(Event::Failed(failure)));
    leaving
}

fn exhausted(config: &Config, keep_alive: KeepAlive) -> AcquireFailure {
    AcquireFailure::ValidityExhausted {
        granted: keep_alive.granted,
        margin: config.margin(keep_alive.granted),
    }
}

fn failure(fault: Fault) -> AcquireFailure {
    match fault {
        Fault::Gone => AcquireFailure::PlaceLost,
        Fault::Failed => AcquireFailure::Unavailable,
    }
}

fn renew_at(config: &Config, keep_alive: KeepAlive) -> Option<Timestamp> {
    match config.liveness {
        Liveness::Lease => {
            // The minimum prevents a busy loop if the validity is very short.
            let interval = (keep_alive.validity(config) / 3).max(Duration::from_millis(1));
            Some(keep_alive.sent_at + interval)
        }
        Liveness::Session => None,
    }
}
