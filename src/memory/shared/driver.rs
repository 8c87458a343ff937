//! Performs the steps that the [`Update`] machine decides: the I/O of one update.

use std::time::Duration;

use futures_util::future::BoxFuture;
use redfence_proto::memory::update::{Bounds, Event, Outcome, Retry, Step, Update};
use tracing::Instrument;

use super::log::Log;
use super::{Edit, Patience, Revision, SharedMemory, Strategy, UpdateError, Updated};
use crate::lock::error::{AcquireError, ConfigError};
use crate::lock::{DistributedLock, LockGuard};
use crate::memory::fault::in_full;
use crate::memory::{Fence, Fetch, Idempotency, KeyedWrite, Operation, REMEMBERED, Read, StoreError};
use crate::proto::Timestamp;
use crate::proto::namespace::LOCK_INFIX;
use crate::spans;

/// The longest time for which a dead or cancelled holder delays optimistic writers.
const MAX_RESERVATION: Duration = Duration::from_secs(10);
/// Limits the rate of renewals under a lease that is about to end.
const MIN_RESERVATION: Duration = Duration::from_millis(100);

pub(super) struct Driver<'a> {
    memory: &'a SharedMemory,
    key: &'a str,
    log: Log<'a>,
    machine: Update,
    operation: Operation,
    idempotency: Option<Idempotency>,
    guard: Option<LockGuard>,
    fence: Option<Fence>,
    /// Whether the store holds a reservation that should be cleared on release.
    reserved: bool,
    /// Since when the current write has waited for another's reservation.
    yielding_since: Option<Timestamp>,
    /// When the current write was first sent.
    first_sent: Option<Timestamp>,
    /// The input and the output of the work.
    value: Option<Vec<u8>>,
    revision: Revision,
    last_error: Option<UpdateError>,
    /// For the current request.
    patience: Patience,
    /// The number of conflicts when the lock was first requested.
    locked_at: Option<u32>,
    waited: bool,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        memory: &'a SharedMemory,
        key: &'a str,
        strategy: Strategy,
        idempotency: Option<Idempotency>,
    ) -> Self {
        let limits = memory.limits;
        let lock_after = match strategy {
            Strategy::Optimistic => None,
            Strategy::Adaptive if !memory.takes_lock(key) => Some(limits.rule.persist),
            Strategy::Adaptive | Strategy::Locked => Some(0),
        };
        let bounds = Bounds {
            attempts: limits.max_attempts,
            resends: limits.resends,
            lock_after,
            window: REMEMBERED as u64,
        };
        Self {
            memory,
            key,
            log: Log { memory, key, strategy },
            machine: Update::new(bounds),
            operation: idempotency.map_or_else(|| memory.new_operation(), |name| name.operation()),
            idempotency,
            guard: None,
            fence: None,
            reserved: false,
            yielding_since: None,
            first_sent: None,
            value: None,
            revision: Edit::Keep.into(),
            last_error: None,
            patience: Patience::new(&*memory.store),
            locked_at: None,
            waited: false,
        }
    }

    pub(super) async fn run<R, E, F>(
        mut self,
        mut work: impl FnMut(Option<Vec<u8>>) -> F,
        convert: fn(R) -> Revision,
    ) -> Result<Updated, UpdateError<E>>
    where
        F: Future<Output = Result<R, E>>,
    {
        let (store, strategy) = (self.memory.store.name(), self.log.strategy.name());
        let span = spans::update(store, self.key, strategy);
        let steps = async {
            let mut failure = None;
            let outcome = loop {
                if let Some(outcome) = self.advance().await {
                    break outcome;
                }
                let value = self.value.take();
                let computing = async { work(value).await.map(convert) };
                let computed = tokio::select! {
                    biased;
                    () = self.interrupted() => None,
                    () = self.keep_reserved() => None,
                    computed = computing => Some(computed),
                };
                let event = match computed {
                    None => Event::LeaseEnded,
                    Some(Ok(revision)) if revision.keeps() => Event::Kept,
                    Some(Ok(revision)) => {
                        (self.revision, self.yielding_since, self.first_sent) = (revision, None, None);
                        Event::Computed
                    }
                    Some(Err(error)) => {
                        failure = Some(error);
                        Event::Failed
                    }
                };
                self.machine.handle(event);
            };
            self.adapt();
            match failure {
                Some(error) => Err(UpdateError::Work(error)),
                None => self.conclude(outcome).map_err(UpdateError::widen),
            }
        };
        let updated = steps.instrument(span.clone()).await;
        let outcome = updated.as_ref().map_or_else(UpdateError::kind, |_| "updated");
        span.record("memory.conflicts", self.machine.conflicts());
        spans::end(&span, outcome);
        metered!(updated(store, strategy, outcome));
        updated
    }

    /// Performs steps until the update ends, or needs the work to run. Boxed, so that callers do not
    /// compile it again.
    fn advance(&mut self) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async move {
            loop {
                let sent = self.memory.clock.now();
                let result = match self.machine.step() {
                    Step::Done(outcome) => return Some(outcome),
                    Step::Compute => return None,
                    step => {
                        let interrupted = self.interrupted();
                        tokio::select! {
                            biased;
                            () = interrupted => Ok(Event::LeaseEnded),
                            result = self.perform(step) => result,
                        }
                    }
                };
                if result.as_ref().is_ok_and(|event| *event != Event::Ready) {
                    self.patience = Patience::new(&*self.memory.store);
                }
                let event = result.unwrap_or_else(|error| self.failed(error, sent));
                if let Event::Fenced(seen) = event {
                    self.reserved = false;
                    self.log.fenced(self.fence.as_ref(), seen);
                }
                if let Some(sent) = self.first_sent {
                    self.machine.note_write_age(self.memory.clock.now().since(sent));
                }
                let conflicts = self.machine.conflicts();
                self.machine.handle(event);
                if self.machine.conflicts() > conflicts {
                    metered!(conflicted(self.memory.store.name(), self.log.strategy.name()));
                }
            }
        })
    }

    /// Completes when the lease ends, if that cancels the current step.
    fn interrupted(&self) -> impl Future<Output = ()> + Send + use<> {
        let guard = self.guard.as_ref().filter(|_| self.machine.step().ends_with_lease());
        let lease = guard.map(|guard| guard.lease().clone());
        async move {
            match lease {
                Some(lease) => _ = lease.lost().await,
                None => std::future::pending().await,
            }
        }
    }

    async fn perform(&mut self, step: Step) -> Result<Event, UpdateError> {
        match step {
            Step::Acquire => return self.acquire().await,
            Step::Read => return self.read().await,
            Step::Write { expected } => return self.write(expected).await,
            Step::Verify => return self.fetch(Fetch::default()).await,
            Step::Release => self.release().await,
            Step::Pause { reason, count } => self.pause(reason, count).await,
            Step::Compute | Step::Done(_) => {}
        }
        Ok(Event::Ready)
    }

    async fn acquire(&mut self) -> Result<Event, UpdateError> {
        let (memory, conflicts) = (self.memory, self.machine.conflicts());
        let locks = memory.locks.as_ref().ok_or(UpdateError::NoLocks)?;
        if self.locked_at.is_none() && conflicts > 0 {
            memory.phases.lock(self.key);
        }
        self.locked_at.get_or_insert(conflicts);
        let guard = match self.lock(locks, memory.resource.as_deref().unwrap_or(self.key)).await {
            Err(AcquireError::Config(
                ConfigError::ReservedResource { .. } | ConfigError::NamespacedResource { .. },
            )) if memory.resource.is_none() => {
                self.lock(locks, &format!("memory:{}", self.key.replace(LOCK_INFIX, "redfence:lock/")))
                    .await?
            }
            acquired => acquired?,
        };
        self.fence = guard.fence();
        Ok(Event::Acquired(self.guard.insert(guard).token()))
    }

    async fn lock(&mut self, locks: &DistributedLock, resource: &str) -> Result<LockGuard, AcquireError> {
        let lock = || locks.lock(resource).auto_extend(true);
        match lock().try_acquire().await {
            Err(AcquireError::Contended { .. }) => self.waited = true,
            // Nodes may be joining, or away for a moment.
            Err(error) if error.is_retryable() => {}
            acquired => return acquired,
        }
        lock().timeout(self.memory.limits.lock_timeout).acquire().await
    }

    async fn read(&mut self) -> Result<Event, UpdateError> {
        let (fence, ttl) = (self.fence.clone(), self.reservation());
        let options =
            fence.as_ref().map_or_else(Fetch::default, |fence| Fetch::default().under(fence).reserving(ttl));
        let read = self.fetch(options).await;
        match &read {
            Ok(_) => self.reserved = fence.is_some() && self.memory.store.capabilities().transactions,
            // The update may have been applied before the claim ended.
            Err(UpdateError::Store(StoreError::StaleClaim { .. })) => {}
            Err(_) => return read,
        }
        // After the read, so that the work never sees a value that already includes this update.
        if let Some(idempotency) = self.idempotency
            && let Some(earlier) = idempotency.recall(&*self.memory.store, self.key).await?
        {
            return self.answered(earlier);
        }
        read
    }

    async fn fetch(&mut self, options: Fetch<'_>) -> Result<Event, UpdateError> {
        let (value, event) = match self.memory.store.fetch(self.key, options).await? {
            Read::Value { value: entry, version } => (Some(entry.value), Event::Version(version)),
            Read::Missing { version } => (None, Event::Version(version)),
            Read::Fenced { seen } => (None, Event::Fenced(seen)),
        };
        self.value = value;
        Ok(event)
    }

    async fn write(&mut self, expected: u64) -> Result<Event, UpdateError> {
        self.first_sent.get_or_insert_with(|| self.memory.clock.now());
        let store = &*self.memory.store;
        let put = self.revision.put(self.key).expecting(expected);
        let put = self.fence.as_ref().map_or(put.yielding(), |fence| put.under(fence));
        let written = match self.idempotency {
            Some(idempotency) => idempotency.commit(store, put).await?,
            None => KeyedWrite::of(store.commit(&[put], self.operation).await?),
        };
        self.reserved &= !matches!(written, KeyedWrite::Applied { .. });
        self.answered(written)
    }

    fn answered(&mut self, written: KeyedWrite) -> Result<Event, UpdateError> {
        match written {
            KeyedWrite::Applied { version } => Ok(Event::Applied(version)),
            KeyedWrite::Conflict { version, .. } => Ok(Event::Version(version)),
            KeyedWrite::Fenced { seen } => Ok(Event::Fenced(seen)),
            KeyedWrite::Reused | KeyedWrite::Cancelled => Err(UpdateError::KeyReused),
            KeyedWrite::Reserved => {
                let now = self.memory.clock.now();
                let waited = now.since(*self.yielding_since.get_or_insert(now));
                (waited < self.memory.limits.lock_timeout)
                    .then_some(Event::Reserved)
                    .ok_or(UpdateError::Reserved)
            }
        }
    }

    fn reservation(&self) -> Duration {
        let remaining = self.guard.as_ref().map_or(Duration::ZERO, |guard| guard.remaining());
        remaining.clamp(MIN_RESERVATION, MAX_RESERVATION)
    }

    /// Renews the reservation, and never completes. A failed renewal can only cost a conflict.
    async fn keep_reserved(&self) {
        if let Some(fence) = self.fence.as_ref().filter(|_| self.reserved) {
            loop {
                self.memory.clock.sleep(self.reservation() / 3).await;
                let renewed = self.memory.store.fetch(self.key, renewing(fence, self.reservation())).await;
                if matches!(renewed, Ok(Read::Fenced { .. })) {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    async fn release(&mut self) {
        if let Some(fence) = self.fence.take()
            && std::mem::take(&mut self.reserved)
        {
            // If this fails, the reservation expires.
            let _ = self.memory.store.fetch(self.key, renewing(&fence, Duration::ZERO)).await;
        }
        if let Some(guard) = self.guard.take() {
            guard.release().await;
        }
    }

    async fn pause(&self, reason: Retry, count: u32) {
        match (reason, &self.last_error) {
            (Retry::Conflict | Retry::Lease, _) => self.log.begins_again(count, reason, self.updated(0)),
            (Retry::Store, Some(UpdateError::Store(error))) => self.log.resends(error, count),
            _ => {}
        }
        let doublings = if reason == Retry::Store { count } else { count - 1 };
        self.memory.clock.sleep(self.memory.limits.backoff.delay(doublings, self.memory.chance())).await;
    }

    fn failed(&mut self, error: UpdateError, sent: Timestamp) -> Event {
        let event = match self.last_error.insert(error) {
            UpdateError::Store(StoreError::Unknown { .. }) => Event::Unanswered,
            UpdateError::Store(error) if error.is_retryable() => Event::Unavailable,
            _ => return Event::Failed,
        };
        let unanswered_write =
            event == Event::Unanswered && matches!(self.machine.step(), Step::Write { .. });
        if self.patience.allows_resend(self.memory.clock.now().since(sent), unanswered_write) {
            return event;
        }
        // The machine has heard of any earlier write that went unanswered, and reports it as unknown.
        // Clearing the reservation would cost another timeout, so it is left to expire.
        self.reserved = false;
        Event::Failed
    }

    fn adapt(&self) {
        if let (Strategy::Adaptive, Some(before)) = (self.log.strategy, self.locked_at) {
            let calm = !self.waited && self.machine.conflicts() == before;
            self.memory.phases.note(self.key, calm, self.memory.limits.rule);
        }
    }

    fn updated(&self, version: u64) -> Updated {
        let (conflicts, fenced) = (self.machine.conflicts(), self.machine.leases_lost());
        Updated { version, conflicts, fenced, locked: self.locked_at.is_some(), waited: self.waited }
    }

    fn conclude(&mut self, outcome: Outcome) -> Result<Updated, UpdateError> {
        let attempts = self.memory.limits.max_attempts;
        let mut cause = || self.last_error.take().expect("these outcomes follow a failed step");
        let error = match outcome {
            Outcome::Applied(version) | Outcome::Kept(version) => return Ok(self.updated(version)),
            Outcome::Conflicts => UpdateError::Conflicts { attempts },
            Outcome::LeaseLost => UpdateError::LeaseLost { attempts },
            Outcome::TokensBehind { seen, offered } => UpdateError::TokensBehind { seen, offered },
            Outcome::Failed => cause(),
            Outcome::Unknown => {
                // The last error may say "nothing was done", which holds for the last request only.
                let source = match cause() {
                    UpdateError::Store(error @ StoreError::Unknown { .. }) => error,
                    error => {
                        let source = format!("a later request failed too ({})", in_full(&error));
                        StoreError::Unknown {
                            store: self.memory.store.name().to_owned(),
                            source: source.into(),
                        }
                    }
                };
                UpdateError::Unknown { operation: self.operation, source }
            }
        };
        self.memory.report(self.key, &error);
        Err(error)
    }
}

fn renewing(fence: &Fence, ttl: Duration) -> Fetch<'_> {
    Fetch::default().under(fence).renewing(ttl)
}
