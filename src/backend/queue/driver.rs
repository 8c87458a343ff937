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

use super::service::{Contender, QueueError, is_permanent_failure};
use crate::lease::clock::Clock;
use crate::lease::error::{ConfigError, ExtendError};
use crate::lease::recorder::{QueueStep, Recorder};
use crate::lease::report::{NodeAnswer, Report};
use crate::lease::{Command, DriverLease, Label, Lease, ReleaseReport};
#[cfg(feature = "metrics")]
use crate::proto::NodeId;
use crate::proto::queue::{
    AcquireFailure, Config, Enqueued, Event, ExtendFailure, Fault, Input, Output, QueuedAcquisition,
};
use crate::proto::redlock::{LostReason, ReleaseOutcome};
use crate::proto::{Owner, Timestamp};
use crate::spans::{self, CurrentSpan};

/// The parameters of one acquisition.
#[derive(Debug)]
pub(super) struct AcquisitionParams {
    pub(super) lock_name: String,
    pub(super) owner: Owner,
    pub(super) config: Config,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) recorder: Option<Arc<dyn Recorder>>,
    /// The holder's description, for `status` and `list`.
    pub(super) label: Option<Arc<str>>,
}

impl AcquisitionParams {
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
pub(super) struct AcquisitionHandle {
    pub(super) commands: mpsc::UnboundedSender<Box<Command>>,
    pub(super) result: oneshot::Receiver<Result<Lease, Failed>>,
    /// Why the acquisition is still waiting.
    pub(super) progress: mpsc::UnboundedReceiver<Failed>,
}

/// The service's reply to a request.
enum Reply {
    Entered(Result<Option<Enqueued>, QueueError>),
    First(Result<(), QueueError>),
    Renewed(Timestamp, Result<(), QueueError>),
    Gone,
    Left(Result<bool, QueueError>),
}

type RequestFuture = Pin<Box<dyn Future<Output = Reply> + Send>>;

#[derive(Default)]
struct PendingRequests {
    /// Adds or removes the queue entry. It is never cancelled, because a partial result could not be cleaned
    /// up.
    request: Option<RequestFuture>,
    wait_until_first: Option<RequestFuture>,
    renewal: Option<RequestFuture>,
    watch: Option<RequestFuture>,
}

impl PendingRequests {
    /// Waits for the next reply, and removes its request.
    async fn next(&mut self) -> Reply {
        let Self { request, wait_until_first, renewal, watch } = self;
        tokio::select! {
            biased;
            reply = take_reply(request) => reply,
            reply = take_reply(wait_until_first) => reply,
            reply = take_reply(renewal) => reply,
            reply = take_reply(watch) => reply,
        }
    }

