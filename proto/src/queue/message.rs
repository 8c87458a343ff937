//! The inputs and outputs of a queued acquisition.

use core::time::Duration;

use super::config::WaitMode;
use crate::redlock::{LostReason, ReleaseOutcome};
use crate::values::FencingToken;
use crate::values::time::Timestamp;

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
