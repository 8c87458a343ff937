//! The one loop that feeds a session.
//!
//! It carries: requests to nodes, answers to the machine, events to the caller. It decides nothing
//! about locks; the words for that do not occur here.
//!
//! Each node has a lane (`R12`): requests to it are started in order, each when the one before has
//! ended. So a late request never overtakes an earlier one, and every lane runs by itself: nobody
//! waits for the slowest node. A release does not wait at all where it can follow the request before it
//! on the same connection, which a node reads in order: so whoever wants the lock next does not find
//! the old key at a slow node. The loop outlives its caller for as long as the machine has something to
//! clear up.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::backend::redlock::nodes::labels;
use crate::backend::redlock::nodes::node::{Asking, Node};
use crate::backend::redlock::nodes::notifications::ReleaseNotice;
use crate::backend::redlock::recovery::joins::{Goal, Joins};
use crate::backend::redlock::recovery::watch::Watched;
use crate::backend::redlock::waiting::waitlist::Precedence;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::question::{Answer, Question};
use crate::lease::clock::{Clock, SleepFuture};
use crate::lease::error::ExtendError;
use crate::lease::recorder::{Recorder, Step};
use crate::lease::report::{NodeAnswer, NodeReport, Report};
use crate::lease::{Attended, Command, Label, Lease, LeaseHandle, Leaving, ReleaseReport};
use crate::proto::join::Signs;
use crate::proto::session::{AcquireFailure, Config, Event, ExtendFailure, Input, LostReason, Output, Round};
use crate::proto::{FencingToken, NodeId, NodeSet, Owner, Reply, Request, Session, Timestamp, Ttl};
use crate::spans::{self, Work};

/// Why an attempt failed, and what every node said.
pub(crate) struct Failed {
    pub(crate) reason: AcquireFailure,
    pub(crate) elapsed: Duration,
    pub(crate) best: u64,
    pub(crate) report: Report,
    /// Whether nodes must join.
    pub(crate) signs: Signs,
}

/// What an attempt is about.
pub(crate) struct Attempt {
    pub(crate) config: Config,
    pub(crate) resource: String,
    pub(crate) keys: Arc<Keys>,
    pub(crate) owner: Owner,
    /// How rivals know this process.
    pub(crate) process: u32,
    pub(crate) hint: u64,
    pub(crate) nodes: Arc<[Arc<Node>]>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) joins: Arc<Joins>,
    pub(crate) recorder: Option<Arc<dyn Recorder>>,
    /// Who holds the lock then, for people.
    pub(crate) label: Option<Arc<str>>,
    pub(crate) precedence: Precedence,
}

/// A successful attempt; `best` is the largest number that any node has told.
pub(crate) struct Won {
    pub(crate) hold: LeaseHandle,
    pub(crate) best: u64,
}

/// The caller's end of a running attempt. Dropping it gives up.
pub(crate) struct Running {
    pub(crate) commands: mpsc::UnboundedSender<Box<Command>>,
    pub(crate) verdict: oneshot::Receiver<Result<(Lease, u64), Failed>>,
}

impl Attempt {
    /// The attempt as a task, and the caller's end of it.
    pub(crate) fn start(self) -> (impl Future<Output = ()> + Send, Running) {
        let (commands, requests) = mpsc::unbounded_channel();
        let (decided, verdict) = oneshot::channel();
        let start = self.clock.now();
        let mut outputs = Vec::new();
        let session = Session::new(&self.config, self.owner, self.hint, start, &mut outputs);
        let (resource, config, hint) = (self.resource.as_str(), &self.config, self.hint);
        self.record(Step::Start { resource, config, hint, now: start });
        self.record_outputs(&outputs);
        let lanes = self.nodes.iter().map(|_| Lane::default()).collect();
        let said = vec![NodeAnswer::Silent; self.nodes.len()];
        let work = Work::new(spans::attempt(&self.resource, self.owner));
        // Boxed: a future with all of it inside would hold it twice, and be moved to its task.
        let driver = Box::new(Driver {
            extending: None,
            attempt: Box::new(self),
            session,
            start,
            outputs,
            lanes,
            open: FuturesUnordered::new(),
            said,
            signs: Signs::default(),
            ungranted: NodeSet::EMPTY,
            requests: Some(requests),
            decided: Some(decided),
            lease: None,
            watched: None,
            extensions: HashMap::new(),
            released: None,
            leaving: None,
            kept: false,
            work,
            round: Round::Grant,
            sleep: None,
            label: None,
            signing: None,
        });
        (driver.run(), Running { commands, verdict })
    }

