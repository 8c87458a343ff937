//! The short session that extends, checks or ends a lease that is known only by its owner value.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, join, try_join3};
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Span;

use super::client::Redlock;
use super::exchange::Exchange;
use super::open_releases::OpenReleases;
use super::table::{Outbox, SessionHandler, SessionInput, await_replies};
use crate::backend::redlock::nodes::{Cluster, Node, NodePipeline};
use crate::backend::redlock::recovery::Joins;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::{Answer, Pipeline, ReleaseNotice, SessionRequest};
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::connection::patience::Wait;
use crate::proto::redlock::{Config, Input, Mode, Operation, Output, Reply, Session};
use crate::proto::rejoin::Signs;
use crate::proto::{Event, NodeId, NodeSet, Owner, Round, Timestamp, Ttl};

/// The minimum number of times that a release is sent to a failing node. A longer TTL raises it to one for
/// each second of the TTL.
const RELEASE_ROUNDS: u8 = 16;

/// Node timeouts for which a release waits, so that connections can be set up and nodes can rejoin.
const RELEASE_TIMEOUT_FACTOR: u32 = 4;

/// Which replies a call waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AwaitedReplies {
    /// Only those that are needed for the outcome.
    Quorum,
    /// The same, but within the node timeout: the caller can do without an outcome.
    PromptQuorum,
    /// Those of all nodes, so that the report is complete.
    All,
}

/// The result of a call, as far as it is known when the caller stops waiting.
#[derive(Clone)]
pub(super) struct OwnerCallResult {
    pub(super) outcome: Option<Event>,
    pub(super) report: Report,
    pub(super) rejoin_signs: Signs,
    pub(super) is_final: bool,
}

struct OwnerSession {
    exchange: Exchange,
    joins: Arc<Joins>,
    open_releases: Arc<OpenReleases>,
    /// Whether [`SessionInput::ReleaseEnded`] is yet to come.
    awaits_release: bool,
    /// The caller's owner value, if its keys may still have to be converted.
    unconverted: Option<Owner>,
    wait_for: AwaitedReplies,
    /// The request under way at each node, by serial number. The session itself sets no time limit.
    waits: Vec<Option<(u32, Wait)>>,
    /// Until when an extension or a check that has no outcome waits beyond those limits.
    patient_until: Timestamp,
    /// The round whose answers the report shows.
    round: Option<Round>,
    result: OwnerCallResult,
    result_sender: Option<oneshot::Sender<OwnerCallResult>>,
    span: Span,
    tracked: Option<TaskTrackerToken>,
}

impl Redlock {
    /// Runs a session, and returns once its outcome is known. The session finishes in the background, even if
    /// the caller is cancelled.
    pub(super) async fn call(
        &self,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        notice: ReleaseNotice,
        wait_for: AwaitedReplies,
        begin: impl FnOnce(&Config, Owner, Timestamp, &mut Vec<Output>) -> Session + Send + 'static,
    ) -> OwnerCallResult {
        let cluster = &self.cluster;
        let (result_sender, result_receiver) = oneshot::channel();
        let node_timeout = cluster.settings.node_timeout * RELEASE_TIMEOUT_FACTOR;
        let rounds = u8::try_from(ttl.as_duration().as_secs()).unwrap_or(u8::MAX).max(RELEASE_ROUNDS);
        let config = self.config(ttl, rounds);
        let extension_timeout = config.extension_timeout(ttl);
        let config = Config { node_timeout, ..config };
        let is_patient = wait_for != AwaitedReplies::PromptQuorum;
        let undecided = OwnerCallResult {
            outcome: None,
            report: cluster.silent_report(),
            rejoin_signs: Signs::default(),
            is_final: false,
        };
        let keys = cluster.keys(lock_name);
        let joins = Arc::clone(&self.joins);
        let result = undecided.clone();
        let span = Span::current();
        let open_releases = Arc::clone(&self.open_releases);
        let new_session = move |cluster: &Arc<Cluster>| OwnerSession {
            // Do not pipeline a release, since it might then be resent under the same serial number. A late
            // reply to a copy that timed out could be mistaken for the reply to the new one.
            exchange: Exchange {
                pipelines_release: false,
                is_patient,
                notice: Some(notice),
                ..Exchange::new(cluster, keys, config, |config, out| {
                    begin(config, stored_owner(cluster, owner), cluster.clock.now(), out)
                })
            },
            joins,
            open_releases,
            awaits_release: false,
            unconverted: (stored_owner(cluster, owner) != owner).then_some(owner),
            wait_for,
            waits: vec![None; cluster.nodes.len()],
            patient_until: if is_patient {
                cluster.clock.now() + extension_timeout
            } else {
                Timestamp::ORIGIN
            },
            round: None,
            result,
            result_sender: Some(result_sender),
            span,
            tracked: Some(cluster.tasks.token()),
        };
        let _handle = if cluster.needs_connections() {
            // Connect in a task of its own, so that the session starts even if the caller is cancelled.
            let drivers = Arc::clone(&self.drivers);
            let cluster = Arc::clone(cluster);
            let starting = self.cluster.tasks.spawn(async move {
                cluster.connect().await;
                drivers.start(Box::new(new_session(&cluster)), &cluster)
            });
            starting.await.ok()
        } else {
            Some(self.drivers.start(Box::new(new_session(cluster)), cluster))
        };
        result_receiver.await.unwrap_or(undecided)
    }
}

