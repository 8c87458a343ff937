//! When a client starts a rejoin in the background, and how long a failed round waits for it.

use core::time::Duration;

use super::plan::JoinOutcome;
use super::{Availability, POLL};
use crate::wait::retry::Backoff;
use crate::{NodeSet, Timestamp};

/// The pauses between failed rejoins.
const RETRY_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) };

/// How many node timeouts an attempt waits for a rejoin that needs no quarantine.
const REJOIN_WAIT_TIMEOUTS: u32 = 8;

/// A recovery with no waiting left.
const RECOVERABLE_NOW: Availability = Availability::Recovering(Duration::ZERO);

/// For this long after a voter has refused a new epoch, no other epoch is created just for that voter.
const RAISE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// What a caller needs of the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Goal {
    /// A quorum that votes in one epoch, and is not in quarantine.
    Grant,
    /// A quorum that votes in one epoch.
    Extend,
}

/// The state of the nodes, as a rejoin reports it while it runs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Seen {
    /// Whether the nodes can grant locks.
    pub availability: Availability,
    /// A quorum votes in one epoch.
    pub united: bool,
    /// The rejoin has nothing to do but wait.
    pub idle: bool,
}

/// The background rejoins of one client. At most one runs at a time.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Schedule {
    running: bool,
    /// The rejoin has nothing to do but wait.
    idle: bool,
    /// The latest state of the nodes, and when it was seen.
    last_availability: Option<(Availability, Timestamp)>,
    /// When a quorum was last seen in one epoch.
    last_quorum_at: Option<Timestamp>,
    /// Voters that refused to enter a new epoch, and until when they are left in their old one.
    stragglers: Option<(NodeSet, Timestamp)>,
    /// Consecutive rejoins without success.
    failures: u32,
    not_before: Option<Timestamp>,
    /// The last rejoin was interrupted: a node did not reply, or another rejoin took it over.
    stopped: bool,
    /// The latest outcome other than an interruption.
    outcome: Option<JoinOutcome>,
}

impl Schedule {
    /// Whether a rejoin is running.
    pub const fn is_running(&self) -> bool {
        self.running
    }

    /// Whether a rejoin has work that it can do now.
    pub const fn is_working(&self) -> bool {
        self.running && !self.idle
    }

    /// Whether the latest rejoin failed.
    pub const fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// The nodes that the latest rejoin found in another cluster.
    pub const fn foreign(&self) -> NodeSet {
        match self.outcome {
            Some(JoinOutcome::OtherCluster { at }) => at,
            _ => NodeSet::EMPTY,
        }
    }

    /// Why the nodes grant no locks, if that is known.
    pub fn obstacle(&self, now: Timestamp) -> Option<Availability> {
        match self.last_availability? {
            (Availability::Recovering(wait), at) => Some(Availability::Recovering((at + wait).since(now))),
            (Availability::Ready, _) => None,
            (blocked, _) => Some(blocked),
        }
    }

    /// Returns whether the host must start a rejoin: not while one is running, or during the pause after one.
    pub fn start(&mut self, now: Timestamp) -> bool {
        let is_due = !self.running && self.not_before.is_none_or(|at| at <= now);
        if is_due {
            self.running = true;
            self.idle = false;
        }
        is_due
    }

    /// The rejoin has ended, or was abandoned.
    pub const fn stop(&mut self) {
        self.running = false;
    }

    /// The voters that a rejoin which begins at `began` may leave in their old epoch.
    pub fn stragglers(&self, began: Timestamp) -> NodeSet {
        match self.stragglers {
            Some((nodes, until)) if began < until => nodes,
            _ => NodeSet::EMPTY,
        }
    }

    /// Notes what the running rejoin has seen.
    pub fn observe(&mut self, Seen { availability, united, idle }: Seen, now: Timestamp) {
        self.last_availability = Some((availability, now));
        self.last_quorum_at = united.then_some(now);
        self.idle = idle;
    }

