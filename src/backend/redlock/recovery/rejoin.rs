//! Runs the [`Rejoin`] machine against the nodes until none needs it (`R10`, `R15`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tracing::Instrument;

use crate::backend::redlock::nodes::{Cluster, Wish};
use crate::lease::report::NodeError;
use crate::proto::join::{JoinOutcome, Step};
use crate::proto::rejoin::{self, Availability, Command, Rejoin, Response, Survey};
use crate::proto::retry::Backoff;
use crate::proto::{NodeId, NodeSet, Request};
use crate::spans;

/// Pauses between runs that were interrupted.
const AGAIN: Backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_millis(250) };

/// Consecutive interruptions after which it gives up.
const MAX_STOPS: u32 = 5;

/// Runs after which it ends although nodes keep losing their votes.
const MAX_RUNS: u32 = 32;

/// One step of a rejoin, for progress reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum JoinStep {
    /// Probes all nodes.
    Look,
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
            Command::Join { request: Request::Forget { .. }, .. } => Self::Forget(nodes),
            _ => return None,
        })
    }
}

/// What a rejoin reports while it runs.
pub(crate) enum Progress {
    Step(JoinStep),
    /// The state of the nodes. `united`: a quorum votes in one epoch. `idle`: there is nothing to do but wait.
    Seen {
        availability: Availability,
        united: bool,
        idle: bool,
    },
}

/// One call's series of runs.
pub(crate) struct Runs<'a, F> {
    cluster: &'a Cluster,
    wish: Wish,
    progress: F,
    /// The epoch of the previous run.
    previous: u64,
    /// The step that was reported last.
    reported: JoinStep,
    /// Empty nodes that answer in place of those that the operator declared lost.
    stand_ins: BTreeMap<NodeId, rejoin::node::Node>,
    /// Nodes whose latest request failed, or that were replaced.
    pub(crate) refused: BTreeMap<NodeId, NodeError>,
    /// Voters that refused a raise.
    pub(crate) stragglers: NodeSet,
}

impl<'a, F: FnMut(Progress)> Runs<'a, F> {
    /// Returns the failure of the last run, or what all runs achieved together.
    pub(crate) async fn all(
        cluster: &'a Cluster,
        wish: Wish,
        stragglers: NodeSet,
        progress: F,
    ) -> (JoinOutcome, Self) {
        let ((previous, stand_ins, refused), reported) = (Default::default(), JoinStep::Look);
        let mut runs = Self { cluster, wish, progress, previous, reported, stand_ins, refused, stragglers };
        let span = spans::join();
        let outcome = Box::pin(runs.finish()).instrument(span.clone()).await;
        span.record("outcome", tracing::field::display(outcome));
        (outcome, runs)
    }

    async fn finish(&mut self) -> JoinOutcome {
        (self.progress)(Progress::Step(JoinStep::Look));
        let (mut achieved, mut stops) = (JoinOutcome::NotNeeded, 0);
        for run in 1.. {
            let outcome = self.run(stops).await;
            if outcome == JoinOutcome::NotNeeded && achieved != outcome {
                return achieved;
            }
            metered!(joined(outcome));
            match outcome {
                JoinOutcome::Joined { .. } | JoinOutcome::Started { .. } => {
                    tracing::info!(%outcome, "nodes joined");
                    achieved = merge(achieved, outcome);
                    self.stand_ins.clear();
                    // A voter that keeps missing its raise must not keep this loop busy.
                    let reunited =
                        matches!(outcome, JoinOutcome::Joined { admitted, .. } if admitted.is_empty());
                    stops = if reunited { stops + 1 } else { 0 };
                    if stops > MAX_STOPS || run >= MAX_RUNS {
                        break;
                    }
                }
                // Every run changes the epoch, so one that a node refused is not repeated at once.
                JoinOutcome::Stopped { at } if stops < MAX_STOPS && !self.is_refused_at(at) => {
                    self.cluster.clock.sleep(AGAIN.delay(stops, self.cluster.entropy.chance())).await;
                    stops += 1;
                }
                JoinOutcome::Unanswered { silent } if silent.without(self.wish.without).is_empty() => {
                    self.stand_ins.extend(silent.iter().map(|id| (id, rejoin::node::Node::default())));
                }
                _ => return outcome,
            }
        }
        achieved
    }

