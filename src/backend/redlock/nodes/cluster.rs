//! All nodes of one lock: asking them, and waiting for their answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio_util::task::TaskTracker;

use super::listing;
use super::node::{Common, Node};
use crate::backend::redlock::leases::driver::Failed;
use crate::backend::redlock::recovery::rejoin::Wish;
use crate::backend::redlock::wire::handshake::Greeting;
use crate::backend::redlock::wire::layout::Keys;
use crate::lease::Inspection;
use crate::lease::clock::{Clock, Entropy};
use crate::lease::recorder::Recorder;
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::proto::join::{Plan, Signs, Start};
use crate::proto::message::MAX_NUMBER;
use crate::proto::mutant::Mutants;
use crate::proto::namespace::Namespace;
use crate::proto::rejoin::{self, Survey};
use crate::proto::semaphore::{channel_name, parse_permit};
use crate::proto::session::{AcquireFailure, Mode};
use crate::proto::{Drift, NodeSet, Quorum, Ttl};

/// The shortest pause of a rejoin is drawn from around this.
const COURTESY: Duration = Duration::from_millis(60);

/// What all attempts share.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) quorum: Quorum,
    pub(crate) mode: Mode,
    pub(crate) drift: Drift,
    pub(crate) node_timeout: Duration,
    pub(crate) prefix: String,
    pub(crate) auto_join: bool,
    pub(crate) start: Start,
    pub(crate) cap: Ttl,
    pub(crate) recorder: Option<Arc<dyn Recorder>>,
    /// None, as shipped.
    pub(crate) mutants: Mutants,
}

#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) nodes: Arc<[Arc<Node>]>,
    pub(crate) common: Arc<Common>,
    pub(crate) clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    pub(crate) tasks: TaskTracker,
}

impl Cluster {
    pub(crate) fn new(
        settings: Settings,
        nodes: Vec<Arc<Node>>,
        common: Arc<Common>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let tasks = common.tasks.clone();
        Self { settings, nodes: nodes.into(), common, clock, entropy, tasks }
    }

