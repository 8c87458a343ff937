//! How many messages wait for a node, and for how long it has been silent.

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
    /// Messages under way.
    pub(super) open: usize,
    /// When it answered last, or was asked first after a time without requests.
    heard: Option<Timestamp>,
    /// The last message that ended had no answer.
    silent: bool,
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
    /// Counts a message as open.
    pub(super) fn enter(&mut self, now: Timestamp, suspicion: Duration) -> Admission {
        // A node that was never asked has not been silent.
        let silence = self.heard.map_or(Duration::ZERO, |heard| now.since(heard));
        self.open += 1;
        if self.open == 1 {
            self.heard = self.heard.max(Some(now));
        }
        let many = if self.silent { MAX_PROBES } else { MAX_UNHEARD };
        match self.open {
            1 if silence > IDLE => Admission::AfterPause,
            open if open <= many || silence < suspicion => Admission::Send,
            _ => Admission::Refuse,
        }
    }

    /// Notes whether the node has answered.
    pub(super) fn note(&mut self, answered: bool, now: Timestamp) {
        (self.silent, self.heard) = (!answered, self.heard.max(answered.then_some(now)));
    }
}
