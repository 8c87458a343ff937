//! Renews one claim in the background.
//!
//! [`QueuedAcquisition`], the state machine of a lock on PostgreSQL, etcd or ZooKeeper, decides when to
//! renew and when the claim is lost. It sees the claim as a queue entry that is first in its queue.

use std::future::pending;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::record::ClaimAction;
use super::{Claim, TaskError, TaskQueue};
use crate::lease::clock::until;
use crate::lease::{DriverLease, Lease};
use crate::memory::store::fault::with_causes;
use crate::proto::mutant::Mutants;
use crate::proto::queue::{
    AcquireFailure, Config, Enqueued, Event, Fault, Input, Liveness, Output, QueuedAcquisition, WaitMode,
};
use crate::proto::redlock::{AutoExtend, LostReason};
use crate::proto::{Drift, FencingToken, Owner, Timestamp, Ttl};

pub(super) struct Renewal {
    queue: TaskQueue,
    /// The claim, without its payload.
    claim: Claim,
    ttl: Duration,
    config: Config,
    acquisition: QueuedAcquisition,
    outputs: Vec<Output>,
    /// The extension in flight, and when it was sent.
    request: Option<(Timestamp, BoxFuture<'static, Result<(), TaskError>>)>,
    last_error: Option<TaskError>,
}

impl Renewal {
    /// Renews `claim` until the returned sender is used. Dropping the sender gives the task back, unless
    /// another guard than `guard` has taken the claim over.
    ///
    /// The claim must last for `ttl` from `sent_at`.
    pub(super) async fn start(
        queue: TaskQueue,
        claim: &Claim,
        guard: Option<u64>,
        ttl: Ttl,
        sent_at: Timestamp,
    ) -> Result<(Lease, oneshot::Sender<()>), TaskError> {
        let ttl = ttl.as_duration();
        let config = Config {
            wait: WaitMode::OnlyIfFree,
            until: None,
            extend: Some(AutoExtend { interval: ttl / 3, max_hold: queue.max_hold }),
            liveness: Liveness::Lease,
            drift: Drift::default(),
            retry: queue.memory.limits.backoff,
            leave_rounds: 0,
            watch_after: Duration::ZERO,
            mutants: Mutants::default(),
        };
        let mut outputs = Vec::new();
        let acquisition = QueuedAcquisition::new(&config, sent_at, &mut outputs);
        let token = FencingToken::from_wire(claim.number.into());
        let claim = Claim { task: claim.task.clone(), payload: Vec::new(), number: claim.number };
        let mut renewal =
            Self { queue, claim, ttl, config, acquisition, outputs, request: None, last_error: None };
        renewal.handle(Input::Entered(Ok(Some(Enqueued { token, granted: ttl, first: true }))));
        let (valid_until, cap) = match renewal.next().await {
            Event::Acquired { valid_until, cap, .. } => (valid_until, cap),
            event => {
                let Claim { task, number, .. } = renewal.claim;
                let refused =
                    matches!(event, Event::Failed(AcquireFailure::PlaceLost | AcquireFailure::Unavailable));
                return Err(match renewal.last_error {
                    Some(error) if refused => error,
                    _ => TaskError::Lost { task, number, reason: LostReason::Expired },
                });
            }
        };
        let Self { queue, claim, .. } = &renewal;
        let lock_name = format!("{}/{}", queue.name, claim.task);
        let clock = queue.memory.clock.clone();
        let owner = Owner::from_bits(queue.memory.new_operation().0);
        let lease = Lease::new(lock_name, owner, Some(token), valid_until, cap, clock);
        let (stop, stopped) = oneshot::channel();
        tokio::spawn(renewal.run(DriverLease::new(lease.clone()), guard, stopped));
        Ok((lease, stop))
    }

    async fn run(mut self, lease: DriverLease, guard: Option<u64>, mut stopped: oneshot::Receiver<()>) {
        let dropped = loop {
            let event = tokio::select! {
                biased;
                stop = &mut stopped => break stop.is_err(),
                event = self.next() => event,
            };
            let queue = &self.queue.name;
            let task = &self.claim.task;
            match event {
                Event::Extended { valid_until, .. } => lease.prolong(valid_until),
                Event::NotExtended { .. } => {
                    let error = self.last_error.take().map(|error| with_causes(&error));
                    tracing::warn!(queue, task, error, "the claim was not extended");
                }
                // The claim is left to expire, because its work may not have stopped yet.
                Event::Lost(reason) => {
                    tracing::warn!(queue, task, %reason, "the claim is lost");
                    lease.lose(reason);
                    return;
                }
                _ => {}
            }
        };
        lease.leave();
        self.request = None;
        if dropped
            && let Err(TaskError::Memory(error)) =
                self.queue.apply_action(&self.claim, ClaimAction::Abandon { guard }).await
        {
            let queue = &self.queue.name;
            let task = &self.claim.task;
            let error = with_causes(&*error);
            tracing::warn!(queue, task, error, "the task was not given back; its claim is left to expire");
        }
    }

    /// Performs requests until the machine reports an event. Cancel-safe.
    async fn next(&mut self) -> Event {
        loop {
            while !self.outputs.is_empty() {
                match self.outputs.remove(0) {
                    Output::Event(event) => return event,
                    Output::Renew { asked: sent_at } => {
                        let queue = self.queue.clone();
                        let claim = self.claim.clone();
                        let ttl = self.ttl;
                        self.request =
                            Some((sent_at, Box::pin(async move { queue.extend(&claim, ttl).await })));
                    }
                    _ => {}
                }
            }
            let replied = async {
                match &mut self.request {
                    Some((sent_at, request)) => (*sent_at, request.await),
                    None => pending().await,
                }
            };
            let wake = self.acquisition.poll_timeout(&self.config);
            let answer = tokio::select! {
                biased;
                answer = replied => Some(answer),
                () = until(&*self.queue.memory.clock, wake) => None,
            };
            let input = answer.map_or(Input::Wake, |(sent_at, answer)| self.on_reply(sent_at, answer));
            self.handle(input);
        }
    }

    fn on_reply(&mut self, sent_at: Timestamp, answer: Result<(), TaskError>) -> Input {
        self.request = None;
        self.last_error = answer.err();
        let answer = match self.last_error {
            None => Ok(()),
            Some(TaskError::Stale { .. }) => Err(Fault::Gone),
            Some(_) => Err(Fault::Failed),
        };
        Input::Renewed { asked: sent_at, answer }
    }

    fn handle(&mut self, input: Input) {
        self.acquisition.handle(&self.config, self.queue.memory.clock.now(), input, &mut self.outputs);
    }
}