    /// The addresses of the nodes, without credentials.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        &self.common.layout.namespace
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.clock.as_ref()
    }

    pub(crate) fn entropy(&self) -> &dyn Entropy {
        self.entropy.as_ref()
    }

    pub(crate) fn keys(&self, resource: &str) -> Keys {
        let mut keys = self.common.layout.keys(&self.settings.prefix, resource);
        if let Some((semaphore, _)) = parse_permit(resource) {
            keys.channel = self.common.layout.keys(&self.settings.prefix, &channel_name(semaphore)).channel;
        }
        keys
    }

    /// A random number above zero that a Lua double holds exactly.
    pub(crate) fn fresh_id(&self) -> u64 {
        (self.entropy.owner().to_bits() as u64 & MAX_NUMBER).max(1)
    }

    /// What this client does without an operator.
    pub(crate) fn wish(&self) -> Wish {
        Wish { floor: None, start: self.settings.start, trust_restarts: false, without: NodeSet::EMPTY }
    }

    /// The parameters of one run of a rejoin.
    pub(crate) fn rejoin(&self, wish: Wish) -> rejoin::Settings {
        let plan = Plan {
            epoch: self.fresh_id(),
            longest: self.common.longest(),
            drift: self.settings.drift,
            floor: wish.floor.unwrap_or(0),
            courtesy: COURTESY.mul_f64(0.5 + self.entropy.chance()),
            start: wish.start,
            trust_restarts: wish.trust_restarts,
            mutants: self.settings.mutants,
        };
        rejoin::Settings {
            quorum: self.settings.quorum,
            plan,
            cap: self.settings.cap,
            places: self.nodes.iter().map(|node| place(&node.address)).collect(),
            previous: 0,
            stragglers: NodeSet::EMPTY,
            remembered: self.nodes.iter().map(|node| node.remembered()).max().unwrap_or(0),
            exact_floor: wish.floor.is_some(),
        }
    }

    /// Probes every node without writing anything.
    pub(crate) async fn survey(&self) -> Survey {
        let peeked = self.each(|node| async move { node.peek().await }).await;
        let probes = peeked.into_iter().map(|report| Some(report.answer.ok()?.probe));
        Survey::new(self.rejoin(self.wish()), probes.collect())
    }

    /// The nodes that respond but have no vote.
    pub(crate) async fn without_vote(&self) -> NodeSet {
        let survey = self.survey().await;
        let fenced = self.settings.mode == Mode::Fenced;
        self.settings.quorum.all().iter().filter(|node| fenced && survey.remaining(*node).is_some()).collect()
    }

    /// Asks every node what it knows of a lock; `None` after `node_timeout`.
    pub(crate) async fn inspect(&self, resource: &str) -> Report<Result<Inspection, NodeError>> {
        self.examine(resource, false).await
    }

    /// The same. With `writable`, a node that refuses writes counts as failed.
    pub(crate) async fn examine(
        &self,
        resource: &str,
        writable: bool,
    ) -> Report<Result<Inspection, NodeError>> {
        let keys = Arc::new(self.keys(resource));
        let ask = |node: Arc<Node>| {
            let keys = Arc::clone(&keys);
            async move {
                let check = async { if writable { node.check_writable().await } else { Ok(()) } };
                let (seen, check) = join(node.inspect(&keys), check).await;
                seen.and_then(|seen| check.map(|()| seen))
            }
        };
        let answers = self.each(ask).await;
        let probes = answers.iter().map(|report| Some(report.answer.as_ref().ok()?.0.probe.clone()));
        let survey = Survey::new(self.rejoin(self.wish()), probes.collect());
        let fenced = self.settings.mode == Mode::Fenced;
        let mut all = Vec::new();
        for NodeReport { node, address, answer } in answers {
            let rejoin_in = survey.remaining(node).filter(|_| fenced);
            let answer = answer.and_then(|(Greeting { probe, .. }, seen)| {
                if fenced && survey.replaced().contains(node) {
                    return Err(NodeError::Replaced);
                }
                let seen = seen?;
                if writable && fenced && seen.older_format && !self.common.layout.upgrades {
                    return Err(NodeError::OlderFormat("node record before version 3".into()));
                }
                Ok(Inspection {
                    rejoin_in,
                    rejoining: probe.quarantine > 0 || probe.record.joining.is_some(),
                    ..seen
                })
            });
            all.push(NodeReport { node, address, answer });
        }
        name_strangers(&mut all);
        Report::from_iter(all).with_availability(fenced.then(|| survey.availability()))
    }

    /// Raises the token floor of the voting nodes, and can declare their restarts safe.
    pub(crate) async fn amend(&self, floor: u64, trust_restarts: bool) -> Report {
        self.report(|node| async move {
            Ok(if node.amend(floor, trust_restarts).await? { NodeAnswer::Ready } else { NodeAnswer::Empty })
        })
        .await
    }

    /// Asks every node for all its locks.
    pub(crate) async fn list(&self) -> Report<Result<Vec<(String, Inspection)>, NodeError>> {
        let locks = self.nodes.iter().map(|node| listing::locks(node, &self.settings.prefix));
        let line = |(node, answer): (&Arc<Node>, _)| NodeReport {
            node: node.id,
            address: node.address.clone(),
            answer,
        };
        self.nodes.iter().zip(join_all(locks).await).map(line).collect()
    }

    async fn report<F>(&self, ask: impl Fn(Arc<Node>) -> F) -> Report
    where
        F: Future<Output = Result<NodeAnswer, NodeError>> + Send + 'static,
    {
        let mut report = self.silence();
        for NodeReport { node, answer, .. } in self.each(ask).await {
            report.set(node, answer.unwrap_or_else(NodeAnswer::Failed));
        }
        report
    }

    /// Asks all nodes at once, each for at most `node_timeout`.
    pub(crate) async fn each<T: Send + 'static, F>(
        &self,
        ask: impl Fn(Arc<Node>) -> F,
    ) -> Vec<NodeReport<Result<T, NodeError>>>
    where
        F: Future<Output = Result<T, NodeError>> + Send + 'static,
    {
        let mut open = Vec::new();
        for node in self.nodes.iter() {
            let answer = self.within(node, ask(Arc::clone(node)));
            open.push(async move {
                NodeReport {
                    node: node.id,
                    address: node.address.clone(),
                    answer: answer.await.unwrap_or_else(Err),
                }
            });
        }
        join_all(open).await
    }

    /// Waits `node_timeout` for one node's answer, and up to twice more while its connection is being
    /// set up. The question goes on when nobody waits any more: one that stays unanswered is how a
    /// connection is found dead, and the node timeout is shorter than that takes.
    pub(crate) async fn within<T: Send + 'static>(
        &self,
        node: &Node,
        asking: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, NodeError> {
        let (node_timeout, mut asking) = (self.settings.node_timeout, tokio::spawn(asking));
        for _ in 0..3 {
            let begun = self.clock.now();
            match tokio::time::timeout(node_timeout, &mut asking).await {
                Ok(Ok(answer)) => return Ok(answer),
                Err(_) if node.link.advanced_since(begun) => {}
                _ => break,
            }
        }
        Err(NodeError::NoAnswer(format!("timed out after {node_timeout:?}")))
    }

    /// What is known before any node has answered.
    pub(crate) fn silence(&self) -> Report {
        let line = |node: &Arc<Node>| NodeReport {
            node: node.id,
            address: node.address.clone(),
            answer: NodeAnswer::Silent,
        };
        self.nodes.iter().map(line).collect()
    }

    /// An attempt that was given up before it said anything.
    pub(crate) fn given_up(&self, best: u64) -> Failed {
        let (reason, elapsed) = (AcquireFailure::GivenUp, Duration::ZERO);
        Failed { reason, elapsed, best, report: self.silence(), signs: Signs::default() }
    }

    /// Waits for the scans that are converting the leases of older clients.
    pub(crate) async fn finish_conversion(&self) {
        for node in self.nodes.iter() {
            drop(node.converting.lock().await);
        }
    }

    /// Waits until nothing is left to clear up.
    pub(crate) async fn drain(&self) {
        self.tasks.wait().await;
    }
}

/// A digest of an address that every release computes alike: FNV-1a.
fn place(address: &str) -> u64 {
    address
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Nodes of another cluster than most others of the list are no nodes of this one.
fn name_strangers(all: &mut [NodeReport<Result<Inspection, NodeError>>]) {
    let cluster = |report: &NodeReport<Result<Inspection, NodeError>>| {
        report.answer.as_ref().ok()?.record.terms.map(|terms| terms.cluster)
    };
    let named: Vec<_> = all.iter().filter_map(cluster).collect();
    let most = named.iter().max_by_key(|one| (named.iter().filter(|other| other == one).count(), **one));
    for report in all.iter_mut().filter(|report| cluster(report).is_some_and(|own| Some(&own) != most)) {
        report.answer = Err(NodeError::OtherCluster);
    }
}