impl SessionHandler for OwnerSession {
    fn handle(&mut self, input: SessionInput, outbox: &mut Outbox) {
        // Collect the requests separately, because `route` keeps some of them out of the flush.
        let mut unrouted = Outbox::default();
        match input {
            SessionInput::Start(id) => {
                self.exchange.latest_id.session = id;
                self.perform_outputs(&mut unrouted);
            }
            SessionInput::Answer(node, serial, answer) => self.receive(node, serial, answer, &mut unrouted),
            SessionInput::Time => {
                self.time_out_requests(&mut unrouted);
                self.input(Input::Wake, &mut unrouted);
            }
            SessionInput::ReleaseEnded => {
                self.awaits_release = false;
                self.input(Input::ReleaseUnderWay(false), &mut unrouted);
            }
            SessionInput::Command(_) | SessionInput::Joined(..) | SessionInput::NodeReturned(_) => return,
        }
        outbox.futures.append(&mut unrouted.futures);
        self.update_waits();
        for (request, to) in unrouted.requests {
            self.route(request, to, outbox);
        }
        if self.is_result_due()
            && let Some(result_sender) = self.result_sender.take()
        {
            self.result.is_final = self.exchange.session.is_final();
            outbox.reply(result_sender, self.result.clone());
        }
        // A drain waits for the requests under way and for a deferred release, but not for repetitions.
        if self.result_sender.is_none() && self.exchange.is_idle() && !self.awaits_release {
            self.tracked = None;
        }
    }

    fn deadline(&self) -> Option<Timestamp> {
        let limits = self.waits.iter().flatten().map(|(_, wait)| wait.until().max(self.earliest_timeout()));
        limits.chain(self.exchange.session.poll_timeout(&self.exchange.config)).min()
    }

    fn is_over(&self) -> bool {
        self.deadline().is_none() && !self.awaits_release
    }
}

impl OwnerSession {
    /// No request times out earlier. Once the outcome is known, a dead node costs only the node timeout.
    fn earliest_timeout(&self) -> Timestamp {
        let is_undecided = self.result.outcome.is_none() && matches!(self.round, Some(Round::Extend(_)));
        if is_undecided { self.patient_until } else { Timestamp::ORIGIN }
    }

    /// Fails the requests whose wait has ended, unless their connection has made progress.
    fn time_out_requests(&mut self, outbox: &mut Outbox) {
        let cluster = Arc::clone(&self.exchange.cluster);
        for node in cluster.nodes.iter() {
            // Ask for each node, because an earlier timeout may have decided the outcome.
            let earliest = self.earliest_timeout();
            let Some((serial, wait)) = &mut self.waits[node.id.index()] else { continue };
            if cluster.clock.now() < wait.until().max(earliest) {
                continue;
            }
            if let Err(error) = cluster.prolong(wait, node) {
                let serial = *serial;
                // Even a request that still waits for its connection may yet be executed.
                let answer = Answer::new(Reply::Unknown, NodeAnswer::Failed(error));
                self.receive(node.id, serial, answer, outbox);
            }
        }
    }

    /// Begins a wait for each request that has just been sent, and ends those of answered requests.
    fn update_waits(&mut self) {
        for (wait, lane) in self.waits.iter_mut().zip(&self.exchange.lanes) {
            let in_flight = lane.first().map(|sent| sent.request.id.serial);
            let awaited = wait.map(|(serial, _)| serial);
            if in_flight != awaited {
                *wait = in_flight.map(|serial| (serial, self.exchange.cluster.wait()));
            }
        }
    }

    /// Whether the caller has all that it waits for, or nothing more will come.
    fn is_result_due(&self) -> bool {
        let has_silent_node = self.result.report.count(|answer| *answer == NodeAnswer::Silent) > 0;
        let lacks_replies = self.wait_for == AwaitedReplies::All && has_silent_node;
        let is_complete = self.result.outcome.is_some() && !lacks_replies;
        is_complete || self.is_over()
    }

    fn receive(&mut self, node: NodeId, serial: u32, mut answer: Answer, outbox: &mut Outbox) {
        // This session never pipelines a release, so there is no second reply to handle.
        let (round, _) = self.exchange.receive(node, serial, &mut answer, &self.span, outbox);
        let Some(round) = round else { return };
        let Answer { reply, answer, .. } = answer;
        if Some(round) == self.round {
            self.record_answer(node, reply, answer);
        }
        // The session must learn of this client's own release before it receives the tombstone (`R31`).
        if reply == Reply::Tombstone && !self.awaits_release {
            self.report_open_release(outbox);
        }
        self.input(Input::Reply { node, round, reply }, outbox);
    }

