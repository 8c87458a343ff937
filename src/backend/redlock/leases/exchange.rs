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
    /// The round whose replies are being counted.
    pub(super) counted_round: Round,
    /// The number of departures when that round began (`R29`).
    pub(super) departures: Departures,
}

/// A request to one node.
pub(super) struct NodeRequest {
    node: NodeId,
    round: Round,
    pub(super) request: Arc<SessionRequest>,
    span: Span,
}

impl NodeRequest {
    /// Marks the request's span as failed if the answer is an error.
    fn note_answer(&self, answer: &Answer) {
        if let NodeAnswer::Failed(error) = &answer.answer {
            spans::fail(&self.span, error.kind());
        }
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
            counted_round: Round::Grant,
            departures: cluster.identities.departures(),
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
        if begins_round(self.counted_round, round) {
            self.counted_round = round;
            self.departures = self.cluster.identities.departures();
        }
        let notice = self.notice.unwrap_or_else(|| ReleaseNotice { max_counter: self.session.max_counter() });
        // A holder that restores its key does not queue.
        let precedence = if round == Round::Grant { self.precedence.clone() } else { Precedence::Unordered };
        self.latest_id.serial = self.latest_id.serial.wrapping_add(1);
        let ttl = match operation {
            Operation::Extend { ttl, .. } | Operation::Renew { ttl, .. } => ttl,
            _ => self.config.ttl,
        };
        let waits_for_slow_nodes = self.is_patient && matches!(round, Round::Extend(_));
        let patience = waits_for_slow_nodes.then(|| reply_limit(ttl));
        let request = Arc::new(SessionRequest::new(
            self.latest_id,
            &self.keys,
            operation,
            notice,
            precedence,
            patience,
        ));
        for node in to.iter() {
            let queued = NodeRequest { node, round, request: Arc::clone(&request), span: Span::none() };
            // The lane holds a request back while it could overtake an earlier one (`R12`).
            if let Some(next) = self.lanes[node.index()].push(queued, self.pipelines_release) {
                start(next, &self.cluster, span, outbox);
            }
        }
    }

    /// Matches a reply with its request, and sends the node's next request. Returns the reply's round if the
    /// session may receive the reply now. Also returns the reply to a pipelined release, if that arrived
    /// early and was held back until now.
    pub(super) fn receive(
        &mut self,
        node: NodeId,
        serial: u32,
        answer: &mut Answer,
        span: &Span,
        outbox: &mut Outbox,
    ) -> (Option<Round>, Option<Box<(NodeRequest, Answer)>>) {
        if let Err(error) = self.cluster.identities.check_round(node, self.departures) {
            answer.discount(&error);
        }
        let lane = &mut self.lanes[node.index()];
        let mut round = None;
        if let Some(answered) = lane.answer(|sent| sent.request.id.serial == serial, answer) {
            answered.note_answer(answer);
            round = Some(answered.round);
        }
        let early_release = lane.early_release();
        if let Some((release, its_answer)) = early_release.as_deref() {
            release.note_answer(its_answer);
        }
        if let Some(next) = lane.next(self.pipelines_release) {
            start(next, &self.cluster, span, outbox);
        }
        (round, early_release)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.lanes.iter().all(Lane::is_idle)
    }
}

/// Adds a node's request to the next flush.
fn start(sent: &mut NodeRequest, cluster: &Cluster, span: &Span, outbox: &mut Outbox) {
    if !span.is_none() {
        let address = &cluster.nodes[sent.node.index()].address;
        sent.span = span.in_scope(|| spans::request("redis", address, sent.request.name()));
    }
    // The nodes of one request share an entry, so that it is encoded only once.
    match outbox.requests.last_mut() {
        Some((request, to)) if Arc::ptr_eq(request, &sent.request) => {
            to.insert(sent.node);
        }
        _ => outbox.requests.push((Arc::clone(&sent.request), NodeSet::only(sent.node))),
    }
}
