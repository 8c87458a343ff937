//! How many messages wait for a node, and for how long it has been silent.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::proto::Timestamp;

/// A connection that nobody has used for so long may have died without a word.
const IDLE: Duration = Duration::from_secs(1);

/// Messages that wait for a node which has just fallen silent. More are not sent: they could not help,
/// and each costs memory.
const MAX_UNHEARD: usize = 128;

/// The same for a node that has left messages without an answer: they find out when it is back.
const MAX_PROBES: usize = 4;

#[derive(Default)]
pub(super) struct Traffic {
    open: AtomicUsize,
    /// When it answered last, or was asked first after a time without requests; in microseconds.
    heard: AtomicU64,
    /// The last message that ended had no answer.
    silent: AtomicBool,
}

/// Whether to send a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    Send,
    /// The connection may have died while nobody used it.
    AfterPause,
    /// Enough others wait for this node.
    Refuse,
}

impl Traffic {
    /// Counts a message, until [`leave`](Self::leave).
    pub(super) fn enter(&self, now: Timestamp, suspicion: Duration) -> Admission {
        let open = self.open.fetch_add(1, Ordering::Relaxed);
        // A node that was never asked has not been silent.
        let silence = match self.heard.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            heard => now.since(Timestamp::from_micros(heard)),
        };
        if open == 0 {
            self.heard.fetch_max(now.as_micros(), Ordering::Relaxed);
        }
        let many = if self.silent.load(Ordering::Relaxed) { MAX_PROBES } else { MAX_UNHEARD };
        match open {
            0 if silence > IDLE => Admission::AfterPause,
            _ if open < many || silence < suspicion => Admission::Send,
            _ => Admission::Refuse,
        }
    }

    pub(super) fn leave(&self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }

    /// Notes whether the node has answered.
    pub(super) fn note(&self, answered: bool, now: Timestamp) {
        self.silent.store(!answered, Ordering::Relaxed);
        if answered {
            self.heard.fetch_max(now.as_micros(), Ordering::Relaxed);
        }
    }
}