    /// Adds a node's answer to the caller's result, and starts a rejoin if it suggests one.
    fn record_answer(&mut self, node: NodeId, reply: Reply, mut answer: NodeAnswer) {
        let Config { mode, quorum, .. } = self.exchange.config;
        if mode == Mode::Fenced {
            let suggests_rejoin = self.result.rejoin_signs.observe(node, reply);
            if suggests_rejoin {
                self.joins.start();
            }
            // The session ignores a non-voting node, so the report must not show it as a vote against the
            // lease.
            let is_non_voter = matches!(reply, Reply::Ended { epoch: None, .. }) && quorum.nodes() > 1;
            if is_non_voter && answer == NodeAnswer::NotMine {
                answer = NodeAnswer::Empty;
            }
        }
        // The reply to a repeated release must not overwrite the first success.
        if self.result.report.answer(node) != Some(&NodeAnswer::Released) {
            self.result.report.set(node, answer);
        }
    }

    /// If the client awaits its own release of this lease, tells the session now, and again at that outcome.
    fn report_open_release(&mut self, outbox: &mut Outbox) {
        let Some(ended) = self.open_releases.ended(self.exchange.session.owner()) else { return };
        let id = self.exchange.latest_id.session;
        outbox.futures.push(Box::pin(ended.map(move |()| vec![(id, SessionInput::ReleaseEnded)])));
        self.awaits_release = true;
        self.input(Input::ReleaseUnderWay(true), outbox);
    }

    fn input(&mut self, input: Input, outbox: &mut Outbox) {
        let Exchange { cluster, config, session, outputs, .. } = &mut self.exchange;
        session.handle(config, cluster.clock.now(), input, outputs);
        self.perform_outputs(outbox);
    }

    fn perform_outputs(&mut self, outbox: &mut Outbox) {
        for output in std::mem::take(&mut self.exchange.outputs) {
            match output {
                Output::Send { to, round, operation } => {
                    self.round.get_or_insert(round);
                    self.exchange.send(to, round, operation, &self.span, outbox);
                }
                Output::Event(event) => self.result.outcome = Some(event),
            }
        }
    }

    /// Adds a request to the flush, unless it needs commands of its own.
    fn route(&self, request: Arc<SessionRequest>, to: NodeSet, outbox: &mut Outbox) {
        let is_classic_check = matches!(request.operation, Operation::CheckClassic { .. });
        if self.unconverted.is_none() && !is_classic_check {
            return outbox.requests.push((request, to));
        }
        for id in to.iter() {
            let node = Arc::clone(&self.exchange.cluster.nodes[id.index()]);
            let pending_reply = send_singly(node, Arc::clone(&request), self.unconverted);
            let answers = Box::pin(async { vec![pending_reply.await.unwrap_or_else(Answer::failed)] });
            outbox.futures.push(await_replies(id, std::slice::from_ref(&request), answers));
        }
    }
}

/// Sends a request outside the flush, after converting the node's key if necessary.
async fn send_singly(
    node: Arc<Node>,
    request: Arc<SessionRequest>,
    unconverted: Option<Owner>,
) -> Result<Answer, NodeError> {
    if let Some(owner) = unconverted {
        node.convert_lease(&request, owner).await?;
    }
    let Operation::CheckClassic { owner } = request.operation else {
        let node_pipeline = NodePipeline::new(&node, &Pipeline::new(vec![request]), node.context.clock.now());
        return Ok(node_pipeline.send().await.remove(0));
    };
    match read_holder(node, Arc::clone(&request.keys), request.patience).await? {
        Some((holder, remaining_ttl)) if holder == owner => {
            Ok(Answer::new(Reply::Held { remaining_ttl, epoch: None }, NodeAnswer::Ready))
        }
        _ => Ok(Answer::new(Reply::NotMine, NodeAnswer::NotMine)),
    }
}

/// The value of the owner's key on the nodes.
pub(super) fn stored_owner(cluster: &Cluster, owner: Owner) -> Owner {
    if cluster.settings.mode == Mode::Fenced { owner.converted() } else { owner }
}

/// Reads the owner of a lock key, and its remaining TTL in milliseconds.
pub(super) async fn read_holder(
    node: Arc<Node>,
    keys: Arc<Keys>,
    patience: Option<Duration>,
) -> Result<Option<(Owner, u64)>, NodeError> {
    let node = &node;
    let keys = &keys;
    // Read the value before and after `PTTL`, to be sure that the TTL belongs to this owner.
    let reading = |connection: Connection, _| async move {
        let value = || connection.query::<Option<Vec<u8>>>(("GET", &keys.lock));
        let read = try_join3(value(), connection.query::<i64>(("PTTL", &keys.lock)), value());
        let (read, checked) = join(read, node.check_server(&connection)).await;
        let read = read?;
        checked?;
        Ok::<_, Fault>(read)
    };
    let (before, ttl_ms, after) = node.link.repeatable(patience, reading).await?;
    if before != after {
        return Ok(None);
    }
    // `PTTL` is negative if the key is missing or never expires.
    let Ok(ttl_ms) = u64::try_from(ttl_ms) else { return Ok(None) };
    let owner = before.and_then(|value| String::from_utf8(value).ok()?.parse().ok());
    Ok(owner.map(|owner| (owner, ttl_ms)))
}
