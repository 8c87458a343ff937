//! Nodes that do not vote are brought back by whoever notices them (`R10`).
//!
//! The machine of `proto` decides; here it is carried out in the background, once at a time for each
//! lock, and its outcome is kept for those who want to know why nobody can win.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::rejoin::{JoinStep, Progress, Runs};
use crate::backend::redlock::nodes::{Cluster, Wish};
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::join::JoinOutcome;
use crate::proto::rejoin::{Availability, POLL};
use crate::proto::retry::Backoff;
use crate::proto::{NodeId, NodeSet, Timestamp};
use crate::sync::Mutex;

/// Pauses between runs that came to nothing.
const AGAIN: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) };

/// Node timeouts for which an attempt waits for a recovery that only needs round trips.
const PATIENCE: u32 = 8;

/// A recovery with no waiting left.
const DUE: Availability = Availability::Recovering(Duration::ZERO);

/// How long a voter that refused its raise is no reason for another.
const EXCUSED: Duration = Duration::from_secs(5);

/// What a caller needs of the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Goal {
    /// A quorum that votes in one epoch, and is not in quarantine.
    Grant,
    /// A quorum that votes in one epoch.
    Extend,
}

/// All joins of one lock.
#[derive(Debug)]
pub(crate) struct Joins {
    pub(crate) cluster: Arc<Cluster>,
    state: Mutex<State>,
    /// Tells when a run has ended, or has found a quorum that votes. It wakes in the order of waiting; a
    /// `watch` draws the order, and no simulation could be repeated.
    news: Notify,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    running: bool,
    /// The run has nothing to do but wait.
    idle: bool,
    /// The latest state of the nodes, and when it was seen.
    seen: Option<(Availability, Timestamp)>,
    /// When a quorum was last seen in one epoch.
    united: Option<Timestamp>,
    /// Voters that refused a raise, and until when they are left apart.
    stragglers: Option<(NodeSet, Timestamp)>,
    /// Runs without success, one after the other.
    failures: u32,
    not_before: Option<Timestamp>,
    /// The last run stopped: a node did not answer, or went along with another run.
    stopped: bool,
    /// The outcome that the log has told last.
    told: Option<JoinOutcome>,
    /// Nodes that refused their step, and why.
    refused: BTreeMap<NodeId, NodeError>,
}

/// A run in the background. It also ends with its runtime.
struct Running(Arc<Joins>);

impl Drop for Running {
    fn drop(&mut self) {
        // Together, or somebody would wait for the end of a run that has just ended.
        let mut state = self.0.state.lock();
        state.running = false;
        self.0.news.notify_waiters();
    }
}

impl State {
    /// When to try again, if the last run met another one. An extension cannot be made later, so it also
    /// waits for a run if the last one is older than its own round.
    fn again(&self, goal: Goal, began: Timestamp) -> Option<Timestamp> {
        let outdated = goal == Goal::Extend && self.seen.is_some_and(|(_, at)| at <= began);
        self.not_before.filter(|_| self.stopped || outdated)
    }
}

