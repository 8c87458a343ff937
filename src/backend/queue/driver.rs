//! The task that runs the state machine of one queued acquisition.
//!
//! It passes requests to the service, replies to the machine and events to the caller, and makes no lock
//! decisions. A cancelled caller must not leave a queue entry behind, so the task continues until the machine
//! has finished its cleanup.

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tracing::{Instrument, Span};

use super::service::{Contender, QueueError, is_lasting};
use crate::lease::clock::Clock;
use crate::lease::error::{ConfigError, ExtendError};
use crate::lease::recorder::{QueueStep, Recorder};
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Attended, Command, Label, Lease, ReleaseReport};
#[cfg(feature = "metrics")]
use crate::proto::NodeId;
use crate::proto::queue::{
    AcquireFailure, Campaign, Config, Enqueued, Event, ExtendFailure, Fault, Input, Output,
};
use crate::proto::session::{LostReason, ReleaseOutcome};
use crate::proto::{Owner, Timestamp};
use crate::spans::{self, Work};

/// The parameters of one acquisition.
#[derive(Debug)]
pub(super) struct Params {
    pub(super) resource: String,
    pub(super) owner: Owner,
    pub(super) config: Config,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) recorder: Option<Arc<dyn Recorder>>,
    /// The holder's description, for `status` and `list`.
    pub(super) label: Option<Arc<str>>,
}

impl Params {
    fn record(&self, step: QueueStep<'_>) {
        if let Some(recorder) = &self.recorder {
            recorder.record_queue(self.owner, step);
        }
    }

    fn record_outputs(&self, outputs: &[Output]) {
        if !outputs.is_empty() {
            self.record(QueueStep::Outputs(outputs));
        }
    }
}

/// Why an acquisition failed, and the report of the latest failed request.
#[derive(Debug)]
pub(super) struct Failed {
    pub(super) reason: AcquireFailure,
    pub(super) report: Report,
}

/// The caller's channels to a running acquisition. Dropping them cancels it.
pub(super) struct Running {
    pub(super) commands: mpsc::UnboundedSender<Box<Command>>,
    pub(super) verdict: oneshot::Receiver<Result<Lease, Failed>>,
    /// Why the acquisition is still waiting.
    pub(super) news: mpsc::UnboundedReceiver<Failed>,
}

/// The service's reply to a request.
enum Answer {
    Entered(Result<Option<Enqueued>, QueueError>),
    Turn(Result<(), QueueError>),
    Renewed(Timestamp, Result<(), QueueError>),
    Gone,
    Left(Result<bool, QueueError>),
}

type Asking = Pin<Box<dyn Future<Output = Answer> + Send>>;

#[derive(Default)]
struct Open {
    /// Adds or removes the queue entry. It is never cancelled, because a partial result could not be cleaned
    /// up.
    request: Option<Asking>,
    turn: Option<Asking>,
    renewal: Option<Asking>,
    watch: Option<Asking>,
}

impl Open {
    /// Waits for the next reply, and removes its request.
    async fn next(&mut self) -> Answer {
        let Self { request, turn, renewal, watch } = self;
        tokio::select! {
            biased;
            answer = answer(request) => answer,
            answer = answer(turn) => answer,
            answer = answer(renewal) => answer,
            answer = answer(watch) => answer,
        }
    }

    /// Cancels all requests except `request`.
    fn cut(&mut self) {
        (self.turn, self.renewal, self.watch) = (None, None, None);
    }
}

/// Waits for the reply to a request, and clears it. Without a request, it never returns.
async fn answer(open: &mut Option<Asking>) -> Answer {
    let answer = match open {
        Some(asking) => asking.await,
        None => pending().await,
    };
    *open = None;
    answer
}

/// A caller that waits for an extension.
struct Extension {
    asked: Timestamp,
    ttl: Duration,
    done: oneshot::Sender<Result<(), ExtendError>>,
}

enum Woken {
    Command(Option<Command>),
    Answer(Answer),
    Time,
}

enum End {
    Done,
    /// The holder has called `keep`, so the queue entry stays until its TTL ends.
    Kept,
}