    fn record(&self, step: Step<'_>) {
        if let Some(recorder) = &self.recorder {
            recorder.record(self.owner, step);
        }
    }

    fn record_outputs(&self, outputs: &[Output]) {
        if !outputs.is_empty() {
            self.record(Step::Outputs(outputs));
        }
    }
}

struct Driver {
    /// In a box of its own: allocators are slow with more than a kilobyte.
    attempt: Box<Attempt>,
    session: Session,
    extending: Option<Box<Extending>>,
    start: Timestamp,
    outputs: Vec<Output>,
    lanes: Vec<Lane>,
    open: FuturesUnordered<Asked>,
    /// What each node said last.
    said: Vec<NodeAnswer>,
    signs: Signs,
    /// Nodes that answered the first request without granting it.
    ungranted: NodeSet,
    /// `None` once the caller has let go.
    requests: Option<mpsc::UnboundedReceiver<Box<Command>>>,
    /// Where the verdict goes, until it is there.
    decided: Option<oneshot::Sender<Result<(Lease, u64), Failed>>>,
    lease: Option<Attended>,
    /// While the lease is held.
    watched: Option<Watched>,
    extensions: HashMap<u32, oneshot::Sender<Result<(), ExtendError>>>,
    released: Option<oneshot::Sender<ReleaseReport>>,
    /// Until a node has answered a release: then it stands before whatever is asked next.
    leaving: Option<Leaving>,
    /// The caller has left the keys at the nodes: nothing is asked of them any more.
    kept: bool,
    work: Work,
    /// What the work is about.
    round: Round,
    /// Until the machine wants to be woken.
    sleep: Option<(Timestamp, SleepFuture)>,
    /// What stands at the nodes about the holder.
    label: Option<Label>,
    signing: Option<JoinHandle<()>>,
}

/// The latest extension. If it fails because the nodes must join first, it is repeated once they have.
struct Extending {
    round: u32,
    ttl: Ttl,
    /// When its first round began, and when this one did.
    first: Timestamp,
    began: Timestamp,
    /// A node had no vote, or was in another epoch than the rest.
    needs_join: bool,
    /// The round has failed, and this tells whether to repeat it.
    joining: Option<BoxFuture<'static, bool>>,
}

/// A request under way.
struct Asked {
    node: NodeId,
    /// `None`: a release that was sent behind another request.
    round: Option<Round>,
    answer: Asking,
}

impl Future for Asked {
    type Output = (NodeId, Option<Round>, Answer);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (node, round) = (self.node, self.round);
        self.answer.as_mut().poll(context).map(|answer| (node, round, answer))
    }
}

/// One node's requests.
#[derive(Default)]
struct Lane {
    /// Under way.
    first: Option<Arc<Question>>,
    /// Sent behind it.
    second: Option<Box<Second>>,
    /// What it has answered, if it has removed our key and is sent again all the same.
    removed: Option<Box<Answer>>,
    waiting: VecDeque<(Round, Arc<Question>)>,
}

/// A release that was sent before the request before it was answered.
struct Second {
    question: Arc<Question>,
    connection: u64,
    /// Its answer, if that came first.
    answer: Option<Answer>,
    /// The request before it was done in its place on this connection.
    in_order: bool,
}

impl Lane {
    fn is_releasing(&self) -> bool {
        self.first.as_ref().is_some_and(|first| first.is_release())
    }

    /// Extensions that a slow node has kept from leaving: what comes after them makes them
    /// pointless, and a release would have to wait for them.
    fn forget_extensions(&mut self) {
        self.waiting.retain(|(round, _)| !matches!(round, Round::Extend(_)));
    }
}

enum Woken {
    Answer(NodeId, Option<Round>, Answer),
    Command(Option<Command>),
    Time,
    Joined(bool),
    NodeReturned,
}

impl Driver {
    async fn run(mut self: Box<Self>) {
        loop {
            self.follow();
            if self.session.is_done() {
                // Releases also go to nodes that can have at most a copy, for which the session does not wait.
                while self.lanes.iter().any(Lane::is_releasing)
                    && let Some((node, round, answer)) = self.open.next().await
                {
                    self.heard(node, round, answer);
                }
                return self.hear_out();
            }
            if self.kept {
                return Box::pin(self.leave()).await;
            }
            match self.wait().await {
                Woken::Answer(node, round, answer) => self.heard(node, round, answer),
                Woken::Command(command) => self.command(command),
                Woken::Time => self.handle(Input::Wake),
                Woken::Joined(joined) => self.extend_again(joined),
                Woken::NodeReturned if self.is_extending() => {}
                Woken::NodeReturned => self.handle(Input::Extend { ttl: self.attempt.config.ttl }),
            }
        }
    }

