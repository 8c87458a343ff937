//! The session of an attempt, and of the lease that it wins, as its caller sees it.
//!
//! It stays in the driver's table after its caller has gone, for as long as there are keys to remove.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::Span;

use super::client::Redlock;
use super::exchange::Exchange;
use super::holder_label::HolderLabel;
use super::presence::{Presence, PresenceGuard};
use super::restart_monitor::{MonitorGuard, RestartMonitor};
use super::table::{Outbox, SessionHandler, SessionInput};
use crate::backend::AcquireOptions;
use crate::backend::redlock::wire::{Answer, Delivery, Precedence};
use crate::lease::error::ExtendError;
use crate::lease::recorder::SessionStep;
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Cause, Command, DriverLease, Lease, PendingRelease, ReleaseReport};
use crate::proto::connection::lane::Lane;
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
    presence: Arc<Presence>,
    lock_name: String,
    /// The requested TTL, and whether the lease still has a shorter initial one.
    ttl: Ttl,
    has_initial_ttl: bool,
    exchange: Exchange,
    /// Each node's latest reply.
    answers: Vec<NodeAnswer>,
    /// What the replies show of the nodes' epochs, since the attempt or the latest extension began.
    rejoin_signs: Signs,
    attempt: Attempt,
    lease: Option<DriverLease>,
    /// Keeps the restart monitor running, and the client subscribed, while the lease is held.
    monitored: Option<(MonitorGuard, PresenceGuard)>,
    extensions: Extensions,
    /// Receives the report of the release, if the caller awaits it.
    release_sender: Option<oneshot::Sender<ReleaseReport>>,
    /// Set from the drop of the guard until the release has completed or failed at one node. An attempt of
    /// this client that meets the old key meanwhile is repeated.
    pending_release: Option<PendingRelease>,
    /// The caller has called `keep`, so the keys are left to expire and no further round begins.
    kept: bool,
    current_span: CurrentSpan,
    /// The round that the current span covers.
    span_round: Round,
    label: HolderLabel,
    /// A drain waits for this session.
    _tracked: TaskTrackerToken,
}

/// The attempt with which the session begins.
struct Attempt {
    start: Timestamp,
    lost_a_reply: bool,
    /// Nodes that answered the first request without granting it.
    ungranted: NodeSet,
    /// Nodes that have not answered the first request.
    unanswered: NodeSet,
    /// Receives the result of the attempt. `None` once that is sent.
    result_sender: Option<oneshot::Sender<AttemptResult>>,
}

/// The extensions whose outcome has not been reported yet.
#[derive(Default)]
struct Extensions {
    latest: Option<Extending>,
    /// Callers of `extend`, by round.
    callers: Vec<(u32, oneshot::Sender<Result<(), ExtendError>>)>,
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
            SessionInput::Start(id) => {
                self.exchange.latest_id.session = id;
                self.label.attempt_begins(&self.exchange, outbox);
            }
            SessionInput::Answer(node, serial, mut answer) => {
                let span = self.current_span.span();
                let (round, early_release) = self.exchange.receive(node, serial, &mut answer, span, outbox);
                if let Some(round) = round {
                    self.handle_reply(node, round, answer);
                }
                if let Some(early_release) = early_release {
                    let (_, answer) = *early_release;
                    self.perform_outputs(outbox);
                    self.handle_reply(node, Round::Release, answer);
                }
            }
            // Only a session by owner value waits for another's release.
            SessionInput::ReleaseEnded => {}
            _ if self.kept => {}
            SessionInput::Command(command) => self.command(command),
            SessionInput::Time => self.input(Input::Wake),
            SessionInput::Joined(round, joined) => self.extend_again(round, joined, outbox),
            SessionInput::NodeReturned(node) => self.node_returned(node),
        }
        self.perform_outputs(outbox);
    }

    fn deadline(&self) -> Option<Timestamp> {
        if self.kept {
            return None;
        }
        self.exchange.session.poll_timeout(&self.exchange.config)
    }

    fn is_over(&self) -> bool {
        if self.kept && self.exchange.is_idle() {
            return true;
        }
        // Stay until all releases are delivered. The state machine can finish earlier, because it does not
        // wait for nodes that can have the key only as a rejoin's copy.
        self.exchange.session.is_done() && !self.exchange.lanes.iter().any(Lane::is_releasing)
    }
}