impl Joins {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        let (state, news, stop) = Default::default();
        Arc::new(Self { cluster, state, news, stop })
    }

    /// Nobody needs these nodes any more: a run that stops half-way does no harm.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    pub(crate) fn may_run(&self) -> bool {
        self.cluster.settings.auto_join && self.cluster.layout.is_fenced && !self.stop.is_cancelled()
    }

    /// Some nodes must join: sees to it in the background, unless it is being done, or has just come
    /// to nothing. Returns whether it is being done.
    pub(crate) fn call(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        if state.running {
            return true;
        }
        let now = self.cluster.clock.now();
        let early = state.not_before.is_some_and(|at| now < at);
        if early || !self.may_run() {
            return false;
        }
        (state.running, state.idle) = (true, false);
        drop(state);
        let running = Running(Arc::clone(self));
        tokio::spawn(async move {
            let stop = running.0.stop.clone();
            let _ = stop.run_until_cancelled(running.0.join()).await;
        });
        true
    }

    /// The same for a round that began at `began` and could not win: returns whether the nodes meet its goal
    /// now. It waits one node timeout from `first`, and longer only for a rejoin that is making requests.
    /// Nobody waits here for a quarantine.
    pub(crate) async fn settled(
        self: &Arc<Self>,
        goal: Goal,
        first: Timestamp,
        began: Timestamp,
        deadline: Option<Timestamp>,
    ) -> bool {
        let (clock, node_timeout) = (&*self.cluster.clock, self.cluster.settings.node_timeout);
        if goal == Goal::Extend && !self.may_run() {
            // Another client's raise may have met the round.
            return first == began;
        }
        loop {
            let news = self.news.notified();
            let State { seen, united, .. } = *self.state.lock();
            let ready = match goal {
                Goal::Grant => seen.is_some_and(|(seen, at)| seen == Availability::Ready && at > began),
                Goal::Extend => united.is_some_and(|at| at > began),
            };
            let busy = ready || goal == Goal::Extend || seen.is_none_or(|(seen, _)| seen == DUE);
            let until = first + node_timeout * if busy { PATIENCE } else { 1 };
            let mut limit = deadline.map_or(until, |deadline| deadline.min(until)).since(clock.now());
            if limit.is_zero() || ready {
                return !limit.is_zero();
            }
            if !self.call() {
                // Clients that start the same nodes at once stand in each other's way: the next look
                // shows who was first.
                let Some(at) = self.state.lock().again(goal, began).filter(|_| self.may_run()) else {
                    return false;
                };
                limit = limit.min(at.since(clock.now()));
            }
            tokio::select! {
                biased;
                () = news => {}
                () = clock.sleep(limit) => {}
            }
        }
    }

    /// Restores a quorum where that needs no operator. Returns whether it did.
    pub(crate) async fn recover_if_due(self: &Arc<Self>, seen: Option<Availability>) -> bool {
        let now = self.cluster.clock.now();
        let is_due = matches!(seen, Some(Availability::Recovering(_))) && self.may_run();
        is_due && self.settled(Goal::Extend, now, now, None).await
    }

    /// Starts a recovery whenever one is needed. It ends only if this client may not join nodes.
    pub(crate) fn monitor(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.may_run() {
                let running = self.state.lock().running;
                if !running && self.cluster.survey().await.needs_rejoin() {
                    self.call();
                }
                self.cluster.clock.sleep(POLL).await;
            }
        })
    }

    /// Returns when no run has work that it could do now.
    pub(crate) async fn drain(&self) {
        loop {
            let news = self.news.notified();
            if matches!(*self.state.lock(), State { running: false, .. } | State { idle: true, .. }) {
                return;
            }
            news.await;
        }
    }

    async fn join(&self) {
        let progress = |progress| {
            if let Progress::Seen { availability, united, idle } = progress {
                let (mut state, now) = (self.state.lock(), self.cluster.clock.now());
                (state.seen, state.idle) = (Some((availability, now)), idle);
                state.united = united.then_some(now);
                self.news.notify_waiters();
            }
        };
        let began = self.cluster.clock.now();
        let excused = self.state.lock().stragglers.filter(|(_, until)| began < *until);
        let known = excused.map_or(NodeSet::EMPTY, |(nodes, _)| nodes);
        let (outcome, Runs { refused, stragglers, .. }) =
            Runs::all(&self.cluster, self.cluster.wish(), known, progress).await;
        let (mut state, now) = (self.state.lock(), self.cluster.clock.now());
        for (node, error) in refused
            .iter()
            .filter(|(node, error)| **error == NodeError::Replaced && !state.refused.contains_key(node))
        {
            tracing::error!(node = %self.cluster.nodes[node.index()].address, %error, "this node cannot be used");
        }
        if outcome.is_settled() {
            let (seen, united) = (Some((Availability::Ready, now)), Some(now));
            // Nodes that stay apart would call for a run with every reply.
            let apart = !stragglers.is_empty() || refused.values().any(|error| *error == NodeError::Replaced);
            let not_before = apart.then(|| now + POLL);
            *state = State { running: true, seen, united, not_before, ..State::default() };
        } else {
            let chance = self.cluster.entropy.chance();
            state.not_before = Some(now + AGAIN.delay(state.failures, chance));
            state.failures = state.failures.saturating_add(1);
            state.seen = Some((Availability::Blocked(outcome), now));
        }
        state.refused = refused;
        state.stragglers = if stragglers == known { excused } else { Some((stragglers, now + EXCUSED)) };
        // A run that gave way says nothing new of the nodes.
        let before = state.told;
        state.stopped = matches!(outcome, JoinOutcome::Stopped { .. });
        if !state.stopped {
            state.told = Some(outcome);
        }
        tell(outcome, before, &self.cluster);
    }

    /// Runs a join by hand, and says what it does.
    pub(crate) async fn by_hand(
        &self,
        wish: Option<Wish>,
        mut step: impl FnMut(JoinStep),
    ) -> (JoinOutcome, Report) {
        let progress = |progress| {
            if let Progress::Step(taken) = progress {
                step(taken);
            }
        };
        let wish = wish.unwrap_or_else(|| self.cluster.wish());
        let (outcome, ran) = Runs::all(&self.cluster, wish, NodeSet::EMPTY, progress).await;
        let mut report = self.cluster.silence();
        for (node, error) in ran.refused {
            report.set(node, NodeAnswer::Failed(error));
        }
        (outcome, report)
    }

    /// An empty node that could not join says why: a replica, a right that is missing, another
    /// cluster.
    pub(crate) fn explain(&self, mut report: Report) -> Report {
        let state = self.state.lock();
        let lasting = state.refused.iter().filter(|(_, error)| state.failures > 0 || error.is_permanent());
        let refused = lasting.map(|(node, error)| (*node, error.clone()));
        let foreign = match state.told {
            Some(JoinOutcome::OtherCluster { at }) => at,
            _ => NodeSet::EMPTY,
        };
        for (node, error) in refused.chain(foreign.iter().map(|node| (node, NodeError::OtherCluster))) {
            let answer = report.answer(node);
            if matches!(answer, Some(NodeAnswer::Empty | NodeAnswer::Granted { .. })) {
                report.set(node, NodeAnswer::Failed(error));
            }
        }
        let availability = state.seen.and_then(|(seen, at)| match seen {
            Availability::Recovering(wait) => {
                Some(Availability::Recovering((at + wait).since(self.cluster.clock.now())))
            }
            Availability::Ready => None,
            blocked => Some(blocked),
        });
        let concerned = report.count(|answer| *answer == NodeAnswer::Empty) > 0;
        report.with_availability(availability.filter(|_| concerned))
    }
}

/// One line for each thing that happens, however often it is tried.
fn tell(outcome: JoinOutcome, before: Option<JoinOutcome>, cluster: &Cluster) {
    // The outcome has only the indexes of nodes; the advice has their addresses.
    let advice = || cluster.silence().with_availability(Some(Availability::Blocked(outcome))).advice();
    match outcome {
        JoinOutcome::Joined { .. } | JoinOutcome::Started { .. } => {}
        JoinOutcome::NotNeeded | JoinOutcome::Stopped { .. } => tracing::debug!(%outcome, "no node joined"),
        _ if before == Some(outcome) => {}
        _ if outcome.is_permanent() => tracing::error!(advice = advice(), "nodes cannot join"),
        _ => tracing::warn!(advice = advice(), "nodes cannot join yet"),
    }
}