    /// Cancels all requests except `request`.
    fn cancel(&mut self) {
        self.wait_until_first = None;
        self.renewal = None;
        self.watch = None;
    }
}

/// Waits for the reply to a request, and clears it. Without a request, it never returns.
async fn take_reply(in_flight: &mut Option<RequestFuture>) -> Reply {
    let reply = match in_flight {
        Some(future) => future.await,
        None => pending().await,
    };
    *in_flight = None;
    reply
}

/// A caller that waits for an extension.
struct Extension {
    asked: Timestamp,
    ttl: Duration,
    done: oneshot::Sender<Result<(), ExtendError>>,
}

enum Wakeup {
    Command(Option<Command>),
    Reply(Reply),
    Time,
}

enum Exit {
    Done,
    /// The holder has called `keep`, so the queue entry stays until its TTL ends.
    Kept,
}

pub(super) struct Driver<C> {
    contender: Arc<C>,
    params: AcquisitionParams,
    machine: QueuedAcquisition,
    start: Timestamp,
    outputs: Vec<Output>,
    in_flight: PendingRequests,
    /// The report of the latest failed request.
    last_failure: Report,
    /// Whether to call [`Contender::clean_up`] at the end.
    needs_cleanup: bool,
    /// `None` once the caller has released, kept or dropped the lock.
    commands: Option<mpsc::UnboundedReceiver<Box<Command>>>,
    /// `None` once the acquisition's result has been sent.
    result_sender: Option<oneshot::Sender<Result<Lease, Failed>>>,
    progress: mpsc::UnboundedSender<Failed>,
    lease: Option<DriverLease>,
    extensions: Vec<Extension>,
    released: Option<oneshot::Sender<ReleaseReport>>,
    current_span: CurrentSpan,
    /// When the entry reached the head of the queue, if it had to wait.
    first_at: Option<Timestamp>,
    label: Option<Label>,
    label_task: Option<JoinHandle<()>>,
    renewals: u32,
}

impl<C: Contender> Driver<C> {
    /// Returns the driver, and the caller's channels to it.
    pub(super) fn start(contender: C, params: AcquisitionParams) -> (Self, AcquisitionHandle) {
        let (commands, requests) = mpsc::unbounded_channel();
        let (result_sender, result) = oneshot::channel();
        let (progress, progress_receiver) = mpsc::unbounded_channel();
        let start = params.clock.now();
        let mut outputs = Vec::new();
        let machine = QueuedAcquisition::new(&params.config, start, &mut outputs);
        let lock_name = params.lock_name.as_str();
        let config = &params.config;
        params.record(QueueStep::Start { resource: lock_name, config, now: start });
        params.record_outputs(&outputs);
        let current_span = CurrentSpan::new(spans::attempt(lock_name, params.owner));
        let driver = Self {
            contender: Arc::new(contender),
            params,
            machine,
            start,
            outputs,
            in_flight: PendingRequests::default(),
            last_failure: Report::default(),
            needs_cleanup: false,
            commands: Some(requests),
            result_sender: Some(result_sender),
            progress,
            lease: None,
            extensions: Vec::new(),
            released: None,
            current_span,
            first_at: None,
            label: None,
            label_task: None,
            renewals: 0,
        };
        (driver, AcquisitionHandle { commands, result, progress: progress_receiver })
    }

    pub(super) async fn run(mut self) {
        if matches!(self.serve().await, Exit::Kept) {
            // Finish writing the label, because the holder's program may exit right after `keep`.
            if let Some(label_task) = self.label_task.take() {
                let _ = label_task.await;
            }
            // A portable lease has taken over, so the entry must outlast this driver's validity.
            if self.lease.as_ref().is_some_and(|lease| lease.lost_reason() == Some(LostReason::Released)) {
                return;
            }
            // An untracked task, so that `drain` does not wait for a kept lease to expire.
            tokio::spawn(async move { self.serve().await });
        }
    }

    async fn serve(&mut self) -> Exit {
        loop {
            self.perform_outputs();
            if self.machine.is_done() {
                if self.needs_cleanup {
                    self.contender.clean_up().await;
                }
                return Exit::Done;
            }
            match self.wait().await {
                Wakeup::Reply(reply) => self.handle_reply(reply),
                Wakeup::Time => self.handle(Input::Wake),
                Wakeup::Command(Some(Command::Extend { ttl, done, span })) => {
                    self.current_span.set_next(span);
                    let ttl = ttl.as_duration();
                    let asked = self.params.clock.now();
                    self.extensions.push(Extension { asked, ttl, done });
                    self.handle_at(asked, Input::Extend { ttl });
                }
                Wakeup::Command(Some(Command::Release { done, span })) => {
                    self.released = Some(done);
                    self.current_span.set_next(span);
                    self.release();
                }
                Wakeup::Command(Some(Command::Keep)) => {
                    tracing::info!(
                        resource = self.params.lock_name,
                        owner = self.params.owner.short(),
                        "kept"
                    );
                    self.commands = None;
                    self.in_flight.cancel();
                    self.handle(Input::Keep);
                    return Exit::Kept;
                }
                Wakeup::Command(Some(Command::GuardDropped(_)) | None) => self.release(),
            }
        }
    }

