//! The session of an attempt, and of the lease that it wins, as its caller sees it.
//!
//! It stays in the driver's table after its caller has gone, for as long as there are keys to remove.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client::Redlock;
use super::exchange::Exchange;
use super::restart_monitor::{MonitorGuard, RestartMonitor};
use super::table::{Outbox, SessionHandler, SessionInput};
use crate::backend::AcquireOptions;
use crate::backend::redlock::wire::{Answer, Delivery, Precedence};
use crate::lease::error::ExtendError;
use crate::lease::recorder::SessionStep;
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Cause, Command, DriverLease, Label, Lease, PendingRelease, ReleaseReport};
use crate::proto::connection::lane::Lane;
use crate::proto::primitives::role::Role;
use crate::proto::redlock::{
    AcquireFailure, Config, Event, ExtendFailure, Input, LostReason, Operation, Output, Reply, Round, Session,
};
use crate::proto::rejoin::{Goal, Signs};
use crate::proto::{FencingToken, NodeId, NodeSet, Owner, Timestamp, Ttl};
use crate::spans::{self, CurrentSpan};

/// Why an attempt failed, and what every node said.
pub(super) struct AttemptFailure {
    pub(super) reason: AcquireFailure,
    pub(super) elapsed: Duration,
    pub(super) report: Report,
    /// Whether nodes must join.
    pub(super) rejoin_signs: Signs,
    pub(super) lost_a_reply: bool,
}

pub(super) type AttemptResult = Result<Lease, AttemptFailure>;

pub(super) struct LeaseSession {
    restart_monitor: Arc<RestartMonitor>,
    lock_name: String,
    /// The label to write after the acquisition.
    label_text: Option<Arc<str>>,
    is_term: bool,
    /// The requested TTL, and whether the lease still has a shorter initial one.
    ttl: Ttl,
    has_initial_ttl: bool,
    exchange: Exchange,
    start: Timestamp,
    /// Each node's latest reply.
    answers: Vec<NodeAnswer>,
    /// What the replies show of the nodes' epochs, since the attempt or the latest extension began.
    rejoin_signs: Signs,
    lost_a_reply: bool,
    /// Nodes that answered the first request without granting it.
    ungranted: NodeSet,
    /// Nodes that have not answered the first request.
    unanswered: NodeSet,
    /// Receives the result of the attempt. `None` once that is sent.
    result_sender: Option<oneshot::Sender<AttemptResult>>,
    lease: Option<DriverLease>,
    /// Keeps the restart monitor running while the lease is held.
    monitored: Option<MonitorGuard>,
    extending: Option<Extending>,
    /// Callers of `extend`, by round.
    extensions: Vec<(u32, oneshot::Sender<Result<(), ExtendError>>)>,
    released: Option<oneshot::Sender<ReleaseReport>>,
    /// Set from the drop of the guard until the release has completed or failed at one node. An attempt of
    /// this client that meets the old key meanwhile is repeated.
    pending_release: Option<PendingRelease>,
    /// The caller has called `keep`, so the keys are left to expire and no further round begins.
    kept: bool,
    current_span: CurrentSpan,
    /// The round that the current span covers.
    round: Round,
    /// The label as it is stored on the nodes.
    label: Option<Box<Label>>,
    label_write: Option<JoinHandle<()>>,
    /// A drain waits for this session.
    _tracked: TaskTrackerToken,
}

/// The latest extension. If it fails because the nodes must join first, it is repeated once they have.
#[derive(Clone, Copy)]
struct Extending {
    round: u32,
    ttl: Ttl,
    /// When its first round began, and when this one did.
    first: Timestamp,
    began: Timestamp,
    /// The round has failed, and [`SessionInput::Joined`] tells whether to repeat it.
    is_joining: bool,
}

