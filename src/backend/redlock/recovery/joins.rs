//! Runs rejoins in the background, whenever this client notices a non-voting node (`R10`).
//!
//! Many requests can notice the same node at once, and concurrent rejoins interrupt each other. So a client
//! runs one at a time, as [`Schedule`] decides, and keeps its outcome to explain failed attempts.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::rejoin::{JoinStep, RejoinRuns};
use crate::backend::redlock::nodes::{Cluster, JoinOptions};
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::rejoin::{Availability, Goal, JoinOutcome, Schedule};
use crate::proto::{NodeId, NodeSet, Timestamp};
use crate::sync::Mutex;

/// The rejoins of one lock client.
pub(crate) struct Joins {
    pub(crate) cluster: Arc<Cluster>,
    state: Mutex<State>,
    /// Notified when a run has ended, or has found a voting quorum. It wakes waiters in order; a `watch`
    /// channel wakes them in random order, which would make simulations nondeterministic.
    changed: Notify,
    /// Cancelled when the client is dropped. Interrupting a run is safe.
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    schedule: Schedule,
    /// Nodes that refused their step, and why.
    refused: BTreeMap<NodeId, NodeError>,
}

/// Marks the background run as stopped when it ends, also by the shutdown of its runtime.
struct Running(Arc<Joins>);

impl Drop for Running {
    fn drop(&mut self) {
        // Notify under the mutex, or a caller could wait for a run that has just ended.
        let mut state = self.0.state.lock();
        state.schedule.stop();
        self.0.changed.notify_waiters();
    }
}