impl LeaseSession {
    pub(super) fn new(
        Redlock { cluster, restart_monitor, presence, .. }: &Redlock,
        options @ AcquireOptions { lock_name, ttl, initial_ttl, .. }: &AcquireOptions,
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
            restart_monitor: Arc::clone(restart_monitor),
            presence: Arc::clone(presence),
            lock_name: lock_name.clone(),
            ttl: *ttl,
            has_initial_ttl: initial_ttl.is_some(),
            exchange: Exchange { precedence: precedence.clone(), ..exchange },
            rejoin_signs: Signs::default(),
            attempt: Attempt {
                start,
                lost_a_reply: false,
                ungranted: NodeSet::EMPTY,
                unanswered: cluster.quorum.all(),
                result_sender: Some(result_sender),
            },
            lease: None,
            monitored: None,
            extensions: Extensions::default(),
            release_sender: None,
            pending_release: None,
            kept: false,
            span_round: Round::Grant,
            label: HolderLabel::new(options),
        })
    }

    fn input(&mut self, input: Input) {
        let Exchange { cluster, config, session, outputs, .. } = &mut self.exchange;
        let now = cluster.clock.now();
        let earlier_outputs = outputs.len();
        if let Some(recorder) = &cluster.settings.recorder {
            recorder.record_session(session.owner(), SessionStep::Input { now, input });
        }
        session.handle(config, now, input, outputs);
        let new_outputs = &outputs[earlier_outputs..];
        if let Some(recorder) = &cluster.settings.recorder
            && !new_outputs.is_empty()
        {
            recorder.record_session(session.owner(), SessionStep::Outputs(new_outputs));
        }
    }

    /// Performs the session's outputs.
    fn perform_outputs(&mut self, outbox: &mut Outbox) {
        if self.exchange.outputs.is_empty() {
            return self.current_span.close_if_ended();
        }
        let mut outputs = std::mem::take(&mut self.exchange.outputs);
        if self.kept {
            // A late reply can still cause outputs, but a kept lease begins no further round.
            outputs.clear();
        }
        for output in outputs.drain(..) {
            match output {
                Output::Send { to, round, operation } => {
                    self.begin(round, operation);
                    self.exchange.send(to, round, operation, self.current_span.span(), outbox);
                }
                Output::Event(event) => {
                    let span = self.current_span.span().clone();
                    span.in_scope(|| self.handle_event(event, outbox));
                }
            }
        }
        // Put the empty vector back, to reuse its allocation.
        self.exchange.outputs = outputs;
        self.current_span.close_if_ended();
    }

    /// Starts the bookkeeping and the span of an extension or a release, at its first request. The cleanup of
    /// a failed attempt stays in the attempt's span.
    fn begin(&mut self, round: Round, operation: Operation) {
        if let Round::Extend(round) = round
            && let Operation::Renew { ttl, .. } | Operation::Extend { ttl, .. } = operation
        {
            self.stop_waiting_for_join(ExtendFailure::NoQuorum);
            let began = self.exchange.cluster.clock.now();
            self.rejoin_signs = Signs::default();
            if let Some(lease) = &self.lease {
                lease.tried_to_extend();
            }
            self.extensions.latest = Some(Extending { round, ttl, first: began, began, is_joining: false });
        }
        if round == self.span_round || self.lease.is_none() {
            return;
        }
        let lock_name = &self.lock_name;
        let owner = self.exchange.session.owner();
        match round {
            Round::Extend(_) => {
                self.current_span.begin(|| spans::extend(lock_name, owner));
                self.forget_successes();
            }
            Round::Release => self.current_span.begin(|| spans::release(lock_name, owner)),
            Round::Grant | Round::Confirm | Round::Restore(_) => return,
        }
        self.span_round = round;
    }

    /// Clears earlier grants and extensions, so that a report does not show them as replies to a new round.
    fn forget_successes(&mut self) {
        for answer in &mut self.answers {
            if matches!(answer, NodeAnswer::Granted { .. } | NodeAnswer::Extended) {
                *answer = NodeAnswer::Silent;
            }
        }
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
        let latest = &mut self.answers[node.index()];
        let is_repeated_release = *latest == NodeAnswer::Released && answer.answer == NodeAnswer::NotMine;
        if !is_repeated_release {
            *latest = answer.answer;
        }
        if round == Round::Release {
            self.pending_release = None;
        }
        if round == Round::Grant {
            if !matches!(answer.reply, Reply::Vote(_)) {
                self.attempt.ungranted.insert(node);
            }
            self.attempt.unanswered.remove(node);
            self.leave_lists();
        }
        if round != Round::Release {
            let suggests_rejoin = self.rejoin_signs.observe(node, answer.reply);
            if suggests_rejoin {
                self.restart_monitor.joins.start();
            }
        }
        self.attempt.lost_a_reply |= answer.delivery == Delivery::ReplyLost;
        // The session requires `Voided`, `Resent` and `NewEpoch` before the reply itself.
        match answer.delivery {
            Delivery::Voided if round.sets_key() => self.input(Input::Voided(node)),
            Delivery::Twice | Delivery::ReplyLost if round.sets_key() => self.input(Input::Resent(node)),
            _ => {}
        }
        let Exchange { cluster, session, config, .. } = &self.exchange;
        let is_new = |node: &NodeId| cluster.nodes[node.index()].epoch().is_new(self.attempt.start);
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
            let ungranted = std::mem::take(&mut self.attempt.ungranted);
            entry.leave(ungranted);
            if self.attempt.unanswered.is_empty() {
                self.exchange.precedence = Precedence::Unordered;
            }
        }
    }

    fn command(&mut self, command: Option<Command>) {
        match command {
            Some(Command::Extend { ttl, done, span }) => self.extend(ttl, done, span),
            Some(Command::Keep) => self.keep(),
            Some(Command::Release { done, span }) => {
                self.release_sender = Some(done);
                self.current_span.set_next(span);
                self.release();
            }
            Some(Command::GuardDropped(pending_release)) => {
                self.pending_release = Some(pending_release);
                self.release();
            }
            None => self.release(),
        }
    }

    fn extend(&mut self, ttl: Ttl, done: oneshot::Sender<Result<(), ExtendError>>, span: Span) {
        let previous_round = self.exchange.session.extending();
        self.current_span.set_next(span);
        self.input(Input::Extend { ttl });
        if self.has_initial_ttl && ttl == self.ttl {
            // From now on, automatic extensions use the requested TTL too.
            self.has_initial_ttl = false;
            self.input(Input::RaiseTtl);
        }
        match self.exchange.session.extending() {
            Some(round) if Some(round) != previous_round => self.extensions.callers.push((round, done)),
            // The session has begun no new round, so no event will answer this caller.
            _ => {
                let error = self.not_extended(ExtendFailure::Lost);
                let _ = done.send(Err(error));
            }
        }
    }

    /// Releases the lease, or cancels the attempt.
    fn release(&mut self) {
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
        self.label.delay_drain(&self.exchange);
        if let Some(lease) = self.lease.take().map(DriverLease::leave) {
            tracing::info!(resource = self.lock_name, owner = lease.owner().short(), "kept");
            tokio::spawn(async move { lease.lost().await });
        }
    }

    /// Extends the lease at once, which reveals whether the node has lost the key while it was away.
    fn node_returned(&mut self, node: NodeId) {
        let Exchange { config, session, lanes, .. } = &self.exchange;
        let extends_automatically = self.monitored.is_some() && config.extend.is_some();
        let is_joining = self.extensions.latest.is_some_and(|latest| latest.is_joining);
        // A round in which this node has failed may wait long for a dead one.
        let has_failed =
            matches!(self.answers[node.index()], NodeAnswer::Failed(_)) && lanes[node.index()].is_idle();
        let is_extending = session.extending().is_some() && !has_failed;
        if extends_automatically && !is_joining && !is_extending {
            self.input(Input::Extend { ttl: session.ttl(config) });
        }
    }

    /// Reports an event to the caller and to the log.
    fn handle_event(&mut self, event: Event, outbox: &mut Outbox) {
        let lock_name = self.lock_name.as_str();
        let clock = &self.exchange.cluster.clock;
        // A closure, so that it is computed only if the event is logged.
        let owner = || self.exchange.session.owner().short();
        match event {
            Event::Acquired { token, valid_until } => self.attempt_succeeded(token, valid_until, outbox),
            Event::Failed(reason) => self.attempt_failed(reason, outbox),
            Event::Extended { round, valid_until } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(resource = lock_name, owner = owner(), round, ?validity, "extended");
                self.extension_ended(round, "extended");
                if let Some(lease) = &self.lease {
                    lease.prolong(valid_until);
                }
                self.label.write(&self.exchange, valid_until);
                self.finish_extension(round, Ok(()));
                self.extensions.latest = None;
            }
            Event::NotExtended { round, reason } => {
                let is_postponed = reason == ExtendFailure::NoQuorum && self.wait_for_join(round, outbox);
                if !is_postponed {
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
                if let Some(sender) = self.release_sender.take() {
                    outbox.reply(sender, ReleaseReport { outcome, report: self.report() });
                }
            }
        }
    }

    fn attempt_succeeded(
        &mut self,
        token: Option<FencingToken>,
        valid_until: Timestamp,
        outbox: &mut Outbox,
    ) {
        let lock_name = self.lock_name.as_str();
        let clock = &self.exchange.cluster.clock;
        let owner = self.exchange.session.owner();
        tracing::info!(
            resource = lock_name,
            owner = owner.short(),
            token = token.map(FencingToken::get),
            validity = ?valid_until.since(clock.now()),
            elapsed = ?clock.now().since(self.attempt.start),
            nodes = %self.report(),
            "acquired"
        );
        let max_hold_end = self.exchange.config.extend.map(|auto| self.attempt.start + auto.max_hold);
        let lease =
            Lease::new(lock_name.to_owned(), owner, token, valid_until, max_hold_end, Arc::clone(clock));
        self.lease = Some(DriverLease::new(lease.clone()));
        self.monitored = Some((self.restart_monitor.add(), self.presence.add()));
        self.current_span.end("acquired");
        self.finish_attempt(Ok(lease), outbox);
        self.label.acquired(&self.exchange, token, valid_until);
        self.leave_lists();
    }

    fn attempt_failed(&mut self, reason: AcquireFailure, outbox: &mut Outbox) {
        // The cleanup can outlast the wait. The entry's wait ends only once nothing refers to it.
        self.exchange.precedence = Precedence::Unordered;
        let report = self.report();
        let elapsed = self.exchange.cluster.clock.now().since(self.attempt.start);
        tracing::info!(
            resource = self.lock_name.as_str(),
            owner = self.exchange.session.owner().short(),
            %reason,
            ?elapsed,
            nodes = %report,
            "not acquired"
        );
        self.current_span.end(match reason {
            AcquireFailure::Contended => "contended",
            AcquireFailure::NoQuorum => "no_quorum",
            AcquireFailure::ValidityExhausted => "too_slow",
            AcquireFailure::GivenUp => "cancelled",
        });
        let failure = AttemptFailure {
            reason,
            elapsed,
            report,
            rejoin_signs: self.rejoin_signs,
            lost_a_reply: self.attempt.lost_a_reply,
        };
        self.finish_attempt(Err(failure), outbox);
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
        if reason == LostReason::QuorumGone
            && let Some(lease) = &self.lease
        {
            cluster.explain_loss(lock_name, owner, lease.age().min(self.ttl.as_duration()));
        }
    }

    /// Postpones reporting a failed extension if a rejoin may let it succeed. Returns whether it was
    /// postponed.
    fn wait_for_join(&mut self, round: u32, outbox: &mut Outbox) -> bool {
        let Some(latest) = &mut self.extensions.latest else { return false };
        if latest.round != round || !self.rejoin_signs.need_a_join() {
            return false;
        }
        latest.is_joining = true;
        let Extending { first, began, .. } = *latest;
        let joins = Arc::clone(&self.restart_monitor.joins);
        let id = self.exchange.latest_id.session;
        outbox.futures.push(Box::pin(async move {
            let joined = joins.wait_for_voters(Goal::Extend, first, began, None).await;
            vec![(id, SessionInput::Joined(round, joined))]
        }));
        self.extension_ended(round, "no_quorum");
        true
    }

    /// Reports the failure that was held back, if there is one.
    fn stop_waiting_for_join(&mut self, reason: ExtendFailure) {
        if let Some(extending) = self.extensions.latest.take_if(|extending| extending.is_joining) {
            self.extension_failed(extending.round, reason);
        }
    }

    /// Repeats the extension whose failure was held back, or reports that failure.
    fn extend_again(&mut self, round: u32, joined: bool, outbox: &mut Outbox) {
        let Some(failed) = self.extensions.latest.take_if(|latest| latest.round == round) else { return };
        if joined {
            self.input(Input::Extend { ttl: failed.ttl });
            self.perform_outputs(outbox);
        }
        // If a new round has begun, `begin` has recorded it as the latest.
        let Some(again) = &mut self.extensions.latest else {
            return self.extension_failed(round, ExtendFailure::NoQuorum);
        };
        // The wait for voters counts from the first round, so that repetitions do not prolong it.
        again.first = failed.first;
        for (awaited_round, _) in &mut self.extensions.callers {
            if *awaited_round == round {
                *awaited_round = again.round;
            }
        }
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
        if let Some(lease) = &self.lease {
            lease.measured(|hold| hold.not_extended(outcome));
        }
        let error = self.not_extended(reason);
        self.finish_extension(round, Err(error));
    }

    fn extension_ended(&mut self, round: u32, outcome: &'static str) {
        // The span may already belong to a later extension.
        if self.span_round == Round::Extend(round) {
            self.current_span.end(outcome);
        }
    }

    fn finish_extension(&mut self, round: u32, outcome: Result<(), ExtendError>) {
        let callers = &mut self.extensions.callers;
        if let Some(index) = callers.iter().position(|(awaited_round, _)| *awaited_round == round) {
            let (_, done) = callers.swap_remove(index);
            let _ = done.send(outcome);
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
            let first_reason = match &self.lease {
                Some(lease) => lease.lose(proof),
                None => proof,
            };
            return ExtendError::Lost(first_reason);
        }
        let remaining = self.lease.as_ref().map(|lease| lease.remaining()).unwrap_or_default();
        ExtendError::NoQuorum { remaining, report: self.report() }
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
        if let Some(sender) = self.attempt.result_sender.take() {
            outbox.reply(sender, result);
        }
    }

    fn report(&self) -> Report {
        self.exchange.cluster.report(self.answers.iter().cloned())
    }
}