impl SessionHandler for LeaseSession {
    fn handle(&mut self, input: SessionInput, outbox: &mut Outbox) {
        match input {
            SessionInput::Start(id) => self.exchange.latest_id.session = id,
            SessionInput::Answer(node, serial, mut answer) => {
                let (round, release) =
                    self.exchange.receive((node, serial, &mut answer), self.current_span.span(), outbox);
                if let Some(round) = round {
                    self.handle_reply(node, round, answer);
                }
                if let Some(release) = release {
                    self.perform_outputs(outbox);
                    self.handle_reply(node, Round::Release, release.1);
                }
            }
            // Only a session by owner value waits for another's release.
            SessionInput::ReleaseEnded => {}
            _ if self.kept => {}
            SessionInput::Command(command) => self.command(command),
            SessionInput::Time => self.input(Input::Wake),
            SessionInput::Joined(round, joined) => self.extend_again(round, joined, outbox),
            SessionInput::NodeReturned(node) => {
                let is_joining = self.extending.is_some_and(|latest| latest.is_joining);
                // A round in which this node has failed may wait long for a dead one.
                let has_failed = matches!(self.answers[node.index()], NodeAnswer::Failed(_))
                    && self.exchange.lanes[node.index()].is_idle();
                let is_extending = is_joining || (self.exchange.session.extending().is_some() && !has_failed);
                if self.monitored.is_some() && self.exchange.config.extend.is_some() && !is_extending {
                    self.input(Input::Extend { ttl: self.exchange.session.ttl(&self.exchange.config) });
                }
            }
        }
        self.perform_outputs(outbox);
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.exchange.session.poll_timeout(&self.exchange.config).filter(|_| !self.kept)
    }

    fn is_over(&self) -> bool {
        // Stay until all releases are delivered. The state machine can finish earlier, because it does not
        // wait for nodes that can have the key only as a rejoin's copy.
        self.kept && self.exchange.is_idle()
            || self.exchange.session.is_done() && !self.exchange.lanes.iter().any(Lane::is_releasing)
    }
}

impl LeaseSession {
    pub(super) fn new(
        Redlock { cluster, restart_monitor, .. }: &Redlock,
        AcquireOptions { lock_name, label, role, ttl, initial_ttl, .. }: &AcquireOptions,
        precedence: &Precedence,
        config: Config,
        owner: Owner,
        result_sender: oneshot::Sender<AttemptResult>,
    ) -> Box<Self> {
        let keys = cluster.keys(lock_name);
        let start = cluster.clock.now();
        let hint = cluster.counters.hint(keys.slot);
        let exchange =
            Exchange::new(cluster, keys, config, |config, out| Session::new(config, owner, hint, start, out));
        if let Some(recorder) = &cluster.settings.recorder {
            recorder.record_session(
                owner,
                SessionStep::Start { lock_name, config: &exchange.config, hint, now: start },
            );
            recorder.record_session(owner, SessionStep::Outputs(&exchange.outputs));
        }
        Box::new(Self {
            answers: vec![NodeAnswer::Silent; cluster.nodes.len()],
            current_span: CurrentSpan::new(spans::attempt(lock_name, owner)),
            _tracked: cluster.tasks.token(),
            unanswered: cluster.quorum.all(),
            restart_monitor: Arc::clone(restart_monitor),
            lock_name: lock_name.clone(),
            label_text: label.clone(),
            is_term: *role == Some(Role::Leader),
            ttl: *ttl,
            has_initial_ttl: initial_ttl.is_some(),
            exchange: Exchange { precedence: precedence.clone(), ..exchange },
            start,
            rejoin_signs: Signs::default(),
            lost_a_reply: false,
            ungranted: NodeSet::EMPTY,
            result_sender: Some(result_sender),
            lease: None,
            monitored: None,
            extending: None,
            extensions: Vec::new(),
            released: None,
            pending_release: None,
            kept: false,
            round: Round::Grant,
            label: None,
            label_write: None,
        })
    }

    fn input(&mut self, input: Input) {
        let Exchange { cluster, config, session, outputs, .. } = &mut self.exchange;
        let now = cluster.clock.now();
        let before = outputs.len();
        let recorder = cluster.settings.recorder.as_ref();
        recorder
            .inspect(|recorder| recorder.record_session(session.owner(), SessionStep::Input { now, input }));
        session.handle(config, now, input, outputs);
        if let Some(recorder) = recorder.filter(|_| outputs.len() > before) {
            recorder.record_session(session.owner(), SessionStep::Outputs(&outputs[before..]));
        }
    }

