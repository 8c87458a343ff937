//! Runs the [`Recovery`] machine against the nodes until none needs it (`R10`, `R15`).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::cluster::Cluster;
use super::wire::Question;
use crate::lease::report::{NodeAnswer, NodeError};
use crate::proto::join::{JoinOutcome, Start, Step};
use crate::proto::recovery::{self, Availability, Command, Recovery, Response};
use crate::proto::retry::Backoff;
use crate::proto::{NodeId, NodeSet, Reply, Request};

/// Pauses between runs that were interrupted.
const AGAIN: Backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_millis(250) };

/// How often the turn is renewed during a long transfer, so that other clients do not repeat it.
const RENEW: Duration = Duration::from_millis(300);

/// Consecutive interruptions after which it gives up.
const MAX_STOPS: u32 = 5;

/// An operator's choices for a recovery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wish {
    /// Where new nodes start; `None` for the current time.
    pub(crate) floor: Option<u64>,
    pub(crate) start: Start,
    pub(crate) trust_restarts: bool,
    /// Nodes that are permanently lost.
    pub(crate) without: NodeSet,
}

/// One step of a join, for people.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum JoinStep {
    /// It looks at all nodes.
    Look,
    /// It claims these empty nodes.
    Claim(NodeSet),
    /// It waits so long: for the locks that these nodes may have forgotten, or for another run.
    Wait(Duration),
    /// These new nodes note that they have told no number: a first start.
    Begin(NodeSet),
    /// It brings these nodes into a new epoch.
    Raise(NodeSet),
    /// It admits these nodes.
    Admit(NodeSet),
    /// It takes the epoch of these nodes, which are too few to vote.
    Forget(NodeSet),
    /// It copies the locks that are still held to these nodes.
    Copy(NodeSet),
}

impl JoinStep {
    /// The step that a command begins, unless it only reads.
    fn of(nodes: NodeSet, command: &Command) -> Option<Self> {
        Some(match command {
            Command::Write { .. } => Self::Copy(nodes),
            Command::Join(Request::Claim { .. }) => Self::Claim(nodes),
            Command::Join(Request::Begin { .. }) => Self::Begin(nodes),
            Command::Join(Request::Raise { .. }) => Self::Raise(nodes),
            Command::Join(Request::Admit { .. }) => Self::Admit(nodes),
            Command::Join(Request::Forget { .. }) => Self::Forget(nodes),
            _ => return None,
        })
    }
}

/// What a recovery reports while it runs.
pub(super) enum Progress {
    Step(JoinStep),
    /// The state of the nodes. `idle`: there is nothing to do but wait.
    Seen {
        availability: Availability,
        idle: bool,
    },
}

/// One call's series of runs.
pub(super) struct Rejoin<'a, F> {
    cluster: &'a Cluster,
    wish: Wish,
    progress: F,
    /// Empty nodes that answer in place of those that the operator declared lost.
    replacements: BTreeMap<NodeId, recovery::node::Node>,
    /// Nodes whose latest request failed.
    pub(super) refused: BTreeMap<NodeId, NodeError>,
}

impl<'a, F: FnMut(Progress)> Rejoin<'a, F> {
    pub(super) fn new(cluster: &'a Cluster, wish: Wish, progress: F) -> Self {
        Self { cluster, wish, progress, replacements: BTreeMap::new(), refused: BTreeMap::new() }
    }

    /// Returns the failure of the last run, or what all runs achieved together.
    pub(super) async fn finish(&mut self) -> JoinOutcome {
        (self.progress)(Progress::Step(JoinStep::Look));
        let (mut achieved, mut stops) = (JoinOutcome::NotNeeded, 0);
        loop {
            let outcome = self.run().await;
            if outcome == JoinOutcome::NotNeeded && achieved != outcome {
                return achieved;
            }
            metered!(joined(outcome));
            match outcome {
                JoinOutcome::Joined { .. } | JoinOutcome::Started { .. } => {
                    tracing::info!(%outcome, "nodes joined");
                    (self.progress)(Progress::Seen { availability: Availability::Ready, idle: false });
                    achieved = merge(achieved, outcome);
                    self.replacements.clear();
                    // A voter that keeps refusing its raise must not keep this loop busy.
                    let reunited =
                        matches!(outcome, JoinOutcome::Joined { admitted, .. } if admitted.is_empty());
                    stops = if reunited { stops + 1 } else { 0 };
                    if stops > MAX_STOPS {
                        return achieved;
                    }
                }
                JoinOutcome::Stopped { .. } if stops < MAX_STOPS => {
                    self.cluster.clock().sleep(AGAIN.delay(stops, self.cluster.entropy().chance())).await;
                    stops += 1;
                }
                JoinOutcome::Unanswered { silent } if silent.without(self.wish.without).is_empty() => {
                    self.replacements
                        .extend(silent.iter().map(|id| (id, recovery::node::Node::replacement())));
                }
                _ => return outcome,
            }
        }
    }

