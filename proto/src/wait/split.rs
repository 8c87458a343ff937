//! Telling a held lock from a split vote, for callers that do not wait (`R16`).
//!
//! When several clients try at once, each can win a minority and all fail. So after a contended
//! attempt the host reads the key at every node and asks [`TryOnce::judge`] what to do. A client
//! gives up only for a rival that it saw after its own keys were gone, so two clients never give up
//! for each other.

use core::time::Duration;

use crate::{NodeSet, Quorum};

/// The lock key at one node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Sighting {
    /// The node did not respond, or has neither a key nor a vote. It may be part of a holder's quorum.
    Unknown,
    /// There is no key.
    Free,
    /// The key belongs to one of this caller's failed attempts, and is being released.
    Own,
    /// The key has this value.
    Other(Vec<u8>),
}

/// What to do next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Next {
    /// Report that the lock is held.
    Held,
    /// Report that there is no quorum: abandoned keys block the lock, and none of their owners holds it.
    Blocked,
    /// Pause, then make another attempt.
    Attempt(Duration),
    /// Pause, then read the keys again.
    Read(Duration),
}

/// The responses to an attempt that reached no quorum.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Votes {
    /// Nodes that granted the lock.
    pub granted: usize,
    /// Nodes where a rival has the key.
    pub taken: usize,
    /// Nodes that did not respond in time.
    pub silent: NodeSet,
    /// Silent nodes whose connection setup made progress during the call.
    pub warming: NodeSet,
}

/// What to do after an attempt that reached no quorum.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Shortfall {
    /// Report the failure.
    Final,
    /// Wait for the requests in flight, then make another attempt.
    Slow {
        /// Nodes not to wait for.
        skipped: NodeSet,
    },
    /// Read the keys, as after a contended attempt.
    Split {
        /// Nodes not to read.
        skipped: NodeSet,
    },
}

impl Votes {
    /// Attempts that may time out while connections are set up and scripts are loaded.
    const WARM_UP_ATTEMPTS: u32 = 4;

    /// Decides what follows the call's attempt number `attempt`, counted from 1.
    pub fn judge(self, quorum: Quorum, attempt: u32) -> Shortfall {
        let warming = if attempt <= Self::WARM_UP_ATTEMPTS { self.warming } else { NodeSet::EMPTY };
        // These nodes may grant another attempt, once a rival has released its keys or a connection is ready.
        let may_grant = self.taken + warming.len();
        let skipped = self.silent.without(warming);
        if may_grant == 0 || !quorum.is_reached_by(self.granted + may_grant) {
            Shortfall::Final
        } else if self.taken == 0 {
            Shortfall::Slow { skipped }
        } else {
            Shortfall::Split { skipped }
        }
    }
}

/// A client's connections at the start of a call.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Connections {
    /// The connections are already open, so the first attempt does not wait for them.
    pub are_open: bool,
    /// Some connection has been unused for [`IDLE`](crate::connection::patience::IDLE).
    pub has_idle: bool,
}

impl Connections {
    /// Whether to repeat an attempt that reached no quorum, because it probably used dead connections.
    /// `broken` counts the connections that failed during the attempt. `is_connecting` tells whether a slow
    /// step, such as a name lookup, is delaying a new connection.
    pub const fn were_dead(self, attempt: u32, broken: usize, is_connecting: bool) -> bool {
        let broke_after_idling = self.has_idle && broken > 0;
        let is_reconnecting = self.are_open && is_connecting;
        attempt == 1 && (broke_after_idling || is_reconnecting)
    }
}

/// The state of one try-once call.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TryOnce {
    reads: u32,
    last: Vec<Sighting>,
    /// Consecutive reads that were equal and showed no key of this caller.
    unchanged: u32,
}

impl TryOnce {
    const MAX_READS: u32 = 24;
    const STABLE_READS: u32 = 3;
    const MIN_PAUSE_RANGE: Duration = Duration::from_millis(4);

    /// Whether one rival has a quorum, so that the remaining nodes need not be waited for.
    pub fn is_held(quorum: Quorum, seen: &[Sighting]) -> bool {
        quorum.is_reached_by(max_keys_of_one_owner(seen))
    }

