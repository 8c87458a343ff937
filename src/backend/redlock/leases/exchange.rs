//! One [`Session`] and its requests to the nodes. The session makes every decision about the lock.

use std::sync::Arc;

use tracing::Span;

use super::table::Outbox;
use crate::backend::redlock::nodes::Cluster;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::{Answer, Precedence, ReleaseNotice, RequestId, SessionRequest};
use crate::lease::report::NodeAnswer;
use crate::proto::connection::lane::{Lane, Ordered};
use crate::proto::connection::patience::reply_limit;
use crate::proto::connection::servers::{Departures, begins_round};
use crate::proto::redlock::{Config, Operation, Output, Session};
use crate::proto::{NodeId, NodeSet, Round};
use crate::spans;

pub(super) struct Exchange {
    pub(super) cluster: Arc<Cluster>,
    pub(super) config: Config,
    /// Boxed separately, because allocations above a kilobyte are slow.
    pub(super) session: Box<Session>,
    /// Outputs of the session that have not been performed yet.
    pub(super) outputs: Vec<Output>,
    pub(super) keys: Arc<Keys>,
    pub(super) lanes: Vec<Lane<NodeRequest, Answer>>,
    pub(super) latest_id: RequestId,
    /// Whether a release may be sent behind an unanswered request.
    pub(super) pipelines_release: bool,
    /// Whether an extension or a check waits for slow nodes (`R32`).
    pub(super) is_patient: bool,
    /// How its grants relate to the wait list.
    pub(super) precedence: Precedence,
    /// The notice for waiters that a release carries. By default it has the largest counter that the session
    /// has seen.
    pub(super) notice: Option<ReleaseNotice>,
    /// The round whose replies are being counted, and the number of departures when it began (`R29`).
    pub(super) counting: (Round, Departures),
}

/// A request to one node.
pub(super) struct NodeRequest {
    node: NodeId,
    round: Round,
    pub(super) request: Arc<SessionRequest>,
    span: Span,
}

impl NodeRequest {
    fn end(&self, answer: &Answer) -> Round {
        if let NodeAnswer::Failed(error) = &answer.answer {
            spans::fail(&self.span, error.kind());
        }
        self.round
    }
}

impl Ordered for NodeRequest {
    fn round(&self) -> Round {
        self.round
    }

    fn connection(&self) -> Option<u64> {
        self.request.queued(self.node)
    }
}

impl Exchange {
    pub(super) fn new(
        cluster: &Arc<Cluster>,
        keys: Keys,
        config: Config,
        begin: impl FnOnce(&Config, &mut Vec<Output>) -> Session,
    ) -> Self {
        let mut outputs = Vec::new();
        Self {
            cluster: Arc::clone(cluster),
            session: Box::new(begin(&config, &mut outputs)),
            config,
            outputs,
            keys: Arc::new(keys),
            lanes: cluster.nodes.iter().map(|_| Lane::default()).collect(),
            latest_id: RequestId { session: 0, serial: 0 },
            pipelines_release: true,
            is_patient: true,
            precedence: Precedence::Unordered,
            notice: None,
            counting: (Round::Grant, cluster.identities.departures()),
        }
    }

    /// Performs an [`Output::Send`]. The requests' spans are children of `span`.
    pub(super) fn send(
        &mut self,
        to: NodeSet,
        round: Round,
        operation: Operation,
        span: &Span,
        outbox: &mut Outbox,
    ) {
        if begins_round(self.counting.0, round) {
            self.counting = (round, self.cluster.identities.departures());
        }
        let notice = self.notice.unwrap_or_else(|| ReleaseNotice { max_counter: self.session.max_counter() });
        // A holder that restores its key does not queue.
        let precedence = if round == Round::Grant { self.precedence.clone() } else { Precedence::Unordered };
        self.latest_id.serial = self.latest_id.serial.wrapping_add(1);
        let ttl = match operation {
            Operation::Extend { ttl, .. } | Operation::Renew { ttl, .. } => ttl,
            _ => self.config.ttl,
        };
        let patience = (self.is_patient && matches!(round, Round::Extend(_))).then(|| reply_limit(ttl));
        let request = Arc::new(SessionRequest::new(
            self.latest_id,
            &self.keys,
            operation,
            notice,
            precedence,
            patience,
        ));
        for node in to.iter() {
            let sent = NodeRequest { node, round, request: Arc::clone(&request), span: Span::none() };
            if let Some(sent) = self.lanes[node.index()].push(sent, self.pipelines_release) {
                start(sent, &self.cluster, span, outbox);
            }
        }
    }

    /// Matches a reply with its request, and sends the node's next request. Returns the reply's round if the
    /// session may receive the reply now. Also returns the reply to a pipelined release, if that arrived
    /// early and was held back until now.
    pub(super) fn receive(
        &mut self,
        (node, serial, answer): (NodeId, u32, &mut Answer),
        span: &Span,
        outbox: &mut Outbox,
    ) -> (Option<Round>, Option<Box<(NodeRequest, Answer)>>) {
        if let Err(error) = self.cluster.identities.check_round(node, self.counting.1) {
            answer.discount(&error);
        }
        let lane = &mut self.lanes[node.index()];
        let round = lane.answer(|sent| sent.request.id.serial == serial, answer).map(|sent| sent.end(answer));
        let release = lane.early_release().inspect(|early| _ = early.0.end(&early.1));
        if let Some(sent) = lane.next(self.pipelines_release) {
            start(sent, &self.cluster, span, outbox);
        }
        (round, release)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.lanes.iter().all(Lane::is_idle)
    }
}

fn start(sent: &mut NodeRequest, cluster: &Cluster, span: &Span, outbox: &mut Outbox) {
    if !span.is_none() {
        let address = &cluster.nodes[sent.node.index()].address;
        sent.span = span.in_scope(|| spans::request("redis", address, sent.request.name()));
    }
    match outbox.requests.last_mut() {
        Some((request, to)) if Arc::ptr_eq(request, &sent.request) => drop(to.insert(sent.node)),
        _ => outbox.requests.push((Arc::clone(&sent.request), NodeSet::only(sent.node))),
    }
}
