//! The settings of a queued acquisition.

use core::time::Duration;

use crate::mutant::{Mutants, mutated};
use crate::redlock::AutoExtend;
use crate::values::time::Timestamp;
use crate::values::validity::{Drift, Ttl};
use crate::wait::retry::Backoff;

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
    /// How long after the acquisition to start watching the entry for deletion. The delay saves a request for
    /// short holds, which are the usual case.
    pub watch_after: Duration,
    /// The mutants in force; none in a shipped build.
    pub mutants: Mutants,
}

impl Config {
    /// The margin to subtract from a granted TTL, so that the holder stops before its entry expires.
    pub(super) fn margin(&self, granted: Duration) -> Duration {
        if mutated!(self.mutants, QueueNoMargin) {
            return Duration::ZERO;
        }
        self.liveness.margin(granted, self.drift)
    }
}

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
    /// A ZooKeeper session needs a further third of the TTL, because the leader, which expires sessions,
    /// learns of their activity late. An idle session pings after 0.15 of its timeout, and the server that it
    /// is connected to tells the leader within half a tick. If that server is cut off, the leader's countdown
    /// can start before the holder's by the sum of these delays. With a timeout of three ticks or more, the
    /// sum is less than a third of it.
    pub fn margin(self, granted: Duration, drift: Drift) -> Duration {
        // A duration that is not a valid TTL gets the largest margin.
        let drift = drift.margin(Ttl::from_duration(granted).unwrap_or(Ttl::MAX));
        match self {
            Self::Lease => drift,
            Self::Session => granted / 3 + drift,
        }
    }
}
