//! Runs the [`Rejoin`] machine against the nodes until none needs it (`R10`, `R15`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tracing::Instrument;

use super::newcomers::Newcomers;
use super::roll_call::{call_roll, recount};
use crate::backend::redlock::nodes::{Cluster, JoinOptions};
use crate::lease::report::NodeError;
use crate::proto::connection::servers::Departures;
use crate::proto::primitives::role::Role;
use crate::proto::rejoin::{
    self, Availability, Command, Entry, History, JoinOutcome, Kind, Lineage, Rejoin, Response, RollCall,
    Seen, Sequel, Series, Step, Subscribers, Survey,
};
use crate::proto::{NodeId, NodeSet, Request};
use crate::spans;

/// One step of a rejoin, for progress reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum JoinStep {
    /// Probes all nodes.
    Probe,
    /// Claims these non-voting nodes for this rejoin.
    Claim(NodeSet),
    /// Waits this long for a quarantine to end.
    Wait(Duration),
    /// Bootstraps these nodes, which have issued no token.
    Begin(NodeSet),
    /// Moves these nodes to a new epoch.
    Raise(NodeSet),
    /// Gives these nodes their vote.
    Admit(NodeSet),
    /// Revokes the votes of these nodes, which are too few for a quorum.
    Forget(NodeSet),
    /// Copies the current leases to these nodes.
    Copy(NodeSet),
}

impl JoinStep {
    /// The step that a command begins, unless it only reads.
    fn of(nodes: NodeSet, command: &Command) -> Option<Self> {
        Some(match command {
            Command::Write { entries, .. } if !entries.is_empty() => Self::Copy(nodes),
            Command::Join { request: Request::Claim { .. }, .. } => Self::Claim(nodes),
            Command::Join { request: Request::Begin { .. }, .. } => Self::Begin(nodes),
            Command::Join { request: Request::Raise { .. }, .. } => Self::Raise(nodes),
            Command::Join { request: Request::Admit { .. }, .. } => Self::Admit(nodes),
            Command::Join { request: Request::Forget { from: 1.. }, .. } => Self::Forget(nodes),
            _ => return None,
        })
    }
}

/// The runs of one rejoin, which are repeated until [`Series`] ends them.
pub(crate) struct RejoinRuns<'a, F, G> {
    cluster: &'a Cluster,
    join_options: JoinOptions,
    on_step: F,
    on_seen: G,
    series: Series,
    newcomers: Newcomers,
    /// The step that was reported last.
    reported: JoinStep,
    /// In-memory nodes without data, which answer in place of those that the operator declared lost.
    stand_ins: BTreeMap<NodeId, rejoin::node::Node>,
    /// Nodes whose latest request failed, or that were replaced.
    pub(crate) refused: BTreeMap<NodeId, NodeError>,
    /// Voters that refused to move to a new epoch.
    pub(crate) stragglers: NodeSet,
    /// Servers that were replaced under their own address, and so can take their seat back.
    pub(crate) superseded: NodeSet,
}

impl<'a, F: FnMut(JoinStep), G: FnMut(Seen)> RejoinRuns<'a, F, G> {
    /// Returns the failure of the last run, or what all runs achieved together.
    pub(crate) async fn all(
        cluster: &'a Cluster,
        join_options: JoinOptions,
        stragglers: NodeSet,
        on_step: F,
        on_seen: G,
    ) -> (JoinOutcome, Self) {
        let mut runs = Self {
            cluster,
            join_options,
            on_step,
            on_seen,
            series: Series::default(),
            newcomers: Newcomers::default(),
            reported: JoinStep::Probe,
            stand_ins: BTreeMap::new(),
            refused: BTreeMap::new(),
            stragglers,
            superseded: NodeSet::EMPTY,
        };
        let span = spans::join();
        let outcome = Box::pin(runs.finish()).instrument(span.clone()).await;
        span.record("outcome", tracing::field::display(outcome));
        (outcome, runs)
    }

