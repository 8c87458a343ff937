//! The deadlines that follow from a confirmed keep-alive.

use core::time::Duration;

use super::config::Config;
use crate::mutant::mutated;
use crate::values::time::Timestamp;

/// The last keep-alive that the service has confirmed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct KeepAlive {
    /// The time just before the request was sent.
    pub(super) sent_at: Timestamp,
    pub(super) granted: Duration,
}

impl KeepAlive {
    pub(super) fn validity(self, config: &Config) -> Duration {
        self.granted.saturating_sub(config.margin(self.granted))
    }

    pub(super) fn valid_until(self, config: &Config) -> Timestamp {
        self.sent_at + self.validity(config)
    }

    /// The earliest time at which the entry can expire.
    pub(super) fn earliest_expiry(self) -> Timestamp {
        self.sent_at + self.granted
    }

    /// When to repeat a failed renewal that was sent at `sent_at`. The wait for its reply counts towards the pause.
    pub(super) fn retry_at(self, config: &Config, sent_at: Timestamp) -> Timestamp {
        sent_at + (self.validity(config) / 12).max(Duration::from_millis(20))
    }

    /// Records that the service has confirmed the keep-alive of `sent_at`.
    pub(super) fn confirm(&mut self, config: &Config, now: Timestamp, sent_at: Timestamp) {
        self.sent_at = if mutated!(config.mutants, QueueValidityFromAnswer) { now } else { sent_at };
    }
}