impl Joins {
    pub(crate) fn new(cluster: Arc<Cluster>, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self { cluster, state: Mutex::default(), changed: Notify::new(), stop })
    }

    pub(crate) fn may_run(&self) -> bool {
        self.cluster.settings.auto_join && self.cluster.layout.is_fenced && !self.stop.is_cancelled()
    }

    /// Starts a rejoin in the background, unless one is running or has just failed. Returns whether one is
    /// running.
    pub(crate) fn start(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        if state.schedule.is_running() {
            return true;
        }
        if !self.may_run() || !state.schedule.start(self.cluster.clock.now()) {
            return false;
        }
        drop(state);
        let running = Running(Arc::clone(self));
        self.cluster.executor.spawn(async move {
            let stop = running.0.stop.clone();
            let _ = stop.run_until_cancelled(running.0.join()).await;
        });
        true
    }

    /// Starts a rejoin for a round that began at `began` and lacked voters. Returns whether the nodes now
    /// meet `goal`. Waits until one node timeout after `first`, the start of the caller's first round. The
    /// wait is longer while a rejoin is making requests, but is never extended for a quarantine.
    pub(crate) async fn wait_for_voters(
        self: &Arc<Self>,
        goal: Goal,
        first: Timestamp,
        began: Timestamp,
        deadline: Option<Timestamp>,
    ) -> bool {
        let clock = &*self.cluster.clock;
        let node_timeout = self.cluster.settings.node_timeout;
        if goal == Goal::Extend && !self.may_run() {
            // Another client may have changed the epoch during the round, so repeat it once.
            return first == began;
        }
        loop {
            let changed = self.changed.notified();
            let schedule = self.state.lock().schedule.clone();
            let until = first + node_timeout * schedule.patience(goal, began);
            let mut limit = deadline.map_or(until, |deadline| deadline.min(until)).since(clock.now());
            if limit.is_zero() || schedule.meets(goal, began) {
                return !limit.is_zero();
            }
            if !self.start() {
                // Wait for the next run. Clients that bootstrap the same nodes at once interrupt each other,
                // and only a new probe shows whether one of them succeeded.
                let at = match self.state.lock().schedule.again(goal, began) {
                    Some(at) if self.may_run() => at,
                    _ => return false,
                };
                limit = limit.min(at.since(clock.now()));
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = clock.sleep(limit) => {}
            }
        }
    }

    /// Restores a quorum where that needs no operator. Returns whether it did.
    pub(crate) async fn recover_if_due(self: &Arc<Self>, seen: Option<Availability>) -> bool {
        let now = self.cluster.clock.now();
        let is_due = matches!(seen, Some(Availability::Recovering(_))) && self.may_run();
        is_due && self.wait_for_voters(Goal::Extend, now, now, None).await
    }

    /// Waits until the background rejoin has ended, or is only waiting for a quarantine.
    pub(crate) async fn drain(&self) {
        loop {
            let changed = self.changed.notified();
            if !self.state.lock().schedule.is_working() {
                return;
            }
            changed.await;
        }
    }

    async fn join(&self) {
        let on_seen = |seen| {
            self.state.lock().schedule.observe(seen, self.cluster.clock.now());
            self.changed.notify_waiters();
        };
        let began = self.cluster.clock.now();
        let known = self.state.lock().schedule.stragglers(began);
        let (outcome, RejoinRuns { refused, stragglers, .. }) =
            RejoinRuns::all(&self.cluster, self.cluster.join_options(), known, |_| {}, on_seen).await;
        let mut state = self.state.lock();
        let now = self.cluster.clock.now();
        let replaced: Vec<_> = refused.iter().filter(|(_, error)| **error == NodeError::Replaced).collect();
        for (node, error) in replaced.iter().filter(|(node, _)| !state.refused.contains_key(node)) {
            tracing::error!(node = %self.cluster.nodes[node.index()].address, %error, "this node cannot be used");
        }
        let excluded = (stragglers, !replaced.is_empty());
        let chance = || self.cluster.entropy.chance();
        let is_new = state.schedule.conclude(outcome, excluded, began, now, chance);
        state.refused = refused;
        log_outcome(outcome, is_new, &self.cluster);
    }

    /// Runs a join for an operator, and reports each step. Also returns the superseded servers.
    pub(crate) async fn run_manually(
        &self,
        join_options: Option<JoinOptions>,
        step: impl FnMut(JoinStep),
    ) -> (JoinOutcome, Report, NodeSet) {
        let join_options = join_options.unwrap_or_else(|| self.cluster.join_options());
        self.cluster.connect_all(self.cluster.quorum.all().without(join_options.without)).await;
        let (outcome, ran) = RejoinRuns::all(&self.cluster, join_options, NodeSet::EMPTY, step, |_| {}).await;
        let mut report = self.cluster.silent_report();
        for (node, error) in ran.refused {
            report.set(node, NodeAnswer::Failed(error));
        }
        (outcome, report, ran.superseded)
    }

    /// Adds to a report why a node could not rejoin, such as a missing permission or another cluster ID.
    pub(crate) fn explain(&self, mut report: Report) -> Report {
        let State { schedule, refused } = &*self.state.lock();
        let persistent = refused.iter().filter(|(_, error)| schedule.has_failed() || error.is_permanent());
        let foreign = schedule.foreign().iter().map(|node| (node, NodeError::OtherCluster));
        for (node, error) in persistent.map(|(node, error)| (*node, error.clone())).chain(foreign) {
            let answer = report.answer(node);
            if matches!(answer, Some(NodeAnswer::Empty | NodeAnswer::Granted { .. })) {
                report.set(node, NodeAnswer::Failed(error));
            }
        }
        let has_non_voters = report.count(|answer| *answer == NodeAnswer::Empty) > 0;
        let obstacle = schedule.obstacle(self.cluster.clock.now());
        report.with_availability(if has_non_voters { obstacle } else { None })
    }
}

/// Logs an outcome. A failure is logged once, however often it repeats.
fn log_outcome(outcome: JoinOutcome, is_new: bool, cluster: &Cluster) {
    // The outcome has only the indexes of nodes; the advice has their addresses.
    let advice = || cluster.silent_report().with_availability(Some(Availability::Blocked(outcome))).advice();
    match outcome {
        JoinOutcome::Joined { .. } | JoinOutcome::Started { .. } => {}
        JoinOutcome::NotNeeded | JoinOutcome::Stopped { .. } => tracing::debug!(%outcome, "no node joined"),
        _ if !is_new => {}
        _ if outcome.is_permanent() => tracing::error!(advice = advice(), "nodes cannot join"),
        _ => tracing::warn!(advice = advice(), "nodes cannot join yet"),
    }
}