    /// Notes the outcome of the rejoin that began at `began`. Returns whether it differs from the one before.
    ///
    /// `stragglers` are the voters that refused the new epoch, and `replaced` says that a server was
    /// replaced. `jitter` draws a random number in 0..1.
    pub fn conclude(
        &mut self,
        outcome: JoinOutcome,
        (stragglers, replaced): (NodeSet, bool),
        began: Timestamp,
        now: Timestamp,
        jitter: impl FnOnce() -> f64,
    ) -> bool {
        // Stragglers that this rejoin only skipped keep their deadline, or they would never be raised again.
        if stragglers != self.stragglers(began) {
            self.stragglers = Some((stragglers, now + RAISE_RETRY_DELAY));
        }
        if outcome.is_settled() {
            self.observe(Seen { availability: Availability::Ready, united: true, idle: false }, now);
            // Without a pause, every reply from a node that stays outside the epoch would start a rejoin.
            let leaves_a_node_out = replaced || !stragglers.is_empty();
            self.not_before = leaves_a_node_out.then(|| now + POLL);
            self.failures = 0;
        } else {
            self.not_before = Some(now + RETRY_BACKOFF.delay(self.failures, jitter()));
            self.failures = self.failures.saturating_add(1);
            self.last_availability = Some((Availability::Blocked(outcome), now));
        }
        // An interrupted rejoin reveals nothing new about the nodes.
        self.stopped = matches!(outcome, JoinOutcome::Stopped { .. });
        if self.stopped {
            return false;
        }
        let previous = self.outcome.replace(outcome);
        previous != Some(outcome)
    }

    /// Whether the nodes have met the goal since a round began at `began`.
    pub fn meets(&self, goal: Goal, began: Timestamp) -> bool {
        match goal {
            Goal::Grant => {
                self.last_availability.is_some_and(|(seen, at)| seen == Availability::Ready && at > began)
            }
            Goal::Extend => self.last_quorum_at.is_some_and(|at| at > began),
        }
    }

    /// How long a caller waits for a rejoin, in node timeouts from its first round. It waits for several if a
    /// rejoin can run now, if it is extending, or if the goal was met since its latest round `began`.
    /// Otherwise it waits for one, so that no acquisition waits out a quarantine.
    pub fn patience(&self, goal: Goal, began: Timestamp) -> u32 {
        let can_run_now = self.last_availability.is_none_or(|(seen, _)| seen == RECOVERABLE_NOW);
        if can_run_now || goal == Goal::Extend || self.meets(goal, began) { REJOIN_WAIT_TIMEOUTS } else { 1 }
    }

    /// When a waiting caller should start another rejoin, if the last one was interrupted. An
    /// extension cannot be postponed, so it also starts a rejoin if none has observed the nodes
    /// since its round `began`.
    pub fn again(&self, goal: Goal, began: Timestamp) -> Option<Timestamp> {
        let outdated = goal == Goal::Extend && self.last_availability.is_some_and(|(_, at)| at <= began);
        if self.stopped || outdated { self.not_before } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    const NONE: (NodeSet, bool) = (NodeSet::EMPTY, false);

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_micros(millis * 1_000)
    }

    #[test]
    fn a_failed_rejoin_is_followed_by_a_growing_pause() {
        let mut schedule = Schedule::default();
        assert!(schedule.start(at(0)) && !schedule.start(at(0)));
        assert!(schedule.conclude(JoinOutcome::Exhausted, NONE, at(0), at(0), || 1.0));
        schedule.stop();
        assert!(!schedule.start(at(99)) && schedule.start(at(100)));
        assert!(!schedule.conclude(JoinOutcome::Exhausted, NONE, at(100), at(100), || 1.0));
        schedule.stop();
        assert!(!schedule.start(at(299)) && schedule.has_failed());
        assert_eq!(schedule.again(Goal::Grant, at(150)), None);
        assert_eq!(schedule.again(Goal::Extend, at(150)), Some(at(300)));
    }

    #[test]
    fn a_quarantine_ends_the_wait_of_a_grant_and_meets_the_goal_of_an_extension() {
        let (mut schedule, second) = (Schedule::default(), Duration::from_secs(1));
        assert_eq!(schedule.patience(Goal::Grant, at(0)), REJOIN_WAIT_TIMEOUTS);
        schedule.observe(
            Seen { availability: Availability::Recovering(second), united: true, idle: true },
            at(5),
        );
        assert_eq!((schedule.meets(Goal::Grant, at(0)), schedule.patience(Goal::Grant, at(0))), (false, 1));
        assert!(schedule.meets(Goal::Extend, at(0)) && !schedule.meets(Goal::Extend, at(5)));
        assert_eq!(schedule.obstacle(at(505)), Some(Availability::Recovering(second / 2)));
    }

    #[test]
    fn a_voter_that_refused_a_raise_is_skipped_for_a_fixed_time() {
        let (mut schedule, one) = (Schedule::default(), NodeSet::only(NodeId::new(1)));
        for now in [at(0), at(4_000)] {
            schedule.conclude(JoinOutcome::NotNeeded, (one, false), now, now, || 1.0);
        }
        assert_eq!([at(4_999), at(5_000)].map(|began| schedule.stragglers(began)), [one, NodeSet::EMPTY]);
    }
}
