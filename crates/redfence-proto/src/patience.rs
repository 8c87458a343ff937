//! Timeouts, and limits on the requests in flight to an unresponsive node.

use core::time::Duration;

use crate::Timestamp;

/// A connection that has been unused for this long may have died without notice.
pub const IDLE: Duration = Duration::from_secs(1);

/// The most requests in flight to a node that has stopped replying. More could not help, and each costs
/// memory.
const MAX_UNHEARD: usize = 128;

/// The most requests in flight once one has ended without a reply. They detect the node's return.
const MAX_PROBES: usize = 4;

/// Tracks one client's requests to one node.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Traffic {
    open: usize,
    /// The time of the latest reply, or of the first request after an idle period.
    heard: Option<Timestamp>,
    /// The latest completed request had no reply.
    silent: bool,
}

/// Whether to send a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Admission {
    /// Send the request.
    Send,
    /// Send the request, but the connection may have died while it was idle.
    AfterPause,
    /// Do not send it: too many requests already await this node.
    Refuse,
}

impl Traffic {
    /// Counts a request as in flight. Once a node has been silent for `max_silence`, their number is limited.
    pub fn enter(&mut self, now: Timestamp, suspicion: Duration) -> Admission {
        // Silence counts only from the first request.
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

    /// Counts a request as completed. Call it for a refused one too.
    pub const fn leave(&mut self) {
        self.open -= 1;
    }

    /// Notes whether the node has answered.
    pub fn note(&mut self, answered: bool, now: Timestamp) {
        (self.silent, self.heard) = (!answered, self.heard.max(answered.then_some(now)));
    }
}

/// The wait for one reply: a node timeout, and up to two more while the connection is being set up.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Wait {
    begun: Timestamp,
    timeout: Duration,
    spare: u8,
}

impl Wait {
    /// Begins the first node timeout.
    pub const fn new(now: Timestamp, timeout: Duration) -> Self {
        Self { begun: now, timeout, spare: 2 }
    }

    /// When the current timeout ends.
    pub fn until(&self) -> Timestamp {
        self.begun + self.timeout
    }

    /// Call when the timeout ends. Returns whether another follows. `advanced_since` reports whether a step
    /// of the connection setup has completed since a given time.
    pub fn prolong(&mut self, now: Timestamp, advanced_since: impl FnOnce(Timestamp) -> bool) -> bool {
        let goes_on = self.spare > 0 && advanced_since(self.begun);
        if goes_on {
            (self.begun, self.spare) = (now, self.spare - 1);
        }
        goes_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::ORIGIN;
    const SUSPICION: Duration = Duration::from_millis(250);

    #[test]
    fn a_silent_node_receives_only_a_few_messages_and_fewer_once_one_has_failed() {
        for (has_failed, most) in [(false, MAX_UNHEARD), (true, MAX_PROBES)] {
            let mut traffic = Traffic::default();
            traffic.note(!has_failed, START);
            assert!((0..most).all(|_| traffic.enter(START, SUSPICION) == Admission::Send));
            assert_eq!(traffic.enter(START + SUSPICION, SUSPICION), Admission::Refuse);
            assert_eq!(traffic.enter(START + SUSPICION / 2, SUSPICION), Admission::Send);
        }
    }

    #[test]
    fn only_the_first_message_after_a_pause_doubts_its_connection() {
        let (mut traffic, later) = (Traffic::default(), START + IDLE * 2);
        assert_eq!(traffic.enter(START, SUSPICION), Admission::Send);
        traffic.leave();
        assert_eq!(
            [(); 2].map(|()| traffic.enter(later, SUSPICION)),
            [Admission::AfterPause, Admission::Send]
        );
    }

    #[test]
    fn a_wait_is_prolonged_twice_and_only_while_the_setup_advances() {
        let mut wait = Wait::new(START, IDLE);
        assert!(!wait.prolong(wait.until(), |_| false));
        assert_eq!([(); 3].map(|()| wait.prolong(wait.until(), |_| true)), [true, true, false]);
        assert_eq!(wait.until(), START + IDLE * 3);
    }
}
