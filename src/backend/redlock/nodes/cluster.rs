//! Requests to all nodes of one lock client, and their timeouts.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::Value;

use super::context::ClientContext;
use super::node::Node;
use crate::backend::redlock::wire::handshake::HandshakeReply;
use crate::backend::redlock::wire::layout::Keys;
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::proto::connection::patience::Wait;
use crate::proto::primitives::semaphore::{channel_name, parse_permit};
use crate::proto::rejoin::{self, Plan, Start, Survey};
use crate::proto::values::MAX_COUNTER;
use crate::proto::{NodeId, NodeSet, Ttl};

/// The first pause of a rejoin that finds another client's rejoin in progress, before jitter is applied.
const REJOIN_BACKOFF: Duration = Duration::from_millis(60);

type Answers<'a, T> = FuturesUnordered<BoxFuture<'a, (NodeId, Result<T, NodeError>)>>;

/// An operator's choices for a recovery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinOptions {
    /// The token floor of new nodes; `None` for the current time.
    pub(crate) floor: Option<u64>,
    pub(crate) start: Start,
    pub(crate) trust_restarts: bool,
    /// Nodes that are permanently lost.
    pub(crate) without: NodeSet,
}

pub(crate) struct Cluster {
    pub(crate) context: Arc<ClientContext>,
    pub(crate) nodes: Vec<Arc<Node>>,
}

impl std::ops::Deref for Cluster {
    type Target = ClientContext;

    fn deref(&self) -> &ClientContext {
        &self.context
    }
}

impl Cluster {
    pub(crate) fn new(context: Arc<ClientContext>, nodes: Vec<Arc<Node>>) -> Self {
        Self { context, nodes }
    }