    /// Nothing that is still under way matters to this attempt, but it does to the next: a
    /// connection that died without a word is recognised by a request that stays unanswered, and
    /// one that is being opened is worth having. Ends by the nodes' own limits.
    fn hear_out(self: Box<Self>) {
        let mut open = self.open;
        if !open.is_empty() {
            tokio::spawn(async move { while open.next().await.is_some() {} });
        }
    }

    async fn wait(&mut self) -> Woken {
        let wake = self.session.poll_timeout(&self.attempt.config);
        // A timer is worth keeping, also one for an earlier moment: most locks are released before it.
        if self.sleep.as_ref().is_none_or(|(at, _)| wake.is_none_or(|wake| wake < *at)) {
            let clock = &self.attempt.clock;
            self.sleep = wake.map(|at| (at, clock.sleep(at.since(clock.now()))));
        }
        let sleep = async {
            match &mut self.sleep {
                Some((_, sleep)) => sleep.await,
                None => std::future::pending().await,
            }
        };
        let command = async {
            match &mut self.requests {
                Some(requests) => requests.recv().await.map(|command| *command),
                None => std::future::pending().await,
            }
        };
        let joined = async {
            match self.extending.as_mut().and_then(|extending| extending.joining.as_mut()) {
                Some(joining) => joining.await,
                None => std::future::pending().await,
            }
        };
        let is_watching = self.watched.is_some() && self.attempt.config.extend.is_some();
        tokio::select! {
            biased;
            command = command => Woken::Command(command),
            joined = joined => Woken::Joined(joined),
            Some((node, round, answer)) = self.open.next() => Woken::Answer(node, round, answer),
            () = self.attempt.joins.watch.returned.notified(), if is_watching => Woken::NodeReturned,
            () = sleep => {
                self.sleep = None;
                Woken::Time
            }
        }
    }

    fn handle(&mut self, input: Input) {
        let now = self.attempt.clock.now();
        self.attempt.record(Step::Input { now, input });
        let before = self.outputs.len();
        self.session.handle(&self.attempt.config, now, input, &mut self.outputs);
        self.attempt.record_outputs(&self.outputs[before..]);
    }

