//! One acquisition in a queue that PostgreSQL, etcd or ZooKeeper keeps.
//!
//! The service orders the queue entries and issues the token, so there is no quorum to count. But a holder
//! cannot rely on the service to report a loss: during a partition or a pause, its entry expires without
//! notice, and the next waiter gets the lock.
//!
//! As in a [`Session`](crate::Session), the holder therefore uses only its own clock. Its lease is valid for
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
mod display;
mod held;
mod leaving;

use core::time::Duration;

use super::message::FencingToken;
use super::mutant::{Mutants, mutated};
use super::retry::Backoff;
use super::session::{AutoExtend, LostReason, ReleaseOutcome};
use super::time::Timestamp;
use super::validity::{Drift, Ttl};
use acquiring::{ConfirmPhase, EnterPhase, WaitPhase};
use held::{HeldPhase, LostPhase};
use leaving::LeavePhase;

/// Whether to wait behind other entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum WaitMode {
    /// Queue behind the existing entries.
    Queue,
    /// Enter only an empty queue, so that a caller that does not wait delays no other.
    OnlyIfFree,
}

/// What keeps a queue entry from expiring.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Liveness {
    /// The entry has its own lease (etcd), and expires unless the machine renews it, also while it waits.
    Lease,
    /// The entry belongs to a session that lasts as long as the process (ZooKeeper). After a loss it must be
    /// removed, or it would block other clients for that long.
    Session,
}

impl Liveness {
    /// The margin to subtract from a granted TTL, so that the holder stops before its entry expires.
    ///
    /// A session needs a further third of the TTL. ZooKeeper's leader expires sessions, and another server
    /// reports a session's activity to it within half a tick. An idle session pings after 0.15 of its
    /// timeout. If that server is cut off from the leader, the leader's count can therefore start that much
    /// before the holder's. With a timeout of three ticks or more, the sum is less than a third.
    pub fn margin(self, granted: Duration, drift: Drift) -> Duration {
        // A duration that is not a valid TTL gets the largest margin.
        let drift = drift.margin(Ttl::from_duration(granted).unwrap_or(Ttl::MAX));
        match self {
            Self::Lease => drift,
            Self::Session => granted / 3 + drift,
        }
    }
}

/// The settings of a queued acquisition. The host passes the same ones to every call.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// Whether to wait behind other entries.
    pub wait: WaitMode,
    /// When to give up waiting; `None` for never.
    pub until: Option<Timestamp>,
    /// Automatic extension, if wanted.
    pub extend: Option<AutoExtend>,
    /// What keeps a queue entry from expiring.
    pub liveness: Liveness,
    /// The allowance for clock drift.
    pub drift: Drift,
    /// The pauses between retries of a failed request.
    pub retry: Backoff,
    /// The minimum number of retries of a removal, before an entry with its own lease is left to expire.
    pub leave_rounds: u32,
    /// How long after the acquisition the watch begins. It costs a request, and most holds end
    /// before anybody could need it.
    pub watch_after: Duration,
    /// The mutants in force; none in a shipped build.
    pub mutants: Mutants,
}

impl Config {
    /// The margin to subtract from a granted TTL, so that the holder stops before its entry expires.
    fn margin(&self, granted: Duration) -> Duration {
        if mutated!(self.mutants, QueueNoMargin) {
            return Duration::ZERO;
        }
        self.liveness.margin(granted, self.drift)
    }
}

/// A queue entry that the service has created.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Enqueued {
    /// The entry's fencing token, which is larger than those of all earlier entries in this queue.
    pub token: FencingToken,
    /// The entry's TTL after each keep-alive. It may differ from the requested one.
    pub granted: Duration,
    /// Whether the entry is first in the queue.
    pub first: bool,
}

/// Why a request to the service failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Fault {
    /// The entry no longer exists: its lease or session has ended, or it was deleted.
    Gone,
    /// The service failed or did not reply. The request may have been executed.
    Failed,
}

/// An input from the host to a queued acquisition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The reply to [`Output::Enter`]; `None` if [`WaitMode::OnlyIfFree`] found another entry.
    Entered(Result<Option<Enqueued>, Fault>),
    /// The reply to [`Output::AwaitTurn`]: the entry is now first.
    Turn(Result<(), Fault>),
    /// The reply to [`Output::Renew`].
    Renewed {
        /// The time in the request, which identifies it.
        asked: Timestamp,
        /// Whether the service has confirmed the keep-alive.
        answer: Result<(), Fault>,
    },
    /// The reply to [`Output::Watch`]: the entry no longer exists.
    Gone,
    /// The reply to [`Output::Leave`]: whether the entry existed.
    Left(Result<bool, Fault>),
    /// The time given by `poll_timeout` has come (or any other: waking early is harmless).
    Wake,
    /// The holder requests an extension.
    Extend {
        /// The TTL from now, which may not exceed the granted one.
        ttl: Duration,
    },
    /// The holder releases the lock, or the caller has cancelled.
    Release,
    /// The holder lets the entry expire instead of releasing it. The host can ignore later events.
    Keep,
}

