//! One acquisition in a queue that PostgreSQL, etcd or ZooKeeper keeps.
//!
//! The service orders the queue entries and issues the token, so there is no quorum to count. But a holder
//! cannot rely on the service to report a loss: during a partition or a pause, its entry expires without
//! notice, and the next waiter gets the lock.
//!
//! As in a [`Session`](crate::redlock::Session), the holder therefore uses only its own clock. Its lease is valid for
//! the TTL minus a margin, counted from *before* it sent the last confirmed keep-alive (`R3`). A watch only
//! reveals a loss sooner.
//!
//! ```text
//!             created          now first             confirmed           validity ends, or the
//!                              (or at once first)                        entry is provably gone
//! Entering ---------> Waiting ---------> Confirming ---------> Held ------------------> Lost
//!     |                  |                  |                   |                         |
//!     | failed           | gone, timed out, | not confirmed,    | released                | released
//!     |                  | given up         | too late          |                         |
//!     `------------------`------------------`------> Leaving <--`-------------------------'
//!                                                       | the service says that the entry is gone,
//!                                                       | or it has ended by itself
//!                                                       v
//!                                                      Done
//! ```
//!
//! The modules `acquiring`, `held` and `leaving` implement these phases.
//!
//! After `handle`, a host must perform every [`Output`] in order, and then call `poll_timeout`. It must pass
//! one reply for each request within its own timeout. Only [`Output::AwaitTurn`] and [`Output::Watch`] may
//! stay pending indefinitely; the host cancels both when the entry is being removed. A new [`Output::Renew`]
//! replaces the previous one. Late and unsolicited replies are harmless.
//!
//! The host keeps the lock name, the owner value and the service's error messages.

mod acquiring;
mod config;
mod display;
mod held;
mod keep_alive;
mod leaving;
mod message;

pub use config::{Config, Liveness, WaitMode};
pub use message::{AcquireFailure, Enqueued, Event, ExtendFailure, Fault, Input, Output};

use crate::values::FencingToken;
use crate::values::time::Timestamp;
use acquiring::{ConfirmPhase, EnterPhase, WaitPhase};
use held::{HeldPhase, LostPhase};
use leaving::LeavePhase;

/// One queued acquisition, from the creation of its queue entry to the removal.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct QueuedAcquisition {
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Entering(EnterPhase),
    Waiting(WaitPhase),
    Confirming(ConfirmPhase),
    Held(HeldPhase),
    Lost(LostPhase),
    Leaving(LeavePhase),
    Done,
}

impl QueuedAcquisition {
    /// Begins an acquisition with a request to create its queue entry.
    pub fn new(config: &Config, now: Timestamp, out: &mut Vec<Output>) -> Self {
        out.push(Output::Enter(config.wait));
        Self { phase: Phase::Entering(EnterPhase::new(now)) }
    }

    /// Handles one input, and appends the resulting outputs to `out`.
    pub fn handle(&mut self, config: &Config, now: Timestamp, input: Input, out: &mut Vec<Output>) {
        self.phase = match self.phase {
            Phase::Entering(entering) => entering.handle(config, now, input, out).into(),
            Phase::Waiting(waiting) => waiting.handle(config, now, input, out).into(),
            Phase::Confirming(confirming) => confirming.handle(config, now, input, out).into(),
            Phase::Held(held) => held.handle(config, now, input, out).into(),
            Phase::Lost(lost) => lost.handle(config, now, input, out).into(),
            Phase::Leaving(leaving) => {
                leaving.handle(config, now, input, out).map_or(Phase::Done, Phase::Leaving)
            }
            Phase::Done => Phase::Done,
        };
    }

    /// When to call `handle` with [`Input::Wake`] at the latest.
    pub fn poll_timeout(&self, config: &Config) -> Option<Timestamp> {
        match &self.phase {
            Phase::Waiting(waiting) => waiting.next_wake(config),
            Phase::Held(held) => Some(held.next_wake()),
            Phase::Lost(lost) => lost.next_wake(),
            Phase::Leaving(leaving) => leaving.next_wake(),
            Phase::Entering(_) | Phase::Confirming(_) | Phase::Done => None,
        }
    }

    /// The token and the end of validity, while held.
    pub fn held(&self) -> Option<(FencingToken, Timestamp)> {
        match &self.phase {
            Phase::Held(held) => Some((held.token(), held.valid_until())),
            _ => None,
        }
    }

    /// Whether the acquisition has ended, so that the host can drop it.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }
}

impl From<acquiring::NextPhase> for Phase {
    fn from(next: acquiring::NextPhase) -> Self {
        match next {
            acquiring::NextPhase::Entering(phase) => Self::Entering(phase),
            acquiring::NextPhase::Waiting(phase) => Self::Waiting(phase),
            acquiring::NextPhase::Confirming(phase) => Self::Confirming(phase),
            acquiring::NextPhase::Held(phase) => Self::Held(phase),
            acquiring::NextPhase::Leaving(phase) => Self::Leaving(phase),
            acquiring::NextPhase::Done => Self::Done,
        }
    }
}

impl From<held::NextPhase> for Phase {
    fn from(next: held::NextPhase) -> Self {
        match next {
            held::NextPhase::Held(phase) => Self::Held(phase),
            held::NextPhase::Lost(phase) => Self::Lost(phase),
            held::NextPhase::Leaving(phase) => Self::Leaving(phase),
            held::NextPhase::Done => Self::Done,
        }
    }
}
