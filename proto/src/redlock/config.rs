//! The settings of a session.

use core::time::Duration;

use crate::connection::patience::slow_reply;
use crate::mutant::{Mutants, mutated};
use crate::values::tally::Quorum;
use crate::values::time::Timestamp;
use crate::values::validity::{Drift, Ttl, valid_until};
use crate::wait::retry::Backoff;

/// The settings of a session. The host passes the same ones to every call.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The size of the cluster.
    pub quorum: Quorum,
    /// Fenced or classic.
    pub mode: Mode,
    /// The TTL of the keys.
    pub ttl: Ttl,
    /// The allowance for clock drift.
    pub drift: Drift,
    /// How long one attempt or one release may wait for nodes; above zero. An extension
    /// [may wait longer](Self::extension_timeout).
    pub node_timeout: Duration,
    /// Automatic extension, if wanted.
    pub extend: Option<AutoExtend>,
    /// The start of an automatic extension is rounded down to a multiple of this, so that those of several
    /// locks can be batched. Zero disables the rounding.
    pub extend_slack: Duration,
    /// Pauses between releases sent again to nodes that may still hold the key.
    pub release_backoff: Backoff,
    /// How often a release is sent to one node at most.
    pub release_rounds: u8,
    /// The mutants in force; none in a shipped build.
    pub mutants: Mutants,
}

/// The slow replies that an extension waits for: up to two to give a dead connection up, two to connect, one each
/// for the handshake and the request, and one to spare.
const SLOW_REPLIES: u32 = 7;

impl Config {
    /// How long an extension to `ttl` waits for nodes (`R32`). A new round would discard the replies to this one, so
    /// with a shorter wait, slow nodes would never extend the lease.
    pub fn extension_timeout(&self, ttl: Ttl) -> Duration {
        if mutated!(self.mutants, ExtensionTimesOut) {
            return self.node_timeout;
        }
        self.node_timeout.max(slow_reply(ttl) * SLOW_REPLIES)
    }

    /// The end of validity of keys that were requested at `start` with this TTL.
    pub(crate) fn valid_until(&self, start: Timestamp, ttl: Ttl) -> Timestamp {
        let drift = if mutated!(self.mutants, NoDrift) { Drift::NONE } else { self.drift };
        valid_until(start, ttl, drift)
    }

    /// Whether a release must check for a rejoin. Keys are copied only in fenced mode, with several nodes.
    pub(crate) fn compares_epochs(&self) -> bool {
        self.mode == Mode::Fenced && self.quorum.nodes() > 1 && !mutated!(self.mutants, ReleaseIgnoresEpoch)
    }

    /// The time within which every healthy node replies to an acquisition.
    pub(crate) fn reply_window(&self) -> Duration {
        self.node_timeout.min(Duration::from_secs(1))
    }

    /// When the next automatic extension is due, if the previous round began at `before`.
    pub(crate) fn next_extension(&self, before: Timestamp) -> Option<Timestamp> {
        let interval = self.extend?.interval;
        let due_micros = (before + interval).as_micros();
        let slack_micros = u64::try_from(self.extend_slack.min(interval).as_micros()).unwrap_or(u64::MAX);
        let round_down_micros = due_micros.checked_rem(slack_micros).unwrap_or(0);
        Some(Timestamp::from_micros(due_micros - round_down_micros))
    }
}

/// The variant of the lock protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Mode {
    /// Redlock with fencing tokens.
    #[default]
    Fenced,
    /// Redlock as the Redis documentation specifies it, without tokens or protection against nodes that lost
    /// their data.
    Classic,
}

/// The settings of automatic extension.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct AutoExtend {
    /// Time from the beginning of one extension to that of the next.
    pub interval: Duration,
    /// The maximum total hold. Without a bound, a stuck holder starves all other clients (Redis page).
    pub max_hold: Duration,
}