    /// Does everything the machine has asked for.
    fn follow(&mut self) {
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            match output {
                Output::Send { to, round, request } => {
                    if let (Round::Extend(round), Request::Extend { ttl, .. }) = (round, request) {
                        self.note_extension(round, ttl);
                    }
                    self.begin(round);
                    let question = self.question(round, request);
                    to.iter().for_each(|node| self.send(node, round, Arc::clone(&question)));
                }
                Output::Event(event) => self.work.span().clone().in_scope(|| self.tell(event)),
            }
        }
        self.outputs = outputs;
        self.work.settle();
    }

    fn question(&self, round: Round, request: Request) -> Arc<Question> {
        let told = ReleaseNotice { best: self.session.best(), process: self.attempt.process };
        // A holder that restores its key does not queue.
        let precedence =
            if round == Round::Grant { &self.attempt.precedence } else { &Precedence::Unordered };
        let operation = self.session.operation(&self.attempt.config, round, request);
        Arc::new(Question::new(&self.attempt.keys, operation, told, precedence.clone()))
    }

    fn is_extending(&self) -> bool {
        self.session.extending().is_some()
            || self.extending.as_ref().is_some_and(|latest| latest.joining.is_some())
    }

    fn note_extension(&mut self, round: u32, ttl: Ttl) {
        self.stop_waiting_for_join(ExtendFailure::NoQuorum);
        let began = self.attempt.clock.now();
        self.signs = Signs::default();
        self.extending =
            Some(Box::new(Extending { round, ttl, first: began, began, needs_join: false, joining: None }));
    }

    /// Holds the failure of this round back if a join may cure it. Returns whether it does.
    fn wait_for_join(&mut self, round: u32) -> bool {
        let latest = self.extending.as_mut().filter(|latest| latest.round == round && latest.needs_join);
        let Some(extending) = latest else { return false };
        let (joins, first, began) = (Arc::clone(&self.attempt.joins), extending.first, extending.began);
        extending.joining =
            Some(Box::pin(async move { joins.settled(Goal::Extend, first, began, None).await }));
        self.extension_ended(round, "no_quorum");
        true
    }

    /// Reports the failure that was held back, if there is one.
    fn stop_waiting_for_join(&mut self, reason: ExtendFailure) {
        if let Some(extending) = self.extending.take_if(|extending| extending.joining.is_some()) {
            self.extension_failed(extending.round, reason);
        }
    }

    fn extend_again(&mut self, joined: bool) {
        let Some(failed) = self.extending.take() else { return };
        if joined {
            self.handle(Input::Extend { ttl: failed.ttl });
            self.follow();
        }
        let Some(again) = &mut self.extending else {
            return self.extension_failed(failed.round, ExtendFailure::NoQuorum);
        };
        again.first = failed.first;
        if let Some(done) = self.extensions.remove(&failed.round) {
            self.extensions.insert(again.round, done);
        }
    }

    /// A grant removes the winner from that node's wait list. The other nodes must be told.
    fn leave_lists(&self) {
        if let (Precedence::Listed(entry), Some(_)) = (&self.attempt.precedence, &self.lease) {
            entry.leave(self.ungranted);
        }
    }

    /// An extension or the release begins with the first request for it. What a failed attempt leaves
    /// behind belongs to the attempt.
    fn begin(&mut self, round: Round) {
        let (resource, owner) = (&self.attempt.resource, self.attempt.owner);
        match round {
            _ if round == self.round || self.lease.is_none() => return,
            Round::Extend(_) => self.work.begin(|| spans::extend(resource, owner)),
            Round::Release => self.work.begin(|| spans::release(resource, owner)),
            Round::Grant | Round::Confirm | Round::Restore(_) => return,
        }
        self.round = round;
    }

    fn send(&mut self, node: NodeId, round: Round, question: Arc<Question>) {
        let lane = &mut self.lanes[node.index()];
        if matches!(round, Round::Extend(_) | Round::Release) {
            lane.forget_extensions();
        }
        if lane.first.is_none() && lane.second.is_none() && lane.waiting.is_empty() {
            return self.start(node, round, question, None);
        }
        lane.waiting.push_back((round, question));
        self.start_next(node);
    }

    fn start_next(&mut self, id: NodeId) {
        let lane = &mut self.lanes[id.index()];
        if lane.second.is_some() {
            return;
        }
        let behind = match (&lane.first, lane.waiting.front()) {
            (None, _) => None,
            (Some(first), Some((Round::Release, _))) if first.queued(id).is_some() => first.queued(id),
            _ => return,
        };
        if let Some((round, question)) = lane.waiting.pop_front() {
            self.start(id, round, question, behind);
        }
    }

    fn start(&mut self, id: NodeId, round: Round, question: Arc<Question>, behind: Option<u64>) {
        let node = Arc::clone(&self.attempt.nodes[id.index()]);
        let answer = self.work.span().in_scope(|| node.ask(Arc::clone(&question), behind));
        self.open.push(Asked { node: id, round: behind.is_none().then_some(round), answer });
        let lane = &mut self.lanes[id.index()];
        match behind {
            None => lane.first = Some(question),
            Some(connection) => {
                lane.second = Some(Box::new(Second { question, connection, answer: None, in_order: false }));
            }
        }
    }

    /// One answer. The machine hears them in the order of the requests.
    fn heard(&mut self, id: NodeId, round: Option<Round>, answer: Answer) {
        let lane = &mut self.lanes[id.index()];
        match round {
            Some(round) => {
                if let (Some(first), Some(second)) = (lane.first.take(), &mut lane.second) {
                    second.in_order = first.queued(id) == Some(second.connection);
                }
                let removed = lane.removed.take().filter(|_| answer.answer == NodeAnswer::NotMine);
                let answer = removed.map_or(answer, |removed| *removed);
                self.answered(id, round, answer);
            }
            None => {
                if let Some(second) = &mut lane.second {
                    second.answer = Some(answer);
                }
            }
        }
        let lane = &mut self.lanes[id.index()];
        if lane.first.is_none()
            && let Some(second) = lane.second.take_if(|second| second.answer.is_some())
            && let Second { question, answer: Some(answer), in_order, .. } = *second
        {
            if in_order && !matches!(answer.answer, NodeAnswer::Failed(_)) {
                self.answered(id, Round::Release, answer);
            } else {
                // It may have been done too early, or not at all.
                lane.removed = (answer.answer == NodeAnswer::Released).then(|| Box::new(answer));
                lane.waiting.push_front((Round::Release, question));
            }
        }
        self.start_next(id);
    }

    fn answered(&mut self, node: NodeId, round: Round, answer: Answer) {
        tracing::debug!(
            resource = self.attempt.resource,
            owner = self.attempt.owner.short(),
            node = self.attempt.nodes[node.index()].address,
            %round,
            answer = %answer.answer,
            "node answered"
        );
        // Asking a node again for a tombstone takes nothing back.
        if (&self.said[node.index()], &answer.answer) != (&NodeAnswer::Released, &NodeAnswer::NotMine) {
            self.said[node.index()] = answer.answer;
        }
        if round == Round::Release {
            self.leaving = None;
        }
        if round == Round::Grant && !matches!(answer.reply, Reply::Mine(_)) {
            self.ungranted.insert(node);
            self.leave_lists();
        }
        if round != Round::Release && self.signs.note(node, answer.reply) {
            self.attempt.joins.call();
            self.extending.iter_mut().for_each(|extending| extending.needs_join = true);
        }
        self.handle(Input::Reply { node, round, reply: answer.reply });
    }

    fn command(&mut self, command: Option<Command>) {
        match command {
            Some(Command::Extend { ttl, done, span }) => {
                let before = self.session.extending();
                self.work.ask(span);
                self.handle(Input::Extend { ttl });
                match self.session.extending() {
                    Some(round) if Some(round) != before => {
                        self.extensions.insert(round, done);
                    }
                    _ => {
                        let _ = done.send(Err(self.not_extended(ExtendFailure::Lost)));
                    }
                }
            }
            Some(Command::Release { done, span }) => {
                self.released = Some(done);
                self.work.ask(span);
                self.let_go();
            }
            Some(Command::LetGo(leaving)) => {
                self.leaving = Some(leaving);
                self.let_go();
            }
            Some(Command::Keep) => self.kept = true,
            None => self.let_go(),
        }
    }

    /// Waits for what is on its way to the nodes, and leaves the lease to its own clock.
    async fn leave(mut self: Box<Self>) {
        while let Some((node, round, answer)) = self.open.next().await {
            self.heard(node, round, answer);
            self.outputs.clear();
        }
        // The holder's program may end right after this.
        if let Some(signing) = self.signing.take() {
            let _ = signing.await;
        }
        if let Some(lease) = self.lease.take().map(Attended::leave) {
            tracing::info!(resource = self.attempt.resource, owner = lease.owner().short(), "kept");
            tokio::spawn(async move { lease.lost().await });
        }
    }

    /// The caller is done, or gone.
    fn let_go(&mut self) {
        (self.requests, self.watched) = (None, None);
        self.stop_waiting_for_join(ExtendFailure::Released);
        if let Some(lease) = &self.lease {
            lease.lose(LostReason::Released);
            // What a node has granted before is no answer to the release.
            let granted =
                |said: &&mut NodeAnswer| matches!(said, NodeAnswer::Granted { .. } | NodeAnswer::Extended);
            self.said.iter_mut().filter(granted).for_each(|said| *said = NodeAnswer::Silent);
        }
        self.handle(Input::Release);
    }

    /// Tells the caller, and the log: each event once.
    fn tell(&mut self, event: Event) {
        let (resource, clock) = (self.attempt.resource.as_str(), &self.attempt.clock);
        // What is only logged is found out where somebody reads the log.
        let owner = || self.attempt.owner.short();
        let elapsed = || clock.now().since(self.start);
        match event {
            Event::Acquired { token, valid_until } => {
                tracing::info!(
                    resource,
                    owner = owner(),
                    token = token.map(FencingToken::get),
                    validity = ?valid_until.since(clock.now()),
                    elapsed = ?elapsed(),
                    nodes = %self.report(),
                    "acquired"
                );
                let clock = Arc::clone(&self.attempt.clock);
                let cap = self.attempt.config.extend.map(|auto| self.start + auto.max_hold);
                let lease =
                    Lease::new(resource.to_owned(), self.attempt.owner, token, valid_until, cap, clock);
                self.lease = Some(Attended::new(lease.clone()));
                self.watched = Some(Watched::new(&self.attempt.joins));
                self.work.end("acquired");
                let best = self.session.best();
                self.decide(Ok((lease, best)));
                let text = self.attempt.label.as_deref();
                self.label = text.map(|text| Label::new(text, self.attempt.clock.unix_micros()));
                self.sign(valid_until);
                self.leave_lists();
            }
            Event::Failed(reason) => {
                let (report, elapsed) = (self.report(), elapsed());
                tracing::info!(resource, owner = owner(), %reason, ?elapsed, nodes = %report, "not acquired");
                self.work.end(match reason {
                    AcquireFailure::Contended => "contended",
                    AcquireFailure::NoQuorum => "no_quorum",
                    AcquireFailure::ValidityExhausted => "too_slow",
                    AcquireFailure::GivenUp => "cancelled",
                });
                let (best, signs) = (self.session.best(), self.signs);
                self.decide(Err(Failed { reason, elapsed, best, report, signs }));
            }
            Event::Extended { round, valid_until } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(resource, owner = owner(), round, ?validity, "extended");
                self.extension_ended(round, "extended");
                if let Some(lease) = &self.lease {
                    lease.prolong(valid_until);
                }
                self.sign(valid_until);
                self.extension(round, Ok(()));
                self.extending = None;
            }
            Event::NotExtended { round, reason } => {
                if reason != ExtendFailure::NoQuorum || !self.wait_for_join(round) {
                    self.extension_failed(round, reason);
                }
            }
            Event::Lost(reason) => {
                let report = self.report();
                tracing::warn!(resource, owner = owner(), %reason, nodes = %report, "lost");
                self.lanes.iter_mut().for_each(Lane::forget_extensions);
                if let Some(lease) = &self.lease {
                    lease.refused(report);
                    lease.lose(reason);
                }
                self.watched = None;
                self.stop_waiting_for_join(ExtendFailure::Lost);
            }
            Event::Released(outcome) => {
                let report = self.report();
                tracing::info!(resource, owner = owner(), %outcome, nodes = %report, "released");
                self.work.end(spans::released(outcome));
                if let Some(done) = self.released.take() {
                    let _ = done.send(ReleaseReport { outcome, report });
                }
            }
        }
    }

    fn extension_failed(&mut self, round: u32, reason: ExtendFailure) {
        let (resource, owner) = (self.attempt.resource.as_str(), || self.attempt.owner.short());
        let report = self.report();
        tracing::warn!(resource, owner = owner(), round, %reason, nodes = %report, "not extended");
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
        self.extension(round, Err(error));
    }

    /// Writes down who holds the lock. Nobody waits for it.
    fn sign(&mut self, valid_until: Timestamp) {
        let Some(label) = self.label.clone() else { return };
        let validity = valid_until.since(self.attempt.clock.now());
        let (nodes, owner) = (Arc::clone(&self.attempt.nodes), self.attempt.owner);
        self.signing = Some(tokio::spawn(async move { labels::sign(&nodes, owner, &label, validity).await }));
    }

    /// A caller that is gone has let go: its closed command channel says so.
    fn decide(&mut self, verdict: Result<(Lease, u64), Failed>) {
        if let Some(decided) = self.decided.take() {
            let _ = decided.send(verdict);
        }
    }

    fn extension_ended(&mut self, round: u32, outcome: &'static str) {
        // A newer one may have begun.
        if self.round == Round::Extend(round) {
            self.work.end(outcome);
        }
    }

    fn extension(&mut self, round: u32, outcome: Result<(), ExtendError>) {
        if let Some(done) = self.extensions.remove(&round) {
            let _ = done.send(outcome);
        }
    }

    fn not_extended(&self, reason: ExtendFailure) -> ExtendError {
        match reason {
            ExtendFailure::Superseded | ExtendFailure::Released => return ExtendError::Overtaken,
            ExtendFailure::Lost | ExtendFailure::NoQuorum => {}
        }
        if let Some(lost) = self.lease.as_ref().and_then(|lease| lease.lost_reason()) {
            return ExtendError::Lost(lost);
        }
        // The event that marks the lease comes next; a caller that hears of it now must find it lost already.
        if let Some(proof) = reason.proven_loss() {
            return ExtendError::Lost(self.lease.as_ref().map_or(proof, |lease| lease.lose(proof)));
        }
        let remaining = self.lease.as_ref().map(|lease| lease.remaining()).unwrap_or_default();
        ExtendError::NoQuorum { remaining, report: self.report() }
    }

    fn report(&self) -> Report {
        let line = |(node, answer): (&Arc<Node>, &NodeAnswer)| NodeReport {
            node: node.id,
            address: node.address.clone(),
            answer: answer.clone(),
        };
        self.attempt.nodes.iter().zip(&self.said).map(line).collect()
    }
}
