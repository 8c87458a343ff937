//! Timeouts, and limits on the requests in flight to an unresponsive node.

use core::time::Duration;

use crate::{Timestamp, Ttl};

/// A connection that has been unused for this long may have died without notice.
pub const IDLE: Duration = Duration::from_secs(1);

/// The longest that a reply to an extension may take, whatever the TTL.
pub const MAX_SLOW_REPLY: Duration = Duration::from_secs(3);

/// How long an extension by this TTL allows each reply of a quorum to take (`R32`).
pub fn slow_reply(ttl: Ttl) -> Duration {
    Duration::from_millis(ttl.as_millis() / 10).min(MAX_SLOW_REPLY)
}

/// How long to wait for each reply about a lease of this TTL. It leaves room for a reply that is just in time.
pub fn reply_limit(ttl: Ttl) -> Duration {
    slow_reply(ttl) * 5 / 4
}

/// The most requests in flight to a node that has stopped replying. More could not help, and each costs
/// memory.
const MAX_UNANSWERED: usize = 128;

/// The lower limit that applies after a request got no reply. These few requests detect the node's recovery.
const MAX_AFTER_FAILURE: usize = 4;

/// Tracks one client's requests to one node. Requests that are sent in one pipeline count as one.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Traffic {
    in_flight: usize,
    /// The time of the latest reply, or of the first request after an idle period.
    silent_since: Option<Timestamp>,
    /// The latest completed request had no reply.
    last_failed: bool,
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
    /// Counts a request as in flight, and decides whether to send it. The number in flight is limited only
    /// after the node has been silent for `max_silence`.
    pub fn enter(&mut self, now: Timestamp, max_silence: Duration) -> Admission {
        let silence = self.silent_since.map_or(Duration::ZERO, |silent_since| now.since(silent_since));
        self.in_flight += 1;
        if self.in_flight == 1 {
            // Restart the silence at the first request in flight, because an idle node owes no reply.
            self.silent_since = self.silent_since.max(Some(now));
            if silence > IDLE {
                return Admission::AfterPause;
            }
        }
        let limit = if self.last_failed { MAX_AFTER_FAILURE } else { MAX_UNANSWERED };
        let is_unresponsive = silence >= max_silence;
        if is_unresponsive && self.in_flight > limit { Admission::Refuse } else { Admission::Send }
    }

    /// Counts a request as completed. Call it for a refused one too.
    pub const fn leave(&mut self) {
        self.in_flight -= 1;
    }

    /// Notes whether the node has answered.
    pub fn note(&mut self, answered: bool, now: Timestamp) {
        self.last_failed = !answered;
        if answered {
            self.silent_since = self.silent_since.max(Some(now));
        }
    }
}

/// The wait for one reply: a node timeout, and up to two more while the connection is being set up.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Wait {
    begun: Timestamp,
    timeout: Duration,
    extra_timeouts: u8,
}

impl Wait {
    /// Begins the first node timeout.
    pub const fn new(now: Timestamp, timeout: Duration) -> Self {
        Self { begun: now, timeout, extra_timeouts: 2 }
    }

    /// When the current timeout ends.
    pub fn until(&self) -> Timestamp {
        self.begun + self.timeout
    }

    /// Call when the timeout ends. Returns whether another follows. `advanced_since` reports whether a step
    /// of the connection setup has completed since a given time.
    pub fn prolong(&mut self, now: Timestamp, advanced_since: impl FnOnce(Timestamp) -> bool) -> bool {
        let continues = self.extra_timeouts > 0 && advanced_since(self.begun);
        if continues {
            self.begun = now;
            self.extra_timeouts -= 1;
        }
        continues
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::ORIGIN;
    const MAX_SILENCE: Duration = Duration::from_millis(250);

    #[test]
    fn a_silent_node_receives_only_a_few_messages_and_fewer_once_one_has_failed() {
        for (has_failed, limit) in [(false, MAX_UNANSWERED), (true, MAX_AFTER_FAILURE)] {
            let mut traffic = Traffic::default();
            traffic.note(!has_failed, START);
            assert!((0..limit).all(|_| traffic.enter(START, MAX_SILENCE) == Admission::Send));
            assert_eq!(traffic.enter(START + MAX_SILENCE, MAX_SILENCE), Admission::Refuse);
            assert_eq!(traffic.enter(START + MAX_SILENCE / 2, MAX_SILENCE), Admission::Send);
        }
    }

    #[test]
    fn only_the_first_request_after_an_idle_period_is_flagged() {
        let (mut traffic, later) = (Traffic::default(), START + IDLE * 2);
        assert_eq!(traffic.enter(START, MAX_SILENCE), Admission::Send);
        traffic.leave();
        assert_eq!(
            [(); 2].map(|()| traffic.enter(later, MAX_SILENCE)),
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