    async fn wait(&mut self) -> Wakeup {
        let now = self.params.clock.now();
        let wake = self.machine.poll_timeout(&self.params.config);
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
            command = command => Wakeup::Command(command),
            reply = self.in_flight.next() => Wakeup::Reply(reply),
            () = sleep => Wakeup::Time,
        }
    }

    fn handle(&mut self, input: Input) {
        self.handle_at(self.params.clock.now(), input);
    }

    fn handle_at(&mut self, now: Timestamp, input: Input) {
        self.params.record(QueueStep::Input { now, input });
        let before = self.outputs.len();
        self.machine.handle(&self.params.config, now, input, &mut self.outputs);
        self.params.record_outputs(&self.outputs[before..]);
    }

    /// Writes the holder's label in the background.
    fn write_label(&mut self) {
        let Some(text) = &self.params.label else { return };
        let label = self.label.get_or_insert_with(|| Label::new(text, self.params.clock.unix_micros()));
        let label = label.clone();
        let contender = Arc::clone(&self.contender);
        self.label_task = Some(tokio::spawn(async move { contender.write_label(&label).await }));
    }

    /// The time that the caller still waits for the acquisition, which limits a request that starts now.
    fn limit(&self) -> Duration {
        match self.params.config.until {
            Some(until) if self.result_sender.is_some() => until.since(self.params.clock.now()),
            _ => Duration::MAX,
        }
    }

    fn perform_outputs(&mut self) {
        let limit = self.limit();
        for output in std::mem::take(&mut self.outputs) {
            let contender = Arc::clone(&self.contender);
            match output {
                Output::Enter(mode) => {
                    let future = async move { contender.enter(mode, limit).await };
                    let future = self.instrumented("enter", future);
                    self.in_flight.request = Some(Box::pin(async move { Reply::Entered(future.await) }));
                }
                Output::AwaitTurn => {
                    self.in_flight.wait_until_first =
                        Some(Box::pin(async move { Reply::First(contender.wait_until_first().await) }));
                }
                Output::Renew { asked } => {
                    self.begin_span(spans::extend);
                    let future = self.instrumented("renew", async move { contender.renew(limit).await });
                    self.in_flight.renewal =
                        Some(Box::pin(async move { Reply::Renewed(asked, future.await) }));
                }
                Output::Watch => {
                    self.in_flight.watch = Some(Box::pin(async move {
                        contender.wait_until_gone().await;
                        Reply::Gone
                    }));
                }
                Output::Leave => {
                    self.in_flight.cancel();
                    self.begin_span(spans::release);
                    let future = self.instrumented("leave", async move { contender.leave().await });
                    self.in_flight.request = Some(Box::pin(async move { Reply::Left(future.await) }));
                }
                Output::Tidy => self.needs_cleanup = true,
                Output::Event(event) => {
                    self.current_span.span().clone().in_scope(|| self.handle_event(event))
                }
            }
        }
        self.current_span.close_if_ended();
    }

    /// Starts the tracing span of an extension or a release, if the lock has been acquired.
    fn begin_span(&mut self, span: fn(&str, Owner) -> Span) {
        if self.lease.is_some() {
            self.current_span.begin(|| span(&self.params.lock_name, self.params.owner));
        }
    }

    /// Adds a tracing span and metrics to one request.
    fn instrumented<T, F: Future<Output = Result<T, QueueError>> + Send>(
        &self,
        name: &'static str,
        future: F,
    ) -> impl Future<Output = Result<T, QueueError>> + Send + use<C, T, F> {
        let span = self.current_span.span().in_scope(|| spans::request(C::SERVICE, C::SERVICE, name));
        #[cfg(feature = "metrics")]
        let clock = Arc::clone(&self.params.clock);
        #[cfg(feature = "metrics")]
        let asked = clock.now();
        async move {
            let reply = future.await;
            let error = error_kind(&reply);
            if let Some(error) = error {
                spans::fail(&Span::current(), error);
            }
            #[cfg(feature = "metrics")]
            match error {
                Some(error) => crate::metrics::failed(C::SERVICE, NodeId::new(0), error),
                None => crate::metrics::answered(C::SERVICE, NodeId::new(0), clock.now().since(asked)),
            }
            reply
        }
        .instrument(span)
    }