    /// Decides what follows one read, which took `round_trip`. `jitter` is a random number in 0..1.
    pub fn judge(&mut self, quorum: Quorum, seen: Vec<Sighting>, round_trip: Duration, jitter: f64) -> Next {
        let count = |kind| seen.iter().filter(|sighting| **sighting == kind).count();
        let own = count(Sighting::Own);
        let free = count(Sighting::Free);
        let unknown = count(Sighting::Unknown);
        let max_keys = max_keys_of_one_owner(&seen);
        self.unchanged = if own == 0 && seen == self.last { self.unchanged + 1 } else { 1 };
        self.last = seen;
        self.reads += 1;

        // A failed attempt releases its keys, so keys that stay belong to a holder or were abandoned.
        let is_stable = self.unchanged >= Self::STABLE_READS;
        let rival_may_have_quorum = max_keys > 0 && quorum.is_reached_by(max_keys + unknown);
        if quorum.is_reached_by(max_keys) || (is_stable && rival_may_have_quorum) {
            return Next::Held;
        }
        if is_stable && quorum.is_blocked_by(unknown) {
            return Next::Blocked;
        }
        let is_quorum_free = quorum.is_reached_by(free);
        if self.reads >= Self::MAX_READS {
            // If the keys keep changing, report the lock as held: it is passing quickly between holders.
            return if is_stable && !is_quorum_free { Next::Blocked } else { Next::Held };
        }

        let growth = self.reads.min(6);
        // Attempt after a random pause, so that the rivals do not split the vote again (R13).
        let pause_range = (round_trip * 2).max(Self::MIN_PAUSE_RANGE) * growth;
        let random_pause = pause_range.mul_f64(jitter);
        if is_quorum_free { Next::Attempt(random_pause) } else { Next::Read(Self::MIN_PAUSE_RANGE * growth) }
    }
}

/// The largest number of keys that one rival has.
fn max_keys_of_one_owner(seen: &[Sighting]) -> usize {
    let rivals = seen.iter().filter(|sighting| matches!(sighting, Sighting::Other(_)));
    let keys_of = |rival| seen.iter().filter(|sighting| *sighting == rival).count();
    rivals.map(keys_of).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first decision other than to read again. `-` is free, `?` unknown, `!` our own key.
    fn decide(reads: &[&str]) -> (Next, usize) {
        let mut call = TryOnce::default();
        let sighting = |byte| match byte {
            b'-' => Sighting::Free,
            b'?' => Sighting::Unknown,
            b'!' => Sighting::Own,
            rival => Sighting::Other(vec![rival]),
        };
        (1..)
            .map(|n| {
                let read = reads[reads.len().min(n) - 1];
                (
                    call.judge(
                        Quorum::of(read.len()),
                        read.bytes().map(sighting).collect(),
                        Duration::ZERO,
                        0.0,
                    ),
                    n,
                )
            })
            .find(|(next, _)| !matches!(next, Next::Read(_)))
            .unwrap()
    }

    #[test]
    fn held_is_reported_only_if_one_rival_may_have_a_quorum() {
        assert_eq!(decide(&["aa-"]), (Next::Held, 1));
        assert_eq!(decide(&["a-?"]), (Next::Held, 3));
        assert_eq!(decide(&["ab-"]), (Next::Blocked, 24));
        assert_eq!(decide(&["-??"]), (Next::Blocked, 3));
    }

    #[test]
    fn silent_nodes_are_waited_for_only_during_connection_setup() {
        let nodes = |ids: &[usize]| ids.iter().map(|id| crate::NodeId::new(*id)).collect::<NodeSet>();
        let (quorum, skipped) = (Quorum::of(3), nodes(&[2]));
        let slow = Votes { granted: 1, taken: 0, silent: nodes(&[1, 2]), warming: nodes(&[1]) };
        assert_eq!(slow.judge(quorum, 4), Shortfall::Slow { skipped });
        assert_eq!(slow.judge(quorum, 5), Shortfall::Final);
        assert_eq!(Votes { granted: 0, ..slow }.judge(quorum, 1), Shortfall::Final);
        let split = Votes { granted: 1, taken: 1, silent: skipped, warming: NodeSet::EMPTY };
        assert_eq!(split.judge(quorum, 9), Shortfall::Split { skipped });
    }

    #[test]
    fn a_split_vote_is_retried_once_a_quorum_is_free() {
        assert_eq!(decide(&["!ab", "-ab", "--b"]), (Next::Attempt(Duration::ZERO), 3));
        assert_eq!(decide(&["!a?", "!a?", "!a?", "!a?", "--?"]), (Next::Attempt(Duration::ZERO), 5));
    }

    #[test]
    fn dead_connections_cause_a_retry_only_of_a_first_attempt_that_reused_them() {
        let new = Connections { are_open: false, has_idle: false };
        let (busy, idle) =
            (Connections { are_open: true, ..new }, Connections { are_open: true, has_idle: true });
        assert_eq!([new, busy, idle].map(|before| before.were_dead(1, 1, false)), [false, false, true]);
        assert_eq!([new, busy, idle].map(|before| before.were_dead(1, 0, true)), [false, true, true]);
        assert!(!idle.were_dead(1, 0, false) && !idle.were_dead(2, 1, true));
    }
}