    /// Performs the session's outputs.
    fn perform_outputs(&mut self, outbox: &mut Outbox) {
        if self.exchange.outputs.is_empty() {
            return self.current_span.close_if_ended();
        }
        let mut outputs = std::mem::take(&mut self.exchange.outputs);
        let kept = self.kept;
        for output in outputs.drain(..).filter(|_| !kept) {
            match output {
                Output::Send { to, round, operation } => {
                    self.begin(round, operation);
                    self.exchange.send(to, round, operation, self.current_span.span(), outbox);
                }
                Output::Event(event) => {
                    self.current_span.span().clone().in_scope(|| self.handle_event(event, outbox))
                }
            }
        }
        self.exchange.outputs = outputs;
        self.current_span.close_if_ended();
    }

    /// Starts the bookkeeping and the span of an extension or a release, at its first request. The cleanup of
    /// a failed attempt stays in the attempt's span.
    fn begin(&mut self, round: Round, operation: Operation) {
        if let (Round::Extend(round), Operation::Renew { ttl, .. } | Operation::Extend { ttl, .. }) =
            (round, operation)
        {
            self.stop_waiting_for_join(ExtendFailure::NoQuorum);
            let began = self.exchange.cluster.clock.now();
            self.rejoin_signs = Signs::default();
            self.lease.iter().for_each(|lease| lease.tried_to_extend());
            self.extending = Some(Extending { round, ttl, first: began, began, is_joining: false });
        }
        let lock_name = &self.lock_name;
        let owner = self.exchange.session.owner();
        match round {
            _ if round == self.round || self.lease.is_none() => return,
            Round::Extend(_) => {
                self.current_span.begin(|| spans::extend(lock_name, owner));
                self.forget_successes();
            }
            Round::Release => self.current_span.begin(|| spans::release(lock_name, owner)),
            Round::Grant | Round::Confirm | Round::Restore(_) => return,
        }
        self.round = round;
    }

    /// Clears earlier grants and extensions, so that a report does not show them as replies to a new round.
    fn forget_successes(&mut self) {
        let granted =
            |answer: &&mut NodeAnswer| matches!(answer, NodeAnswer::Granted { .. } | NodeAnswer::Extended);
        self.answers.iter_mut().filter(granted).for_each(|answer| *answer = NodeAnswer::Silent);
    }

    fn handle_reply(&mut self, node: NodeId, round: Round, answer: Answer) {
        tracing::debug!(
            resource = self.lock_name,
            owner = self.exchange.session.owner().short(),
            node = self.exchange.cluster.nodes[node.index()].address,
            %round,
            answer = %answer.answer,
            "node answered"
        );
        // A repeated release finds no key, which must not overwrite the first success.
        if !matches!(
            (&self.answers[node.index()], &answer.answer),
            (NodeAnswer::Released, NodeAnswer::NotMine)
        ) {
            self.answers[node.index()] = answer.answer;
        }
        if round == Round::Release {
            self.pending_release = None;
        }
        if round == Round::Grant && !matches!(answer.reply, Reply::Vote(_)) {
            self.ungranted.insert(node);
        }
        if round == Round::Grant {
            self.unanswered.remove(node);
            self.leave_lists();
        }
        if round != Round::Release && self.rejoin_signs.observe(node, answer.reply) {
            self.restart_monitor.joins.start();
        }
        self.lost_a_reply |= answer.delivery == Delivery::ReplyLost;
        match answer.delivery {
            Delivery::Voided if round.sets_key() => self.input(Input::Voided(node)),
            Delivery::Twice | Delivery::ReplyLost if round.sets_key() => self.input(Input::Resent(node)),
            _ => {}
        }
        let Exchange { cluster, session, config, .. } = &self.exchange;
        let is_new = |node: &NodeId| cluster.nodes[node.index()].epoch().is_new(self.start);
        if round == Round::Release
            && session.asks_for_new_epoch(config)
            && let Some(node) = session.nodes_that_had_key().iter().find(is_new)
        {
            self.input(Input::NewEpoch(node));
        }
        self.input(Input::Reply { node, round, reply: answer.reply });
    }

