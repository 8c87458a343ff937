//! What a client remembers of a node, even if the node loses its data.

use core::time::Duration;

use crate::Timestamp;
use crate::mutant::{Mutants, mutated};

/// A rejoin is assumed to finish its first read of the index within this time of starting the new epoch.
const INDEX_READ_WINDOW: Duration = Duration::from_secs(2);

/// The longest TTL that a node has reported or granted. It sizes the quarantine of a bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct LongestTtl(u64);

impl LongestTtl {
    /// The node has granted or extended a lease for this many milliseconds.
    pub fn granted(&mut self, ttl: u64) {
        self.0 = self.0.max(ttl);
    }

    /// The node record names this TTL. The record of an old dump can name a shorter one than before.
    pub fn reported(&mut self, ttl: u64, mutants: Mutants) {
        self.0 = if mutated!(mutants, TtlForgotten) { ttl } else { self.0.max(ttl) };
    }

    /// The value for [`Settings::remembered`](super::Settings::remembered).
    pub const fn as_millis(self) -> u64 {
        self.0
    }
}

/// A node's epoch at the latest handshake, and since when the client has known it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct KnownEpoch {
    epoch: Option<u64>,
    since: Timestamp,
}

impl KnownEpoch {
    /// Notes the result of a handshake.
    pub fn note(&mut self, epoch: Option<u64>, now: Timestamp) {
        if epoch != self.epoch {
            *self = Self { epoch, since: now };
        }
    }

    /// The epoch, unless the node had no vote.
    pub const fn get(self) -> Option<u64> {
        self.epoch
    }

    /// Whether the rejoin that created the epoch may still copy a lease whose attempt began at `start`.
    pub fn is_new(self, start: Timestamp) -> bool {
        start < self.since + INDEX_READ_WINDOW
    }
}