    /// The addresses of the nodes, without credentials.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    pub(crate) fn keys(&self, lock_name: &str) -> Keys {
        let mut keys = self.layout.keys(&self.settings.prefix, lock_name);
        if let Some((semaphore, _)) = parse_permit(lock_name) {
            keys.channel = self.layout.keys(&self.settings.prefix, &channel_name(semaphore)).channel;
            keys.shares_channel = true;
        }
        keys
    }

    /// A random number above zero that a Lua double holds exactly.
    pub(crate) fn fresh_id(&self) -> u64 {
        (self.entropy.owner().to_bits() as u64 & MAX_COUNTER).max(1)
    }

    /// The options of an automatic rejoin.
    pub(crate) fn join_options(&self) -> JoinOptions {
        JoinOptions {
            floor: None,
            start: self.settings.start,
            trust_restarts: false,
            without: NodeSet::EMPTY,
        }
    }

    /// The parameters of one run of a rejoin.
    pub(crate) fn rejoin(&self, join_options: JoinOptions) -> rejoin::Settings {
        let plan = Plan {
            epoch: self.fresh_id(),
            longest: Ttl::from_millis(self.max_ttl_ms.load(Ordering::Relaxed)).unwrap_or(Ttl::MAX),
            drift: self.settings.drift,
            floor: join_options.floor.unwrap_or(0),
            courtesy: REJOIN_BACKOFF.mul_f64(0.5 + self.entropy.chance()),
            start: join_options.start,
            trust_restarts: join_options.trust_restarts,
            mutants: self.settings.mutants,
        };
        rejoin::Settings {
            quorum: self.quorum,
            plan,
            cap: self.settings.cap,
            places: self.nodes.iter().map(|node| rejoin::place(&node.address)).collect(),
            previous: 0,
            stragglers: NodeSet::EMPTY,
            remembered: self
                .nodes
                .iter()
                .map(|node| node.handshake_state().remembered.as_millis())
                .max()
                .unwrap_or(0),
            exact_floor: join_options.floor.is_some(),
        }
    }

    /// Probes every node without writing anything.
    pub(crate) async fn survey(&self) -> Survey {
        let peeked = self.request_all(|node| async move { node.peek().await }).await;
        self.survey_of(peeked.iter().map(|line| line.answer.as_ref().ok()))
    }

    /// Whether these replies, one for each node, should make a client start a rejoin.
    pub(crate) fn needs_rejoin(&self, handshakes: &[Option<&HandshakeReply>]) -> bool {
        self.survey_of(handshakes.iter().copied()).needs_rejoin()
    }

    /// Takes one item for each node: `None` if it did not respond.
    pub(super) fn survey_of<'a>(
        &self,
        handshakes: impl Iterator<Item = Option<&'a HandshakeReply>>,
    ) -> Survey {
        let handshakes: Vec<_> = handshakes.collect();
        let probes = handshakes.iter().map(|handshake| handshake.map(|handshake| handshake.probe.clone()));
        let history = |node: NodeId| Some((node, handshakes[node.index()]?.history.clone()));
        let histories = self.quorum.all().iter().filter_map(history).collect();
        Survey::with_histories(self.rejoin(self.join_options()), probes.collect(), histories)
    }

    /// Raises the token floor of the voting nodes, and can declare their restarts safe.
    pub(crate) async fn amend(&self, floor: u64, trust_restarts: bool) -> Report {
        let amended = self.request_all(|node| async move { node.amend(floor, trust_restarts).await }).await;
        let voting = |votes| if votes { NodeAnswer::Ready } else { NodeAnswer::Empty };
        self.report(amended.iter().map(|line| line.answer.clone().map_or_else(NodeAnswer::Failed, voting)))
    }

    /// Asks all nodes at once, and waits for all answers.
    pub(crate) async fn request_all<T: Send + 'static, F>(
        &self,
        request: impl Fn(Arc<Node>) -> F,
    ) -> Report<Result<T, NodeError>>
    where
        F: Future<Output = Result<T, NodeError>> + Send + 'static,
    {
        let mut answers: Vec<_> = self.request_each(self.quorum.all(), request).collect().await;
        answers.sort_by_key(|(node, _)| *node);
        self.report(answers.into_iter().map(|(_, answer)| answer))
    }

    /// Sends a request to these nodes at once, each [with a timeout](Self::with_timeout). Yields the replies
    /// as they arrive.
    pub(crate) fn request_each<T: Send + 'static, F>(
        &self,
        nodes: NodeSet,
        request: impl Fn(Arc<Node>) -> F,
    ) -> Answers<'_, T>
    where
        F: Future<Output = Result<T, NodeError>> + Send + 'static,
    {
        self.request_each_within(nodes, self.settings.node_timeout, request)
    }

    /// Like [`request_each`](Self::request_each), with `timeout` in place of the node timeout.
    pub(crate) fn request_each_within<T: Send + 'static, F>(
        &self,
        nodes: NodeSet,
        timeout: Duration,
        request: impl Fn(Arc<Node>) -> F,
    ) -> Answers<'_, T>
    where
        F: Future<Output = Result<T, NodeError>> + Send + 'static,
    {
        let round = self.identities.departures();
        let one = |id: NodeId| {
            let node = &self.nodes[id.index()];
            let pending_reply = request(Arc::clone(node)).boxed();
            let counted = move |answer| self.identities.check_round(id, round).map(|()| answer);
            async move { (id, self.within(timeout, node, pending_reply).await.flatten().and_then(counted)) }
                .boxed()
        };
        nodes.iter().map(one).collect()
    }

    /// [Asks](Self::request_each) these nodes for the values of some keys.
    pub(crate) fn get(
        &self,
        nodes: NodeSet,
        keys: impl IntoIterator<Item = String>,
    ) -> Answers<'_, Vec<Value>> {
        let keys: Arc<[String]> = keys.into_iter().collect();
        self.request_each(nodes, |node| {
            let keys = Arc::clone(&keys);
            async move { node.get(&keys).await }
        })
    }

    /// [Waits](Wait) for one node's reply. The request continues after the timeout, because a dead connection
    /// is detected by an unanswered request, and that takes longer than the node timeout.
    pub(crate) async fn with_timeout<T: Send + 'static>(
        &self,
        node: &Node,
        pending_reply: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, NodeError> {
        self.within(self.settings.node_timeout, node, pending_reply).await
    }

    async fn within<T: Send + 'static>(
        &self,
        timeout: Duration,
        node: &Node,
        pending_reply: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, NodeError> {
        self.connect().await;
        let mut pending_reply = self.executor.spawn(pending_reply);
        let mut wait = Wait::new(self.clock.now(), timeout);
        loop {
            match tokio::time::timeout(timeout, &mut pending_reply).await {
                Ok(answer) => return answer.map_err(|_| self.timed_out()),
                Err(_) => self.prolong(&mut wait, node)?,
            }
        }
    }

    /// Whether a call could fail only because name lookups, TLS or a credentials provider are slow.
    pub(crate) fn needs_connections(&self) -> bool {
        let links = || self.nodes.iter().map(|node| &node.link);
        links().any(|link| link.has_slow_steps)
            && !self.quorum.is_reached_by(links().filter(|link| link.current().is_some()).count())
    }

    /// If connecting can be slow, waits until a quorum is connected or cannot be. Node timeouts and a lease's
    /// validity start afterwards.
    pub(crate) async fn connect(&self) {
        if !self.needs_connections() {
            return;
        }
        let mut open: FuturesUnordered<_> =
            self.nodes.iter().map(|node| node.link.connect().boxed()).collect();
        let mut connected = 0;
        let started = self.clock.now();
        while !self.quorum.is_reached_by(connected) && self.quorum.is_reached_by(connected + open.len()) {
            connected += usize::from(open.next().await == Some(true));
        }
        // If the quorum was slow to connect, wait briefly for the other nodes, so that equally slow ones are
        // not reported as unreachable.
        if self.clock.now().since(started) > self.limits.connect {
            let _ = tokio::time::timeout(self.limits.idle_reply, open.count()).await;
        }
    }

    /// For work that needs more than a quorum: waits for the name lookups, TLS and credentials of each of
    /// these nodes.
    pub(crate) fn connect_all(&self, nodes: NodeSet) -> BoxFuture<'_, ()> {
        let links = self.nodes.iter().filter(|node| nodes.contains(node.id) && node.link.has_slow_steps);
        join_all(links.map(|node| node.link.connect()).collect::<Vec<_>>()).map(drop).boxed()
    }

    pub(crate) fn is_setting_up(&self) -> bool {
        self.nodes.iter().any(|node| node.link.is_setting_up())
    }

    /// Adds the reason for each silent node whose connection is still being prepared.
    pub(crate) fn explain(&self, mut report: Report) -> Report {
        for id in report.nodes_with(&NodeAnswer::Silent).iter() {
            if let Some(error) = self.nodes[id.index()].link.delay() {
                report.set(id, NodeAnswer::Failed(error));
            }
        }
        report
    }

    pub(crate) fn wait(&self) -> Wait {
        Wait::new(self.clock.now(), self.settings.node_timeout)
    }

    /// Extends an expired wait if the node's connection has made progress, and otherwise fails.
    pub(crate) fn prolong(&self, wait: &mut Wait, node: &Node) -> Result<(), NodeError> {
        let goes_on = wait.prolong(self.clock.now(), |then| node.link.advanced_since(then));
        if goes_on { Ok(()) } else { Err(node.link.delay().unwrap_or_else(|| self.timed_out())) }
    }

    fn timed_out(&self) -> NodeError {
        NodeError::NoAnswer(format!("timed out after {:?}", self.settings.node_timeout))
    }

    /// One answer for each node, in their order.
    pub(crate) fn report<T>(&self, answers: impl IntoIterator<Item = T>) -> Report<T> {
        let line = |(node, answer): (&Arc<Node>, T)| NodeReport {
            node: node.id,
            address: node.address.clone(),
            answer,
        };
        self.nodes.iter().zip(answers).map(line).collect()
    }

    /// A report in which no node has answered.
    pub(crate) fn silent_report(&self) -> Report {
        self.report(std::iter::repeat(NodeAnswer::Silent))
    }

    /// Waits for the scans that are converting the leases of older clients.
    pub(crate) async fn finish_conversion(&self) {
        for node in self.nodes.iter() {
            drop(node.converting.lock().await);
        }
    }
}