    /// Once the lock is acquired, leaves the wait lists of the nodes that did not grant it. A node that
    /// grants the lock removes the waiter by itself. A refusal can arrive after the caller has kept the lease.
    fn leave_lists(&mut self) {
        let has_won = self.lease.is_some() || self.kept;
        if has_won && let Precedence::Listed(entry) = &self.exchange.precedence {
            entry.leave(std::mem::take(&mut self.ungranted));
            if self.unanswered.is_empty() {
                self.exchange.precedence = Precedence::Unordered;
            }
        }
    }

    fn command(&mut self, command: Option<Command>) {
        match command {
            Some(Command::Extend { ttl, done, span }) => {
                let before = self.exchange.session.extending();
                self.current_span.set_next(span);
                self.input(Input::Extend { ttl });
                if ttl == self.ttl && std::mem::take(&mut self.has_initial_ttl) {
                    self.input(Input::RaiseTtl);
                }
                match self.exchange.session.extending() {
                    Some(round) if Some(round) != before => self.extensions.push((round, done)),
                    _ => drop(done.send(Err(self.not_extended(ExtendFailure::Lost)))),
                }
                return;
            }
            Some(Command::Keep) => return self.keep(),
            Some(Command::Release { done, span }) => {
                self.released = Some(done);
                self.current_span.set_next(span);
            }
            Some(Command::GuardDropped(pending_release)) => self.pending_release = Some(pending_release),
            None => {}
        }
        self.monitored = None;
        self.stop_waiting_for_join(ExtendFailure::Released);
        if let Some(lease) = &self.lease {
            lease.lose(LostReason::Released);
            self.exchange.cluster.notifications.vacated(&self.exchange.keys.channel);
            self.forget_successes();
        }
        self.input(Input::Release);
    }

    /// Lets the lease expire instead of releasing it. Requests in flight are still awaited.
    fn keep(&mut self) {
        self.kept = true;
        // Make a drain wait for the label, because the holder's program may exit right after draining.
        if let Some(label_write) = self.label_write.take() {
            self.exchange.cluster.tasks.spawn(label_write);
        }
        if let Some(lease) = self.lease.take().map(DriverLease::leave) {
            tracing::info!(resource = self.lock_name, owner = lease.owner().short(), "kept");
            tokio::spawn(async move { lease.lost().await });
        }
    }