    fn handle_reply(&mut self, reply: Reply) {
        if matches!(reply, Reply::First(Ok(()))) {
            self.first_at = Some(self.params.clock.now());
        }
        let input = match reply {
            Reply::Entered(reply) => Input::Entered(self.convert_reply(reply)),
            Reply::First(reply) => Input::Turn(self.convert_reply(reply)),
            Reply::Renewed(asked, reply) => Input::Renewed { asked, answer: self.convert_reply(reply) },
            Reply::Gone => Input::Gone,
            Reply::Left(reply) => Input::Left(self.convert_reply(reply)),
        };
        self.handle(input);
        let lock_name = self.params.lock_name.as_str();
        let owner = self.params.owner.short();
        tracing::debug!(resource = lock_name, owner, answer = %input, "service answered");
        if matches!(input, Input::Left(Err(Fault::Failed))) && self.machine.is_done() {
            tracing::warn!(
                resource = lock_name,
                owner,
                nodes = %self.last_failure,
                "cannot remove the queue entry; it expires with its TTL"
            );
        }
        self.report_progress(input);
    }

    /// Reports to a waiting caller why it still waits. A permanent error ends the acquisition.
    fn report_progress(&mut self, input: Input) {
        let reason = match input {
            _ if self.result_sender.is_none() => return,
            Input::Entered(Ok(_)) | Input::Renewed { answer: Ok(()), .. } => AcquireFailure::Contended,
            Input::Turn(Err(Fault::Failed)) | Input::Renewed { answer: Err(Fault::Failed), .. } => {
                AcquireFailure::Unavailable
            }
            _ => return,
        };
        let failed = Failed { reason, report: self.last_failure.clone() };
        if reason == AcquireFailure::Unavailable && is_permanent_failure(&self.last_failure) {
            self.send_result(Err(failed));
            self.release();
        } else {
            // The caller may have gone.
            let _ = self.progress.send(failed);
        }
    }

    /// Converts a reply for the state machine, and keeps a failure's report for the caller.
    fn convert_reply<T>(&mut self, reply: Result<T, QueueError>) -> Result<T, Fault> {
        reply.map_err(|error| match error {
            QueueError::Gone => Fault::Gone,
            QueueError::Failed(report) => {
                self.last_failure = report;
                Fault::Failed
            }
        })
    }

    /// Releases the lock or leaves the queue, and accepts no further commands.
    fn release(&mut self) {
        self.commands = None;
        if let Some(lease) = &self.lease {
            lease.lose(LostReason::Released);
        }
        self.handle(Input::Release);
    }