    async fn finish(&mut self) -> JoinOutcome {
        (self.on_step)(JoinStep::Probe);
        loop {
            let outcome = self.run().await;
            if let Some(achieved) = self.series.confirmed_by(outcome) {
                return achieved;
            }
            metered!(joined(outcome));
            if matches!(outcome, JoinOutcome::Joined { .. } | JoinOutcome::Started { .. }) {
                tracing::info!(%outcome, "nodes joined");
                self.stand_ins.clear();
            }
            let refusing = self.refused.iter().filter(|(_, error)| error.is_refusal()).map(|(node, _)| *node);
            let chance = || self.cluster.entropy.chance();
            match self.series.conclude(outcome, refusing.collect(), self.join_options.without, chance) {
                Sequel::Run => {}
                Sequel::Pause(pause) => self.cluster.clock.sleep(pause).await,
                Sequel::StandIn(lost) => {
                    self.stand_ins.extend(lost.iter().map(|id| (id, Default::default())))
                }
                Sequel::Done(outcome) => return outcome,
            }
        }
    }

    async fn run(&mut self) -> JoinOutcome {
        let clock = &*self.cluster.clock;
        let mut settings = self.cluster.rejoin(self.join_options);
        self.series.begin(&mut settings);
        settings.stragglers = self.stragglers;
        let round = self.cluster.identities.departures();
        let (mut rejoin, mut step) = Rejoin::new(settings, clock.now());
        loop {
            let next = match step {
                Step::Done(outcome) => {
                    self.ended(&rejoin, outcome);
                    return outcome;
                }
                Step::Wait(until) => {
                    self.waiting(rejoin.survey());
                    clock.sleep(until.since(clock.now())).await;
                    rejoin.wake(clock.now())
                }
                Step::Ask(nodes) => self.request_each(&mut rejoin, nodes, round).await,
            };
            // A machine that asks nobody and waits for nothing has no next step.
            step = next.unwrap_or(Step::Done(JoinOutcome::Stopped { at: NodeSet::EMPTY }));
        }
    }

    fn ended(&mut self, rejoin: &Rejoin, outcome: JoinOutcome) {
        self.refused.extend(rejoin.survey().replaced().iter().map(|node| (node, NodeError::Replaced)));
        self.superseded = rejoin.survey().superseded();
        if let JoinOutcome::Joined { admitted, .. } = outcome {
            self.newcomers.log(admitted, self.cluster);
        }
        let quarantine = rejoin.quarantine();
        let availability = match outcome {
            JoinOutcome::Started { .. } | JoinOutcome::Joined { .. } if quarantine.is_zero() => {
                Availability::Ready
            }
            JoinOutcome::Started { .. } => {
                tracing::warn!(
                    ?quarantine,
                    "no quorum kept its vote: held locks continue, and new ones wait for the quarantine"
                );
                Availability::Recovering(quarantine)
            }
            _ => return,
        };
        if matches!(outcome, JoinOutcome::Started { .. }) && rejoin.is_ahead_of_clocks() {
            tracing::warn!(
                "the token counters are ahead of every clock, so tokens can repeat if the nodes came back \
                 with old data; if a store reports that tokens are behind, run redfence init --floor N"
            );
        }
        (self.on_seen)(Seen { availability, united: true, idle: false });
    }

    /// The run gives way to another, or waits for a quarantine or a holder.
    fn waiting(&mut self, survey: &Survey) {
        let all = self.cluster.quorum.all();
        let left = if survey.needs_rejoin() {
            survey.holder_wait()
        } else {
            all.iter().filter_map(|node| survey.remaining(node)).max()
        };
        self.seen(survey, left.is_some());
        if let Some(left) = left
            && !matches!(self.reported, JoinStep::Wait(_))
        {
            self.report(JoinStep::Wait(left));
        }
    }

    fn seen(&mut self, survey: &Survey, idle: bool) {
        (self.on_seen)(Seen { availability: survey.availability(), united: survey.is_united(), idle });
    }

    fn report(&mut self, step: JoinStep) {
        if std::mem::replace(&mut self.reported, step) != step {
            (self.on_step)(step);
        }
    }