pub(super) struct Driver<C> {
    contender: Arc<C>,
    params: Params,
    campaign: Campaign,
    start: Timestamp,
    outputs: Vec<Output>,
    open: Open,
    /// The report of the latest failed request.
    said: Report,
    /// Whether to call [`Contender::clean_up`] at the end.
    tidy: bool,
    /// `None` once the caller has released, kept or dropped the lock.
    commands: Option<mpsc::UnboundedReceiver<Box<Command>>>,
    /// `None` once the acquisition's result has been sent.
    decided: Option<oneshot::Sender<Result<Lease, Failed>>>,
    news: mpsc::UnboundedSender<Failed>,
    lease: Option<Attended>,
    extensions: Vec<Extension>,
    released: Option<oneshot::Sender<ReleaseReport>>,
    work: Work,
    /// When the entry reached the head of the queue, if it had to wait.
    turn: Option<Timestamp>,
    label: Option<Label>,
    signing: Option<JoinHandle<()>>,
    renewals: u32,
}

impl<C: Contender> Driver<C> {
    /// Returns the driver, and the caller's channels to it.
    pub(super) fn start(contender: C, params: Params) -> (Self, Running) {
        let (commands, requests) = mpsc::unbounded_channel();
        let (decided, verdict) = oneshot::channel();
        let (news, heard) = mpsc::unbounded_channel();
        let start = params.clock.now();
        let mut outputs = Vec::new();
        let campaign = Campaign::new(&params.config, start, &mut outputs);
        let (resource, config) = (params.resource.as_str(), &params.config);
        params.record(QueueStep::Start { resource, config, now: start });
        params.record_outputs(&outputs);
        let work = Work::new(spans::attempt(resource, params.owner));
        let driver = Self {
            contender: Arc::new(contender),
            params,
            campaign,
            start,
            outputs,
            open: Open::default(),
            said: Report::default(),
            tidy: false,
            commands: Some(requests),
            decided: Some(decided),
            news,
            lease: None,
            extensions: Vec::new(),
            released: None,
            work,
            turn: None,
            label: None,
            signing: None,
            renewals: 0,
        };
        (driver, Running { commands, verdict, news: heard })
    }

    pub(super) async fn run(mut self) {
        if matches!(self.serve().await, End::Kept) {
            // Finish writing the label, because the holder's program may exit right after `keep`.
            if let Some(signing) = self.signing.take() {
                let _ = signing.await;
            }
            // A portable lease has taken over, so the entry must outlast this driver's validity.
            if self.lease.as_ref().is_some_and(|lease| lease.lost_reason() == Some(LostReason::Released)) {
                return;
            }
            // An untracked task, so that `drain` does not wait for a kept lease to expire.
            tokio::spawn(async move { self.serve().await });
        }
    }

    async fn serve(&mut self) -> End {
        loop {
            self.follow();
            if self.campaign.is_done() {
                if self.tidy {
                    self.contender.tidy().await;
                }
                return End::Done;
            }
            match self.wait().await {
                Woken::Answer(answer) => self.answered(answer),
                Woken::Time => self.handle(Input::Wake),
                Woken::Command(Some(Command::Extend { ttl, done, span })) => {
                    self.work.ask(span);
                    let ttl = ttl.as_duration();
                    let asked = self.params.clock.now();
                    self.extensions.push(Extension { asked, ttl, done });
                    self.handle_at(asked, Input::Extend { ttl });
                }
                Woken::Command(Some(Command::Release { done, span })) => {
                    self.released = Some(done);
                    self.work.ask(span);
                    self.let_go();
                }
                Woken::Command(Some(Command::Keep)) => {
                    tracing::info!(
                        resource = self.params.resource,
                        owner = self.params.owner.short(),
                        "kept"
                    );
                    self.commands = None;
                    self.open.cut();
                    self.handle(Input::Keep);
                    return End::Kept;
                }
                Woken::Command(Some(Command::LetGo(_)) | None) => self.let_go(),
            }
        }
    }