    fn is_refused_at(&self, nodes: NodeSet) -> bool {
        !nodes.is_empty() && nodes.iter().all(|node| self.refused.get(&node).is_some_and(is_refusal))
    }

    async fn run(&mut self, stops: u32) -> JoinOutcome {
        let (clock, mut settings) = (&*self.cluster.clock, self.cluster.rejoin(self.wish));
        // Runs that keep interrupting each other give way for longer.
        settings.plan.courtesy *= stops + 1;
        settings.previous = std::mem::replace(&mut self.previous, settings.plan.epoch);
        settings.stragglers = self.stragglers;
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
                Step::Ask(nodes) => self.ask(&mut rejoin, nodes).await,
            };
            // A machine that asks nobody and waits for nothing has no next step.
            step = next.unwrap_or(Step::Done(JoinOutcome::Stopped { at: NodeSet::EMPTY }));
        }
    }

    fn ended(&mut self, rejoin: &Rejoin, outcome: JoinOutcome) {
        self.refused.extend(rejoin.survey().replaced().iter().map(|node| (node, NodeError::Replaced)));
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
        (self.progress)(Progress::Seen { availability, united: true, idle: false });
    }

    /// The run gives way to another, or waits for a quarantine.
    fn waiting(&mut self, survey: &Survey) {
        let all = self.cluster.quorum.all();
        let left =
            all.iter().filter_map(|node| survey.remaining(node)).max().filter(|_| !survey.needs_rejoin());
        self.seen(survey, left.is_some());
        if let Some(left) = left.filter(|_| !matches!(self.reported, JoinStep::Wait(_))) {
            self.report(JoinStep::Wait(left));
        }
    }

    fn seen(&mut self, survey: &Survey, idle: bool) {
        let (availability, united) = (survey.availability(), survey.is_united());
        (self.progress)(Progress::Seen { availability, united, idle });
    }

    fn report(&mut self, step: JoinStep) {
        if std::mem::replace(&mut self.reported, step) != step {
            (self.progress)(Progress::Step(step));
        }
    }

    async fn ask(&mut self, rejoin: &mut Rejoin, nodes: NodeSet) -> Option<Step> {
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
            open.push(async move {
                match response {
                    Some(response) => (id, Ok(response)),
                    None => (id, execute(cluster, id, command).await),
                }
            });
        }
        loop {
            let (id, response) = open.next().await?;
            self.refused.remove(&id);
            let response = response.unwrap_or_else(|error| {
                if is_refusal(&error) && matches!(step, Some(JoinStep::Raise(_))) {
                    self.stragglers.insert(id);
                }
                self.refused.insert(id, error);
                Response::Failed
            });
            rejoin.observe(cluster.clock.unix_micros(), cluster.highest.load(Ordering::Relaxed));
            if let Some(step) = rejoin.handle(cluster.clock.now(), id, response) {
                return Some(step);
            }
        }
    }
}

/// Whether the node answered with this error.
fn is_refusal(error: &NodeError) -> bool {
    !matches!(error, NodeError::Unreachable(_) | NodeError::NoAnswer(_))
}

fn execute(cluster: &Cluster, id: NodeId, command: Command) -> BoxFuture<'_, Result<Response, NodeError>> {
    Box::pin(async move {
        let node = &cluster.nodes[id.index()];
        match command {
            Command::Probe | Command::Join { .. } => {
                let own = Arc::clone(node);
                cluster.within(node, async move { own.execute(command).await }).await?
            }
            // A page takes longer than a vote, and is bounded by the connection's own limit.
            Command::Read { .. } | Command::Write { .. } => node.execute(command).await,
        }
    })
}

fn merge(earlier: JoinOutcome, later: JoinOutcome) -> JoinOutcome {
    match (earlier, later) {
        (JoinOutcome::Started { .. }, JoinOutcome::Joined { .. }) => earlier,
        (JoinOutcome::Joined { admitted: before, .. }, JoinOutcome::Joined { admitted, epoch, floor }) => {
            JoinOutcome::Joined { admitted: admitted.union(before), epoch, floor }
        }
        _ => later,
    }
}