    async fn request_each(&mut self, rejoin: &mut Rejoin, nodes: NodeSet, round: Departures) -> Option<Step> {
        let cluster = self.cluster;
        let commands: Vec<_> = nodes.iter().map(|id| (id, rejoin.command(id))).collect();
        let step = commands.iter().find_map(|(_, command)| JoinStep::of(nodes, command));
        if let Some(step) = step {
            self.report(step);
        }
        if matches!(step, Some(JoinStep::Claim(_))) {
            self.seen(rejoin.survey(), false);
        }
        let mut open = FuturesUnordered::new();
        for (id, command) in commands {
            let stand_in = self.stand_ins.get_mut(&id);
            let response = stand_in.map(|node| node.execute(&command, usize::MAX, cluster.settings.mutants));
            let lineage = rejoin.lineage();
            let reconnects = rejoin.reconnects();
            let calls_roll = rejoin.calls_roll();
            open.push(async move {
                if let Some(response) = response {
                    return (id, (Ok((response, None)), Subscribers::Counted(0)));
                }
                // Both share a round trip, so that the first use of the nodes takes no longer.
                let executing = execute(cluster, id, (command, lineage), round, reconnects);
                let calling =
                    async { if calls_roll { call_roll(cluster, id).await } else { Subscribers::Counted(0) } };
                (id, join(executing, calling).await)
            });
        }
        let mut roll_call = RollCall::default();
        loop {
            let (id, (response, receivers)) = open.next().await?;
            self.refused.remove(&id);
            let (response, history) = response.unwrap_or_else(|error| {
                if error.is_refusal() && matches!(step, Some(JoinStep::Raise(_))) {
                    self.stragglers.insert(id);
                }
                self.refused.insert(id, error);
                (Response::Failed, None)
            });
            if let Response::Probed(probe) = &response
                && !self.stand_ins.contains_key(&id)
            {
                self.newcomers.note(id, probe);
            }
            roll_call.note(id, &response, receivers);
            if open.is_empty() {
                recount(cluster, &mut roll_call).await;
                rejoin.note_roll_call(roll_call);
            }
            if let Some(history) = history {
                rejoin.learn(id, history);
            }
            rejoin.observe(cluster.clock.unix_micros(), cluster.counter_bound.load(Ordering::Relaxed));
            if let Some(step) = rejoin.handle(cluster.clock.now(), id, response) {
                return Some(step);
            }
        }
    }
}

fn execute(
    cluster: &Cluster,
    id: NodeId,
    (command, lineage): (Command, Option<Lineage>),
    round: Departures,
    reconnects: bool,
) -> BoxFuture<'_, Result<(Response, Option<History>), NodeError>> {
    Box::pin(async move {
        let node = &cluster.nodes[id.index()];
        if let Command::Write { entries, .. } = &command {
            copy_leader_values(cluster, id, entries);
        }
        let response = match command {
            Command::Probe | Command::Join { .. } => {
                let own = Arc::clone(node);
                cluster
                    .with_timeout(node, async move { own.execute(command, lineage, round).await })
                    .await
                    .flatten()
            }
            // Do not apply the node timeout, because copying a page of leases takes longer than a vote. The
            // connection's own time limit still applies.
            Command::Read { .. } | Command::Write { .. } => node.execute(command, None, round).await,
        };
        if let Some(connection) = node.link.current()
            && reconnects
        {
            node.link.close(connection, "its address may lead to another server now");
        }
        response
    })
}

/// Copies the labels of leaders, which hold their published values, to the rejoining node. A process that has
/// resumed a term does not know the value, and so cannot write it again.
fn copy_leader_values(cluster: &Cluster, target: NodeId, entries: &[Entry]) {
    let target = NodeSet::from_iter([target]);
    for Entry { kind, owner, remaining_ttl } in entries {
        if matches!(kind, Kind::Lease(_)) && *remaining_ttl > 0 && Role::Leader.is_recorded_in(*owner) {
            cluster.copy_label(*owner, *remaining_ttl, cluster.quorum.all().without(target), target);
        }
    }
}