    async fn wait(&mut self) -> Woken {
        let now = self.params.clock.now();
        let wake = self.campaign.poll_timeout(&self.params.config);
        let sleep = async {
            match wake {
                Some(at) => self.params.clock.sleep(at.since(now)).await,
                None => pending().await,
            }
        };
        let command = async {
            match &mut self.commands {
                Some(commands) => commands.recv().await.map(|command| *command),
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            command = command => Woken::Command(command),
            answer = self.open.next() => Woken::Answer(answer),
            () = sleep => Woken::Time,
        }
    }

    fn handle(&mut self, input: Input) {
        self.handle_at(self.params.clock.now(), input);
    }

    fn handle_at(&mut self, now: Timestamp, input: Input) {
        self.params.record(QueueStep::Input { now, input });
        let before = self.outputs.len();
        self.campaign.handle(&self.params.config, now, input, &mut self.outputs);
        self.params.record_outputs(&self.outputs[before..]);
    }

    /// Writes the holder's label in the background.
    fn sign(&mut self) {
        let Some(text) = &self.params.label else { return };
        let label = self.label.get_or_insert_with(|| Label::new(text, self.params.clock.unix_micros()));
        let (label, contender) = (label.clone(), Arc::clone(&self.contender));
        self.signing = Some(tokio::spawn(async move { contender.sign(&label).await }));
    }

    /// The time that the caller still waits for the acquisition, which limits a request that starts now.
    fn limit(&self) -> Duration {
        match self.params.config.until {
            Some(until) if self.decided.is_some() => until.since(self.params.clock.now()),
            _ => Duration::MAX,
        }
    }

    fn follow(&mut self) {
        let limit = self.limit();
        for output in std::mem::take(&mut self.outputs) {
            let contender = Arc::clone(&self.contender);
            match output {
                Output::Enter(mode) => {
                    let asking = async move { contender.enter(mode, limit).await };
                    let asking = self.request("enter", asking);
                    self.open.request = Some(Box::pin(async move { Answer::Entered(asking.await) }));
                }
                Output::AwaitTurn => {
                    self.open.turn = Some(Box::pin(async move { Answer::Turn(contender.turn().await) }));
                }
                Output::Renew { asked } => {
                    self.begin(spans::extend);
                    let asking = self.request("renew", async move { contender.renew(limit).await });
                    self.open.renewal = Some(Box::pin(async move { Answer::Renewed(asked, asking.await) }));
                }
                Output::Watch => {
                    self.open.watch = Some(Box::pin(async move {
                        contender.gone().await;
                        Answer::Gone
                    }));
                }
                Output::Leave => {
                    self.open.cut();
                    self.begin(spans::release);
                    let asking = self.request("leave", async move { contender.leave().await });
                    self.open.request = Some(Box::pin(async move { Answer::Left(asking.await) }));
                }
                Output::Tidy => self.tidy = true,
                Output::Event(event) => self.work.span().clone().in_scope(|| self.tell(event)),
            }
        }
        self.work.settle();
    }

    /// Starts the tracing span of an extension or a release, if the lock has been acquired.
    fn begin(&mut self, span: fn(&str, Owner) -> Span) {
        if self.lease.is_some() {
            self.work.begin(|| span(&self.params.resource, self.params.owner));
        }
    }

    /// Adds a tracing span and metrics to one request.
    fn request<T, F: Future<Output = Result<T, QueueError>> + Send>(
        &self,
        name: &'static str,
        asking: F,
    ) -> impl Future<Output = Result<T, QueueError>> + Send + use<C, T, F> {
        let span = self.work.span().in_scope(|| spans::request(C::SERVICE, C::SERVICE, name));
        #[cfg(feature = "metrics")]
        let (clock, asked) = (Arc::clone(&self.params.clock), self.params.clock.now());
        async move {
            let answer = asking.await;
            let error = failure(&answer);
            if let Some(error) = error {
                spans::fail(&Span::current(), error);
            }
            #[cfg(feature = "metrics")]
            match error {
                Some(error) => crate::metrics::failed(C::SERVICE, NodeId::new(0), error),
                None => crate::metrics::answered(C::SERVICE, NodeId::new(0), clock.now().since(asked)),
            }
            answer
        }
        .instrument(span)
    }

    fn answered(&mut self, answer: Answer) {
        if matches!(answer, Answer::Turn(Ok(()))) {
            self.turn = Some(self.params.clock.now());
        }
        let input = match answer {
            Answer::Entered(answer) => Input::Entered(self.heard(answer)),
            Answer::Turn(answer) => Input::Turn(self.heard(answer)),
            Answer::Renewed(asked, answer) => Input::Renewed { asked, answer: self.heard(answer) },
            Answer::Gone => Input::Gone,
            Answer::Left(answer) => Input::Left(self.heard(answer)),
        };
        self.handle(input);
        let (resource, owner) = (self.params.resource.as_str(), self.params.owner.short());
        tracing::debug!(resource, owner, answer = %input, "service answered");
        if matches!(input, Input::Left(Err(Fault::Failed))) && self.campaign.is_done() {
            tracing::warn!(
                resource,
                owner,
                nodes = %self.said,
                "cannot remove the queue entry; it expires with its TTL"
            );
        }
        self.report(input);
    }

    /// Reports to a waiting caller why it still waits. A permanent error ends the acquisition.
    fn report(&mut self, input: Input) {
        let reason = match input {
            _ if self.decided.is_none() => return,
            Input::Entered(Ok(_)) | Input::Renewed { answer: Ok(()), .. } => AcquireFailure::Contended,
            Input::Turn(Err(Fault::Failed)) | Input::Renewed { answer: Err(Fault::Failed), .. } => {
                AcquireFailure::Unavailable
            }
            _ => return,
        };
        let failed = Failed { reason, report: self.said.clone() };
        if reason == AcquireFailure::Unavailable && is_lasting(&self.said) {
            self.decide(Err(failed));
            self.let_go();
        } else {
            // The caller may have gone.
            let _ = self.news.send(failed);
        }
    }

    /// Converts a reply for the state machine, and keeps a failure's report for the caller.
    fn heard<T>(&mut self, answer: Result<T, QueueError>) -> Result<T, Fault> {
        answer.map_err(|error| match error {
            QueueError::Gone => Fault::Gone,
            QueueError::Failed(report) => {
                self.said = report;
                Fault::Failed
            }
        })
    }

    /// Releases the lock or leaves the queue, and accepts no further commands.
    fn let_go(&mut self) {
        self.commands = None;
        if let Some(lease) = &self.lease {
            lease.lose(LostReason::Released);
        }
        self.handle(Input::Release);
    }

    /// Logs an event, and passes it to the caller.
    fn tell(&mut self, event: Event) {
        let (resource, owner) = (self.params.resource.as_str(), self.params.owner.short());
        let clock = &self.params.clock;
        let elapsed = clock.now().since(self.start);
        match event {
            Event::Acquired { token, valid_until, cap } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(resource, owner, token = token.get(), ?validity, ?elapsed, "acquired");
                if let Some(turn) = self.turn {
                    let handoff = clock.now().since(turn);
                    tracing::debug!(resource, owner, ?handoff, "taken over");
                    metered!(handed_off(C::SERVICE, handoff));
                }
                let (resource, clock) = (resource.to_owned(), Arc::clone(clock));
                let lease = Lease::new(resource, self.params.owner, Some(token), valid_until, cap, clock);
                self.lease = Some(Attended::new(lease.clone()));
                self.work.end("acquired");
                self.decide(Ok(lease));
                self.sign();
            }
            Event::Failed(reason) => {
                tracing::info!(resource, owner, %reason, ?elapsed, nodes = %self.said, "not acquired");
                self.work.end(match reason {
                    AcquireFailure::Contended => "contended",
                    AcquireFailure::PlaceLost => "place_lost",
                    AcquireFailure::Unavailable => "no_quorum",
                    AcquireFailure::ValidityExhausted { .. } => "too_slow",
                    AcquireFailure::GivenUp => "cancelled",
                });
                let report = self.said.clone();
                self.decide(Err(Failed { reason, report }));
            }
            Event::Extended { asked, valid_until } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(resource, owner, ?validity, "extended");
                self.work.end("extended");
                if let Some(lease) = &self.lease {
                    lease.prolong(valid_until);
                }
                self.serve_extensions(asked, |_| Ok(()));
                // The write of a label can fail or be lost in a crash, and an election's observers need it.
                self.renewals = self.renewals.saturating_add(1);
                if self.renewals.is_power_of_two() {
                    self.sign();
                }
            }
            Event::NotExtended { asked, reason } => {
                if reason == ExtendFailure::Unavailable {
                    tracing::warn!(resource, owner, nodes = %self.said, "not extended");
                    if let Some(lease) = &self.lease {
                        lease.refused(self.said.clone());
                    }
                }
                let outcome = match reason {
                    ExtendFailure::Unavailable => "no_quorum",
                    ExtendFailure::Lost(_) => "lost",
                    ExtendFailure::Released => "overtaken",
                };
                self.work.end(outcome);
                #[cfg(feature = "metrics")]
                self.lease.iter().for_each(|lease| lease.measured(|hold| hold.not_extended(outcome)));
                self.serve_extensions(asked, |driver| Err(driver.not_extended(reason)));
            }
            Event::TooLong { granted } => {
                if let Some(Extension { ttl: asked, done, .. }) = self.extensions.pop() {
                    let _ = done.send(Err(ConfigError::TtlFixed { asked, granted }.into()));
                }
            }
            Event::Lost(reason) => {
                let cause = self.lease.as_ref().and_then(|lease| Some(lease.cause(reason)?.as_str()));
                tracing::warn!(resource, owner, %reason, cause, "lost");
                if let Some(lease) = &self.lease {
                    lease.lose(reason);
                }
            }
            Event::Released(outcome) => {
                tracing::info!(resource, owner, %outcome, "released");
                self.work.end(spans::released(outcome));
                let is_unknown = outcome == ReleaseOutcome::Unknown;
                let report = if is_unknown { self.said.clone() } else { Report::default() };
                if let Some(done) = self.released.take() {
                    let _ = done.send(ReleaseReport { outcome, report });
                }
            }
        }
    }

    /// A failed send needs no handling: if the caller has gone, its closed command channel triggers the
    /// release.
    fn decide(&mut self, verdict: Result<Lease, Failed>) {
        if let Some(decided) = self.decided.take() {
            let _ = decided.send(verdict);
        }
    }

    /// Completes the extensions that were requested at or before `asked`.
    fn serve_extensions(&mut self, asked: Timestamp, outcome: impl Fn(&Self) -> Result<(), ExtendError>) {
        let (in_time, later) =
            std::mem::take(&mut self.extensions).into_iter().partition(|extension| extension.asked <= asked);
        self.extensions = later;
        let in_time: Vec<Extension> = in_time;
        for extension in in_time {
            let _ = extension.done.send(outcome(self));
        }
    }

    fn not_extended(&self, reason: ExtendFailure) -> ExtendError {
        let lost = self.lease.as_ref().and_then(|lease| lease.lost_reason());
        match (reason, lost) {
            (ExtendFailure::Released, _) => ExtendError::Overtaken,
            // The lease keeps the first reason.
            (ExtendFailure::Lost(reason), lost) => ExtendError::Lost(lost.unwrap_or(reason)),
            (ExtendFailure::Unavailable, _) => {
                let remaining = self.lease.as_ref().map(|lease| lease.remaining()).unwrap_or_default();
                ExtendError::NoQuorum { remaining, report: self.said.clone() }
            }
        }
    }
}

/// The kind of error, for spans and metrics. A missing queue entry is a regular reply, and no error.
fn failure<T>(answer: &Result<T, QueueError>) -> Option<&'static str> {
    let Err(QueueError::Failed(report)) = answer else { return None };
    let mut errors = report.iter().filter_map(|node| match &node.answer {
        NodeAnswer::Failed(error) => Some(error.kind()),
        _ => None,
    });
    Some(errors.next_back().unwrap_or("other"))
}