    /// Logs an event, and passes it to the caller.
    fn handle_event(&mut self, event: Event) {
        let lock_name = self.params.lock_name.as_str();
        let owner = self.params.owner.short();
        let clock = &self.params.clock;
        let elapsed = clock.now().since(self.start);
        match event {
            Event::Acquired { token, valid_until, cap } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(
                    resource = lock_name,
                    owner,
                    token = token.get(),
                    ?validity,
                    ?elapsed,
                    "acquired"
                );
                if let Some(first_at) = self.first_at {
                    let handoff = clock.now().since(first_at);
                    tracing::debug!(resource = lock_name, owner, ?handoff, "taken over");
                    metered!(handed_off(C::SERVICE, handoff));
                }
                let lock_name = lock_name.to_owned();
                let clock = Arc::clone(clock);
                let lease = Lease::new(lock_name, self.params.owner, Some(token), valid_until, cap, clock);
                self.lease = Some(DriverLease::new(lease.clone()));
                self.current_span.end("acquired");
                self.send_result(Ok(lease));
                self.write_label();
            }
            Event::Failed(reason) => {
                tracing::info!(resource = lock_name, owner, %reason, ?elapsed, nodes = %self.last_failure, "not acquired");
                self.current_span.end(match reason {
                    AcquireFailure::Contended => "contended",
                    AcquireFailure::PlaceLost => "place_lost",
                    AcquireFailure::Unavailable => "no_quorum",
                    AcquireFailure::ValidityExhausted { .. } => "too_slow",
                    AcquireFailure::GivenUp => "cancelled",
                });
                let report = self.last_failure.clone();
                self.send_result(Err(Failed { reason, report }));
            }
            Event::Extended { asked, valid_until } => {
                let validity = valid_until.since(clock.now());
                tracing::info!(resource = lock_name, owner, ?validity, "extended");
                self.current_span.end("extended");
                if let Some(lease) = &self.lease {
                    lease.prolong(valid_until);
                }
                self.complete_extensions(asked, |_| Ok(()));
                // Write the label again after renewals 1, 2, 4 and so on. A write can fail or be lost in a
                // crash, and an election's observers need the label.
                self.renewals = self.renewals.saturating_add(1);
                if self.renewals.is_power_of_two() {
                    self.write_label();
                }
            }
            Event::NotExtended { asked, reason } => {
                if reason == ExtendFailure::Unavailable {
                    tracing::warn!(resource = lock_name, owner, nodes = %self.last_failure, "not extended");
                    if let Some(lease) = &self.lease {
                        lease.refused(self.last_failure.clone());
                    }
                }
                let outcome = match reason {
                    ExtendFailure::Unavailable => "no_quorum",
                    ExtendFailure::Lost(_) => "lost",
                    ExtendFailure::Released => "overtaken",
                };
                self.current_span.end(outcome);
                #[cfg(feature = "metrics")]
                self.lease.iter().for_each(|lease| lease.measured(|hold| hold.not_extended(outcome)));
                self.complete_extensions(asked, |driver| Err(driver.not_extended(reason)));
            }
            Event::TooLong { granted } => {
                if let Some(Extension { ttl: asked, done, .. }) = self.extensions.pop() {
                    let _ = done.send(Err(ConfigError::TtlFixed { asked, granted }.into()));
                }
            }
            Event::Lost(reason) => {
                let cause = self.lease.as_ref().and_then(|lease| Some(lease.cause(reason)?.as_str()));
                tracing::warn!(resource = lock_name, owner, %reason, cause, "lost");
                if let Some(lease) = &self.lease {
                    lease.lose(reason);
                }
            }
            Event::Released(outcome) => {
                tracing::info!(resource = lock_name, owner, %outcome, "released");
                self.current_span.end(spans::released(outcome));
                let is_unknown = outcome == ReleaseOutcome::Unknown;
                let report = if is_unknown { self.last_failure.clone() } else { Report::default() };
                if let Some(done) = self.released.take() {
                    let _ = done.send(ReleaseReport { outcome, report });
                }
            }
        }
    }

    /// A failed send needs no handling: if the caller has gone, its closed command channel triggers the
    /// release.
    fn send_result(&mut self, result: Result<Lease, Failed>) {
        if let Some(result_sender) = self.result_sender.take() {
            let _ = result_sender.send(result);
        }
    }

    /// Completes the extensions that were requested at or before `asked`.
    fn complete_extensions(&mut self, asked: Timestamp, outcome: impl Fn(&Self) -> Result<(), ExtendError>) {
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
                ExtendError::NoQuorum { remaining, report: self.last_failure.clone() }
            }
        }
    }
}

/// The kind of error, for spans and metrics. A missing queue entry is a regular reply, and no error.
fn error_kind<T>(reply: &Result<T, QueueError>) -> Option<&'static str> {
    let Err(QueueError::Failed(report)) = reply else { return None };
    let mut errors = report.iter().filter_map(|node| match &node.answer {
        NodeAnswer::Failed(error) => Some(error.kind()),
        _ => None,
    });
    Some(errors.next_back().unwrap_or("other"))
}