    /// Reports an event to the caller and to the log.
    fn handle_event(&mut self, event: Event, outbox: &mut Outbox) {
        let lock_name = self.lock_name.as_str();
        let clock = &self.exchange.cluster.clock;
        // Closures, so that these are computed only if the event is logged.
        let owner = || self.exchange.session.owner().short();
        let elapsed = || clock.now().since(self.start);
        match event {
            Event::Acquired { token, valid_until } => {
                tracing::info!(
                    resource = lock_name,
                    owner = owner(),
                    token = token.map(FencingToken::get),
                    validity = ?valid_until.since(clock.now()),
                    elapsed = ?elapsed(),
                    nodes = %self.report(),
                    "acquired"
                );
                let owner = self.exchange.session.owner();
                let clock = Arc::clone(clock);
                let cap = self.exchange.config.extend.map(|auto| self.start + auto.max_hold);
                let lease = Lease::new(lock_name.to_owned(), owner, token, valid_until, cap, clock);
                self.lease = Some(DriverLease::new(lease.clone()));
                self.monitored = Some(self.restart_monitor.add());
                self.current_span.end("acquired");
                self.finish_attempt(Ok(lease), outbox);
                let token = token.filter(|_| self.is_term);
                let label = |text| Label::new(text, self.exchange.cluster.clock.unix_micros());
                self.label = self.label_text.as_deref().map(|text| label(text).with_token(token).into());
                self.write_label(valid_until);
                self.leave_lists();
            }
            Event::Failed(reason) => {
                // The cleanup can outlast the wait. The entry's wait ends only once nothing refers to it.
                self.exchange.precedence = Precedence::Unordered;
                let report = self.report();
                let elapsed = elapsed();
                tracing::info!(resource = lock_name, owner = owner(), %reason, ?elapsed, nodes = %report, "not acquired");
                self.current_span.end(match reason {
                    AcquireFailure::Contended => "contended",
                    AcquireFailure::NoQuorum => "no_quorum",
                    AcquireFailure::ValidityExhausted => "too_slow",
                    AcquireFailure::GivenUp => "cancelled",
                });
                self.finish_attempt(
                    Err(AttemptFailure {
                        reason,
                        elapsed,
                        report,
                        rejoin_signs: self.rejoin_signs,
                        lost_a_reply: self.lost_a_reply,
                    }),
                    outbox,
                );
            }
            Event::Extended { round, valid_until } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(resource = lock_name, owner = owner(), round, ?validity, "extended");
                self.extension_ended(round, "extended");
                if let Some(lease) = &self.lease {
                    lease.prolong(valid_until);
                }
                self.write_label(valid_until);
                self.finish_extension(round, Ok(()));
                self.extending = None;
            }
            Event::NotExtended { round, reason } => {
                if reason != ExtendFailure::NoQuorum || !self.wait_for_join(round, outbox) {
                    self.extension_failed(round, reason);
                }
            }
            Event::Lost(reason) => {
                let report = self.report();
                self.log_loss(reason, &report);
                self.exchange.lanes.iter_mut().for_each(Lane::forget_extensions);
                if let Some(lease) = &self.lease {
                    lease.refused(report);
                    lease.lose(reason);
                }
                self.monitored = None;
                self.stop_waiting_for_join(ExtendFailure::Lost);
            }
            Event::Released(outcome) => {
                tracing::info!(resource = lock_name, owner = owner(), %outcome, nodes = %self.report(), "released");
                self.current_span.end(spans::released(outcome));
                if let Some(done) = self.released.take() {
                    outbox.woken +=
                        usize::from(done.send(ReleaseReport { outcome, report: self.report() }).is_ok());
                }
            }
        }
    }

    fn log_loss(&self, reason: LostReason, report: &Report) {
        let Exchange { cluster, config, session, .. } = &self.exchange;
        let cause = match self.lease.as_ref().and_then(|lease| lease.cause(reason)) {
            Some(Cause::Unreachable) => Some(Cause::of_no_quorum(report)),
            // With automatic extension, only a pause explains that no extension was tried.
            Some(Cause::NotExtended) if config.extend.is_some() => Some(Cause::Paused),
            // `explain_loss` asks the nodes, and logs a more precise cause.
            Some(Cause::Removed) => None,
            cause => cause,
        };
        let lock_name = self.lock_name.as_str();
        let owner = session.owner();
        let cause = cause.map(Cause::as_str);
        tracing::warn!(resource = lock_name, owner = owner.short(), %reason, cause, nodes = %report, "lost");
        if let (LostReason::QuorumGone, Some(lease)) = (reason, &self.lease) {
            cluster.explain_loss(lock_name, owner, lease.age().min(self.ttl.as_duration()));
        }
    }

    /// Postpones reporting a failed extension if a rejoin may let it succeed. Returns whether it was
    /// postponed.
    fn wait_for_join(&mut self, round: u32, outbox: &mut Outbox) -> bool {
        let latest =
            self.extending.as_mut().filter(|latest| latest.round == round && self.rejoin_signs.need_a_join());
        let Some(Extending { first, began, is_joining, .. }) = latest else { return false };
        *is_joining = true;
        let joins = Arc::clone(&self.restart_monitor.joins);
        let id = self.exchange.latest_id.session;
        let first = *first;
        let began = *began;
        outbox.futures.push(Box::pin(async move {
            vec![(
                id,
                SessionInput::Joined(round, joins.wait_for_voters(Goal::Extend, first, began, None).await),
            )]
        }));
        self.extension_ended(round, "no_quorum");
        true
    }

    /// Reports the failure that was held back, if there is one.
    fn stop_waiting_for_join(&mut self, reason: ExtendFailure) {
        if let Some(extending) = self.extending.take_if(|extending| extending.is_joining) {
            self.extension_failed(extending.round, reason);
        }
    }

    fn extend_again(&mut self, round: u32, joined: bool, outbox: &mut Outbox) {
        let Some(failed) = self.extending.take_if(|latest| latest.round == round) else { return };
        if joined {
            self.input(Input::Extend { ttl: failed.ttl });
            self.perform_outputs(outbox);
        }
        let Some(again) = &mut self.extending else {
            return self.extension_failed(round, ExtendFailure::NoQuorum);
        };
        again.first = failed.first;
        self.extensions.iter_mut().filter(|(of, _)| *of == round).for_each(|(of, _)| *of = again.round);
    }

    fn extension_failed(&mut self, round: u32, reason: ExtendFailure) {
        let lock_name = self.lock_name.as_str();
        let owner = || self.exchange.session.owner().short();
        let report = self.report();
        let cause = (reason == ExtendFailure::NoQuorum).then(|| Cause::of_no_quorum(&report).as_str());
        if reason != ExtendFailure::Released {
            tracing::warn!(resource = lock_name, owner = owner(), round, %reason, cause, nodes = %report, "not extended");
        }
        if let Some(lease) = &self.lease {
            lease.refused(report);
        }
        let outcome = match reason {
            ExtendFailure::NoQuorum => "no_quorum",
            ExtendFailure::Superseded | ExtendFailure::Released => "overtaken",
            ExtendFailure::Lost => "lost",
        };
        self.extension_ended(round, outcome);
        #[cfg(feature = "metrics")]
        self.lease.iter().for_each(|lease| lease.measured(|hold| hold.not_extended(outcome)));
        let error = self.not_extended(reason);
        self.finish_extension(round, Err(error));
    }

    fn extension_ended(&mut self, round: u32, outcome: &'static str) {
        // The span may already belong to a later extension.
        if self.round == Round::Extend(round) {
            self.current_span.end(outcome);
        }
    }

    fn finish_extension(&mut self, round: u32, outcome: Result<(), ExtendError>) {
        if let Some(at) = self.extensions.iter().position(|(of, _)| *of == round) {
            let _ = self.extensions.swap_remove(at).1.send(outcome);
        }
    }

    fn not_extended(&self, reason: ExtendFailure) -> ExtendError {
        if matches!(reason, ExtendFailure::Superseded | ExtendFailure::Released) {
            return ExtendError::Overtaken;
        }
        if let Some(lost) = self.lease.as_ref().and_then(|lease| lease.lost_reason()) {
            return ExtendError::Lost(lost);
        }
        // Mark the lease as lost before `Event::Lost` arrives, so that it agrees with the error that the
        // caller receives.
        if let Some(proof) = reason.proven_loss() {
            return ExtendError::Lost(self.lease.as_ref().map_or(proof, |lease| lease.lose(proof)));
        }
        let remaining = self.lease.as_ref().map(|lease| lease.remaining()).unwrap_or_default();
        ExtendError::NoQuorum { remaining, report: self.report() }
    }

    /// Writes the holder's label in the background.
    fn write_label(&mut self, valid_until: Timestamp) {
        let Some(label) = self.label.clone() else { return };
        let Exchange { cluster, session, .. } = &self.exchange;
        let (cluster, owner, validity) =
            (Arc::clone(cluster), session.owner(), valid_until.since(cluster.clock.now()));
        self.label_write =
            Some(tokio::spawn(async move { cluster.write_label(owner, Some(&label), validity).await }));
    }

    fn finish_attempt(&mut self, result: AttemptResult, outbox: &mut Outbox) {
        let context = &self.exchange.cluster.context;
        let slot = self.exchange.keys.slot;
        let max_counter = self.exchange.session.max_counter();
        if result.is_ok() {
            context.counters.learn(slot, max_counter);
            context.counter_bound.fetch_max(max_counter, Ordering::Relaxed);
        } else {
            context.counters.learn_from_competitor(slot, max_counter);
        }
        // If the caller is gone, it has dropped its handle, which releases the lease.
        outbox.woken += usize::from(
            self.result_sender.take().is_some_and(|result_sender| result_sender.send(result).is_ok()),
        );
    }

    fn report(&self) -> Report {
        self.exchange.cluster.report(self.answers.iter().cloned())
    }
}