/// An action that a queued acquisition requires of its host.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Output {
    /// Create the queue entry. Do not cancel this request: a partly created entry could not be removed.
    Enter(WaitMode),
    /// Wait until the entry is first in the queue.
    AwaitTurn,
    /// Send a keep-alive.
    Renew {
        /// The current time, which the host passes back with the reply.
        asked: Timestamp,
    },
    /// Watch the entry, and report when it no longer exists.
    Watch,
    /// Remove the entry, which may never have been created.
    Leave,
    /// After the removal, clean up any remaining state that blocks no other client. This has no reply.
    Tidy,
    /// Report this event to the caller.
    Event(Event),
}

/// What happened to the lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The lock is held.
    Acquired {
        /// The entry's fencing token, which is larger than those of all earlier entries in this queue.
        token: FencingToken,
        /// The end of the lease's validity.
        valid_until: Timestamp,
        /// The end of the maximum hold, if there is one.
        cap: Option<Timestamp>,
    },
    /// The acquisition failed.
    Failed(AcquireFailure),
    /// The lease was extended. This satisfies every call to extend that was made up to `asked`.
    Extended {
        /// When the keep-alive was sent.
        asked: Timestamp,
        /// The end of the lease's validity.
        valid_until: Timestamp,
    },
    /// The calls to extend that were made up to `asked` have failed.
    NotExtended {
        /// The latest time of a call that this event answers.
        asked: Timestamp,
        /// Why the extension failed.
        reason: ExtendFailure,
    },
    /// The extension was refused, because it exceeds the granted TTL.
    TooLong {
        /// The TTL that was granted.
        granted: Duration,
    },
    /// The lease is lost, and another client may acquire the lock. Reported before the entry can expire.
    Lost(LostReason),
    /// The outcome of the release.
    Released(ReleaseOutcome),
}

/// Why an acquisition failed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum AcquireFailure {
    /// Another client holds the lock or is ahead in the queue. Waiting helps.
    Contended,
    /// The queue entry expired or was deleted before the lock was acquired.
    PlaceLost,
    /// The service failed or did not reply.
    Unavailable,
    /// The replies came so late that no validity was left.
    ValidityExhausted {
        /// The TTL that was granted.
        granted: Duration,
        /// The margin that was subtracted from the TTL.
        margin: Duration,
    },
    /// The caller gave up.
    GivenUp,
}

/// Why an extension did not succeed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ExtendFailure {
    /// The service failed or did not reply. The earlier validity still holds.
    Unavailable,
    /// The lock is lost.
    Lost(LostReason),
    /// The lock was released meanwhile.
    Released,
}

/// One queued acquisition, from the creation of its queue entry to the removal.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Campaign {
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

/// The last keep-alive that the service has confirmed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct KeepAlive {
    /// The time just before the request was sent.
    sent_at: Timestamp,
    granted: Duration,
}

impl KeepAlive {
    fn validity(self, config: &Config) -> Duration {
        self.granted.saturating_sub(config.margin(self.granted))
    }

    fn valid_until(self, config: &Config) -> Timestamp {
        self.sent_at + self.validity(config)
    }

    /// The earliest time at which the entry can expire.
    fn earliest_expiry(self) -> Timestamp {
        self.sent_at + self.granted
    }

    /// The pause after a renewal that failed.
    fn retry_delay(self, config: &Config) -> Duration {
        (self.validity(config) / 12).max(Duration::from_millis(20))
    }

    /// Records that the service has confirmed the keep-alive of `sent_at`.
    fn confirm(&mut self, config: &Config, now: Timestamp, sent_at: Timestamp) {
        self.sent_at = if mutated!(config.mutants, QueueValidityFromAnswer) { now } else { sent_at };
    }
}

impl Campaign {
    /// Begins an acquisition with a request to create its queue entry.
    pub fn new(config: &Config, now: Timestamp, out: &mut Vec<Output>) -> Self {
        out.push(Output::Enter(config.wait));
        Self { phase: Phase::Entering(EnterPhase::new(now)) }
    }

    /// Handles one input, and appends the resulting outputs to `out`.
    pub fn handle(&mut self, config: &Config, now: Timestamp, input: Input, out: &mut Vec<Output>) {
        self.phase = match self.phase {
            Phase::Entering(entering) => entering.handle(config, now, input, out),
            Phase::Waiting(waiting) => waiting.handle(config, now, input, out),
            Phase::Confirming(confirming) => confirming.handle(config, now, input, out),
            Phase::Held(held) => held.handle(config, now, input, out),
            Phase::Lost(lost) => lost.handle(config, now, input, out),
            Phase::Leaving(leaving) => leaving.handle(config, now, input, out),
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