    async fn run(&mut self) -> JoinOutcome {
        let clock = self.cluster.clock();
        let (mut recovery, mut step) = Recovery::new(self.cluster.recovery(self.wish));
        let (mut announced, mut uncapped) = (false, false);
        loop {
            let next = match step {
                Step::Done(outcome) => {
                    if matches!(outcome, JoinOutcome::Started { .. }) && recovery.is_ahead_of_clocks() {
                        tracing::warn!(
                            "the token counters are ahead of every clock, so tokens can repeat if the nodes came back \
                             with old data; if a store reports that tokens are behind, run redfence init --floor N"
                        );
                    }
                    return outcome;
                }
                Step::Wait(until) => {
                    let remaining = recovery.remaining();
                    if recovery.is_uncapped() && !std::mem::replace(&mut uncapped, true) {
                        announced = false;
                        self.cluster.each(|node| async move { node.uncap().await }).await;
                        tracing::warn!(
                            ?remaining,
                            "a node waits for the longest TTL because held locks cannot be copied to it: an older \
                             client holds a lock, or the ACL denies SCAN, STRLEN or some keys"
                        );
                    }
                    let idle = !remaining.is_zero();
                    (self.progress)(Progress::Seen { availability: recovery.availability(), idle });
                    if idle && !std::mem::replace(&mut announced, true) {
                        (self.progress)(Progress::Step(JoinStep::Wait(remaining)));
                    }
                    clock.sleep(until.since(clock.now())).await;
                    recovery.wake(clock.now())
                }
                Step::Ask(nodes) => self.ask(&mut recovery, nodes).await,
            };
            // A machine that asks nobody and waits for nothing has no next step.
            step = next.unwrap_or(Step::Done(JoinOutcome::Stopped { at: NodeSet::EMPTY }));
        }
    }

    async fn ask(&mut self, recovery: &mut Recovery, nodes: NodeSet) -> Option<Step> {
        let cluster = self.cluster;
        let commands: Vec<_> = nodes.iter().map(|id| (id, recovery.command(id))).collect();
        let (_, first) = commands.first()?;
        if let Some(step) = JoinStep::of(nodes, first) {
            (self.progress)(Progress::Step(step));
        } else if matches!(first, Command::Probe { turn: Some(_), .. }) && !recovery.is_uncapped() {
            (self.progress)(Progress::Seen { availability: recovery.availability(), idle: false });
        }
        let stamps = commands.iter().filter_map(|(id, command)| match command {
            Command::Scan { stamp, .. } | Command::Read { stamp, .. } => Some((*id, *stamp)),
            _ => None,
        });
        let mut renewing =
            renew(cluster, stamps.filter(|(id, _)| !self.replacements.contains_key(id)).collect());
        let mut open = FuturesUnordered::new();
        for (id, command) in commands {
            let replaced =
                self.replacements.get_mut(&id).map(|node| node.execute(&command, cluster.fresh_id()));
            open.push(async move {
                match replaced {
                    Some(response) => (id, Ok(response)),
                    None => (id, execute(cluster, id, command).await),
                }
            });
        }
        loop {
            let (id, response) = tokio::select! {
                biased;
                next = open.next() => next?,
                never = &mut renewing => match never {},
            };
            self.refused.remove(&id);
            let response = response.unwrap_or_else(|error| {
                self.refused.insert(id, error);
                Response::Failed
            });
            recovery.observe(cluster.clock().unix_micros(), cluster.common.highest());
            if let Some(step) = recovery.handle(cluster.clock().now(), id, response) {
                return Some(step);
            }
        }
    }
}

fn renew(cluster: &Cluster, stamps: Vec<(NodeId, u64)>) -> BoxFuture<'_, Infallible> {
    Box::pin(async move {
        let each = stamps.into_iter().map(|(id, stamp)| async move {
            loop {
                cluster.clock().sleep(RENEW).await;
                cluster.nodes[id.index()].renew(stamp).await;
            }
        });
        let _: Vec<()> = join_all(each).await;
        std::future::pending().await
    })
}

fn execute(cluster: &Cluster, id: NodeId, command: Command) -> BoxFuture<'_, Result<Response, NodeError>> {
    Box::pin(async move {
        let node = &cluster.nodes[id.index()];
        // A transfer takes many requests, each bounded by the connection's own limit.
        let transferred = match command {
            Command::Probe { turn, longest } => {
                let (own, fresh) = (Arc::clone(node), cluster.fresh_id());
                let probing = async move { own.probe(fresh, turn, longest).await };
                return cluster.within(node, probing).await?.map(Response::Probed);
            }
            Command::Join(request) => {
                let question =
                    Arc::new(Question::new(&Arc::new(cluster.common.layout.no_resource()), request));
                let answer = cluster.within(node, Arc::clone(node).ask(question, None)).await?;
                return match (answer.reply, answer.answer) {
                    (Reply::Record(record), _) => Ok(Response::Record(record)),
                    (_, NodeAnswer::Failed(error)) => Err(error),
                    _ => Ok(Response::Failed),
                };
            }
            Command::Scan { stamp, optional } => node.scan(stamp, optional).await,
            Command::Read { stamp, names } => node.read(stamp, &names).await,
            Command::Write { stamp, keys } => node.write(stamp, &keys).await,
        };
        let reason = match transferred {
            Ok(Response::Unable) => "too many keys, or other data under a lock's name".to_owned(),
            Ok(_) | Err(NodeError::Unreachable(_) | NodeError::NoAnswer(_)) => return transferred,
            Err(error) => error.to_string(),
        };
        tracing::warn!(node = %node.address, reason, "held locks cannot be copied");
        Ok(Response::Unable)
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
