//! Performs the I/O of one update. The [`Update`] machine decides each step.
//!
//! Simply retrying after an error could apply an update twice, because a write without a reply may have
//! succeeded. The driver therefore distinguishes unanswered requests from failed ones, and uses one operation
//! ID for all writes of the update.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture, join};
use redfence_proto::memory::update::queue::Handover;
use redfence_proto::memory::update::{Bounds, Event, Outcome, Retry, Start, Step, Update};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::lease::KeyLease;
use super::log::UpdateLog;
use super::queues::{Inheritance, QueueEntry};
use super::{Edit, ResendBudget, Revision, SharedMemory, Strategy, UpdateError, Updated};
use crate::lock::error::AcquireError;
use crate::lock::{DistributedLock, LockGuard};
use crate::memory::{
    Entry, Fetch, Idempotency, KeyedWrite, Operation, Priority, REMEMBERED, Read, StoreError,
};
use crate::proto::Timestamp;
use crate::spans;

tokio::task_local! {
    /// Set while an update's function runs. An update that the function starts does not join its key's queue,
    /// because it could wait there for the enclosing update. It is true under a lock.
    static COMPUTING: bool;
}

/// Whether the caller is within the function of a locked update, which an update with priority may be waiting for.
fn is_under_lock() -> bool {
    COMPUTING.try_with(|is_locked| *is_locked).unwrap_or(false)
}

pub(super) struct UpdateDriver<'a> {
    memory: &'a SharedMemory,
    key: &'a str,
    log: UpdateLog<'a>,
    machine: Update,
    operation_id: Operation,
    idempotency: Option<Idempotency>,
    lease: Option<KeyLease>,
    /// Declared after the lease, so that a cancelled update releases the lock before the next asks for it.
    queue_entry: Option<QueueEntry<'a>>,
    /// How long a locked update has queued behind others. That counts as waiting for the first lease.
    time_queued: Option<Duration>,
    /// When the current write began to wait for a lock holder's reservation.
    yielding_since: Option<Timestamp>,
    /// The priority that an acquisition or a write without a lease waits for. `None` once that wait is over.
    priority: Option<Priority>,
    /// When the current write was first sent.
    first_sent_at: Option<Timestamp>,
    /// The input of the update's function. `revision` is its output.
    value: Option<Vec<u8>>,
    revision: Revision,
    /// Whether `value` is a copy of the work's input, for the next update.
    has_input_copy: bool,
    last_error: Option<UpdateError>,
    /// The time that is left for resending the current request.
    resend_budget: ResendBudget,
    /// The number of conflicts when the lock was first requested.
    conflicts_before_lock: Option<u32>,
    waited: bool,
}

impl<'a> UpdateDriver<'a> {
    pub(super) fn new(
        memory: &'a SharedMemory,
        key: &'a str,
        strategy: Strategy,
        idempotency: Option<Idempotency>,
    ) -> Self {
        Self {
            memory,
            key,
            log: UpdateLog { memory, key, strategy },
            machine: Update::new(bounds(memory, key, strategy)),
            operation_id: idempotency.map_or_else(|| memory.new_operation(), |name| name.operation_id()),
            idempotency,
            lease: None,
            queue_entry: None,
            time_queued: None,
            yielding_since: None,
            priority: Priority::of(&*memory.store, key),
            first_sent_at: None,
            value: None,
            revision: Edit::Keep.into(),
            has_input_copy: false,
            last_error: None,
            resend_budget: ResendBudget::new(&*memory.store),
            conflicts_before_lock: None,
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
            self.wait_in_queue().await;
            let mut failure = None;
            let outcome = loop {
                if let Some(outcome) = self.advance().await {
                    break outcome;
                }
                let value = self.input();
                let begun = self.memory.clock.now();
                let computed = self.compute(pin!(async { work(value).await.map(convert) })).await;
                let event = match computed {
                    None => Event::LeaseEnded,
                    Some(Ok(revision)) => {
                        self.machine.note_run(self.memory.clock.now().since(begun));
                        (self.revision, self.yielding_since, self.first_sent_at) = (revision, None, None);
                        if self.revision.keeps_value() { Event::Kept } else { Event::Computed }
                    }
                    Some(Err(error)) => {
                        failure = Some(error);
                        Event::Failed
                    }
                };
                self.machine.handle(event);
            };
            self.update_adaptive_state();
            match failure {
                Some(error) => Err(UpdateError::Work(error)),
                None => self.conclude(outcome).map_err(UpdateError::with_work_error_type),
            }
        };
        let updated = steps.instrument(span.clone()).await;
        let outcome = updated.as_ref().map_or_else(UpdateError::kind, |_| "updated");
        span.record("memory.conflicts", self.machine.conflicts());
        spans::end(&span, outcome);
        metered!(updated(store, strategy, outcome));
        updated
    }

    /// Waits in the key's queue, and takes what the previous update has passed on.
    fn wait_in_queue(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let UpdateLog { memory, key, strategy } = self.log;
            // Skip the queue in a nested update, and outside a Tokio runtime: waiting needs Tokio's timers,
            // and an update without conflicts must work without them.
            if COMPUTING.try_with(|_| ()).is_ok() || tokio::runtime::Handle::try_current().is_err() {
                return;
            }
            let entry = memory.queues.join(key, strategy, &*memory.clock);
            let is_first = entry.wait(memory.limits.lock_timeout, || memory.locks_first(key, strategy)).await;
            self.time_queued = entry.lock_wait().filter(|_| self.machine.step() == Step::Acquire);
            // Recreate the machine, because the adaptive strategy may have started or stopped locking this
            // key during the wait.
            self.machine = Update::new(bounds(memory, key, strategy));
            if !is_first && memory.limits.rule.is_none() && memory.locks.is_some() {
                entry.lock_if_stalled(&mut self.machine);
            }
            self.queue_entry = is_first.then_some(entry);
            if let Some(queue_entry) = &self.queue_entry {
                // An idempotent update inherits no value, because it needs its own read step to look for its
                // earlier write.
                let Inheritance { value, lease } =
                    queue_entry.begin(&mut self.machine, self.idempotency.is_none());
                (self.value, self.lease) = (value, lease);
            }
        })
    }

    /// Reports the next step to the key's queue. Once the outcome is decided, returns the queue entry for the
    /// caller to drop.
    fn advance_queue(&mut self) -> Option<QueueEntry<'a>> {
        let queue_entry = self.queue_entry.as_ref()?;
        let is_known = if self.revision.keeps_value() {
            self.has_input_copy
        } else {
            !self.revision.may_expire_at_once()
        };
        let usable = Handover {
            // An idempotent update passes on no value: the store may have confirmed the write of another call
            // with the same idempotency key, whose value can differ.
            value: is_known && self.idempotency.is_none(),
            lease: self.lease.as_ref().is_some_and(|lease| lease.guard.is_held())
                && queue_entry.next_strategy().is_some_and(|next| self.memory.locks_first(self.key, next)),
        };
        let is_decided = queue_entry.advance(&mut self.machine, usable, |handover| Inheritance {
            value: self.revision.take_value(self.value.take()),
            lease: self.lease.take_if(|_| handover.lease),
        });
        self.queue_entry.take_if(|_| is_decided)
    }

    fn input(&mut self) -> Option<Vec<u8>> {
        self.has_input_copy =
            self.queue_entry.as_ref().is_some_and(|queue_entry| queue_entry.next_strategy().is_some());
        if self.has_input_copy { self.value.clone() } else { self.value.take() }
    }

    /// Runs the work while the key stays reserved. Returns `None` if the lease ends first.
    async fn compute<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let (interrupted, computed) = (self.interrupted(), CancellationToken::new());
        let is_locked = self.lease.is_some() || is_under_lock();
        let computing = async {
            let _done = computed.clone().drop_guard();
            tokio::select! {
                biased;
                () = interrupted => None,
                result = COMPUTING.scope(is_locked, work) => Some(result),
            }
        };
        let reserving = self.lease.as_mut().map(|lease| lease.keep_reserved(&*self.memory.clock, &computed));
        join(OptionFuture::from(reserving), computing).await.1
    }

    /// Performs steps until the update ends, or needs the work to run. Boxed, so that callers do not
    /// compile it again.
    fn advance(&mut self) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async move {
            loop {
                let (finished_entry, sent_at) = (self.advance_queue(), self.memory.clock.now());
                let result = match self.machine.step() {
                    Step::Done(outcome) => return Some(outcome),
                    Step::Compute => return None,
                    step => {
                        let interrupted = self.interrupted();
                        tokio::select! {
                            biased;
                            () = interrupted => Ok(Event::LeaseEnded),
                            result = self.perform(step, finished_entry) => result,
                        }
                    }
                };
                if result.as_ref().is_ok_and(|event| *event != Event::Ready) {
                    self.resend_budget = ResendBudget::new(&*self.memory.store);
                }
                let event = result.unwrap_or_else(|error| self.on_error(error, sent_at));
                if let Event::Fenced(seen) = event {
                    self.forget_reservation();
                    self.log.fenced(self.lease.as_ref().and_then(KeyLease::fence), seen);
                }
                if let Some(sent_at) = self.first_sent_at {
                    self.machine.note_write_age(self.memory.clock.now().since(sent_at));
                }
                let conflicts = self.machine.conflicts();
                self.machine.handle(event);
                if event == Event::Failed && self.machine.step() == Step::Read {
                    // The update goes on without the lock that it could not get.
                    self.conflicts_before_lock = None;
                }
                if self.machine.conflicts() > conflicts {
                    metered!(conflicted(self.memory.store.name(), self.log.strategy.name()));
                }
            }
        })
    }

    /// Completes when the lease ends, if that cancels the current step.
    fn interrupted(&self) -> impl Future<Output = ()> + Send + use<> {
        let lease = self.lease.as_ref().filter(|_| self.machine.step().ends_with_lease());
        let lease = lease.map(|lease| lease.guard.lease().clone());
        async move {
            match lease {
                Some(lease) => _ = lease.lost().await,
                None => std::future::pending().await,
            }
        }
    }

    async fn perform(
        &mut self,
        step: Step,
        finished_entry: Option<QueueEntry<'a>>,
    ) -> Result<Event, UpdateError> {
        match step {
            Step::Acquire => return self.acquire().await,
            Step::Read => return self.read().await,
            Step::Write { expected } => return self.write(expected).await,
            Step::Verify => return self.fetch().await,
            Step::Release => self.release(finished_entry).await,
            Step::Pause { reason, count } => self.pause(reason, count).await,
            Step::Compute | Step::Done(_) => {}
        }
        Ok(Event::Ready)
    }

    async fn acquire(&mut self) -> Result<Event, UpdateError> {
        let (memory, conflicts) = (self.memory, self.machine.conflicts());
        let locks = memory.locks.as_ref().ok_or(UpdateError::NoLocks)?;
        let locks_later = match memory.limits.rule {
            Some(_) => conflicts > 0,
            None => self.machine.later_start() == Some(Start::Locked),
        };
        if self.conflicts_before_lock.is_none() && locks_later {
            memory.locked_keys.insert(self.key);
        }
        self.conflicts_before_lock.get_or_insert(conflicts);
        let guard = self.lock(locks, &memory.lock_of(locks, self.key)).await?;
        Ok(Event::Acquired(self.lease.insert(KeyLease::new(guard, &memory.store, self.key)).guard.token()))
    }

    /// The update that this one must wait for before it locks. Only a store that has used up its time is an error.
    async fn priority_holder(&mut self) -> Result<Option<Entry>, StoreError> {
        let SharedMemory { store, clock, .. } = self.memory;
        // The write whose conflict has led to the lock has just checked for a priority.
        let is_checked = self.machine.conflicts() > 0 && self.machine.leases_lost() == 0;
        let Some(priority) = self.priority.as_ref().filter(|_| !is_checked && !is_under_lock()) else {
            return Ok(None);
        };
        let sent_at = clock.now();
        match priority.holder(&**store).await {
            Err(_) if self.resend_budget.allows_resend(clock.now().since(sent_at), false) => Ok(None),
            holder => holder,
        }
    }

    async fn wait_for_priority(&mut self, holder: &Entry) {
        let SharedMemory { store, clock, limits, .. } = self.memory;
        // In the queue, the following updates would count this time as waiting for the lock.
        self.queue_entry = None;
        self.waited = true;
        if let Some(priority) = self.priority.take() {
            priority.wait_for(&**store, &**clock, holder, limits.lock_timeout).await;
        }
    }

    async fn lock(&mut self, locks: &DistributedLock, lock_name: &str) -> Result<LockGuard, UpdateError> {
        let lock = || locks.lock(lock_name);
        // A priority is rare, so the check shares the round trip of the first attempt.
        let (mut attempt, holder) = join(lock().try_acquire(), self.priority_holder()).await;
        if let Some(holder) = holder? {
            if let Ok(guard) = attempt {
                guard.release().await;
            }
            self.wait_for_priority(&holder).await;
            attempt = lock().try_acquire().await;
        }
        match attempt {
            Err(AcquireError::Contended { .. }) => self.waited = true,
            // Nodes may be rejoining or briefly unreachable, so continue with a waiting acquisition.
            Err(error) if error.is_retryable() => {}
            acquired => return Ok(acquired?),
        }
        let time_queued = self.time_queued.filter(|_| self.machine.leases_lost() == 0).unwrap_or_default();
        let mut acquired =
            lock().timeout(self.memory.limits.lock_timeout.saturating_sub(time_queued)).acquire().await;
        if let Err(AcquireError::Contended { waited, .. } | AcquireError::NoQuorum { waited, .. }) =
            &mut acquired
        {
            *waited += time_queued;
        }
        Ok(acquired?)
    }

    async fn read(&mut self) -> Result<Event, UpdateError> {
        let read = match OptionFuture::from(self.lease.as_mut().map(KeyLease::read)).await.flatten() {
            Some(read) => self.on_read_reply(read),
            None => self.fetch().await,
        };
        // Look for an earlier write even if the claim is stale, because the update may have been applied
        // before the claim ended.
        if !matches!(read, Ok(_) | Err(UpdateError::Store(StoreError::StaleClaim { .. }))) {
            return read;
        }
        // Look for the earlier write only after the read, so that the update's function never sees a value
        // that already includes this update.
        if let Some(idempotency) = self.idempotency
            && let Some(earlier) = idempotency.recall(&*self.memory.store, self.key).await?
        {
            return self.on_write_reply(earlier);
        }
        read
    }

    /// Reads without a fence.
    async fn fetch(&mut self) -> Result<Event, UpdateError> {
        let read = self.memory.store.fetch(self.key, Fetch::default()).await;
        self.on_read_reply(read)
    }

    fn on_read_reply(&mut self, read: Result<Read<Entry>, StoreError>) -> Result<Event, UpdateError> {
        let (value, event) = match read? {
            Read::Value { value: entry, version } => (Some(entry.value), Event::Version(version)),
            Read::Missing { version } => (None, Event::Version(version)),
            Read::Fenced { seen } => (None, Event::Fenced(seen)),
        };
        self.value = value;
        Ok(event)
    }

    async fn write(&mut self, expected: u64) -> Result<Event, UpdateError> {
        self.first_sent_at.get_or_insert_with(|| self.memory.clock.now());
        let store = &*self.memory.store;
        let put = self.revision.put(self.key).expecting(expected);
        let put =
            self.lease.as_ref().and_then(KeyLease::fence).map_or(put.yielding(), |fence| put.under(fence));
        let check =
            self.priority.as_ref().filter(|_| put.yields && self.lease.is_none()).map(Priority::check);
        let (index, written) = match self.idempotency {
            Some(idempotency) => idempotency.commit_all(store, put, check.as_slice()).await?,
            None => {
                let committed = store.commit(&[check.as_slice(), &[put]].concat(), self.operation_id).await?;
                (committed.refusing_put(check.iter().len()), KeyedWrite::of(committed))
            }
        };
        if index > 0 {
            // Only a lock holder can make an update fail.
            if self.has_yielded_too_long() {
                self.priority = None;
                self.yielding_since = None;
            }
            return Ok(Event::Reserved);
        }
        if matches!(written, KeyedWrite::Applied { .. }) {
            self.forget_reservation();
        }
        self.on_write_reply(written)
    }

    fn on_write_reply(&mut self, written: KeyedWrite) -> Result<Event, UpdateError> {
        match written {
            KeyedWrite::Applied { version } => Ok(Event::Applied(version)),
            KeyedWrite::Conflict { version, .. } => Ok(Event::Version(version)),
            KeyedWrite::Fenced { seen } => Ok(Event::Fenced(seen)),
            KeyedWrite::Reused | KeyedWrite::Cancelled => Err(UpdateError::KeyReused),
            KeyedWrite::Reserved if self.has_yielded_too_long() => Err(UpdateError::Reserved),
            KeyedWrite::Reserved => Ok(Event::Reserved),
        }
    }

    /// Counts from the first call for the current write.
    fn has_yielded_too_long(&mut self) -> bool {
        let now = self.memory.clock.now();
        now.since(*self.yielding_since.get_or_insert(now)) >= self.memory.limits.lock_timeout
    }

    fn forget_reservation(&mut self) {
        self.lease.iter_mut().for_each(KeyLease::forget_reservation);
    }

    /// Drops the queue entry as soon as the release is under way, so that the next update's acquisition
    /// follows it directly.
    async fn release(&mut self, finished_entry: Option<QueueEntry<'a>>) {
        if let Some(lease) = self.lease.take() {
            join(lease.into_guard().await.release(), async { drop(finished_entry) }).await;
        }
    }

    async fn pause(&self, reason: Retry, count: u32) {
        match (reason, &self.last_error) {
            (Retry::Conflict | Retry::Lease, _) => self.log.restarting(count, reason, self.updated(0)),
            (Retry::Store, Some(UpdateError::Store(error))) => self.log.resending(error, count),
            _ => {}
        }
        let doublings = if reason == Retry::Store { count } else { count - 1 };
        self.memory
            .clock
            .sleep(self.memory.limits.backoff.delay(doublings, self.memory.random_fraction()))
            .await;
    }

    fn on_error(&mut self, error: UpdateError, sent_at: Timestamp) -> Event {
        let event = match self.last_error.insert(error) {
            UpdateError::Store(StoreError::Unknown { .. }) => Event::Unanswered,
            UpdateError::Store(error) if error.is_retryable() => Event::Unavailable,
            _ => return Event::Failed,
        };
        let unanswered_write =
            event == Event::Unanswered && matches!(self.machine.step(), Step::Write { .. });
        if self.resend_budget.allows_resend(self.memory.clock.now().since(sent_at), unanswered_write) {
            return event;
        }
        // If an earlier write got no reply, the machine still reports the outcome as unknown. Clearing the
        // reservation would cost another timeout, so it is left to expire.
        self.forget_reservation();
        Event::Failed
    }

    fn update_adaptive_state(&self) {
        let SharedMemory { limits, locked_keys, .. } = self.memory;
        if self.log.strategy != Strategy::Adaptive {
            return;
        }
        if limits.rule.is_none() && self.machine.later_start() == Some(Start::Unlocked) {
            locked_keys.remove(self.key);
        } else if let Some(before) = self.conflicts_before_lock {
            let uncontended = !self.waited && self.machine.conflicts() == before;
            locked_keys.record_locked_update(self.key, uncontended, limits.rule.unwrap_or_default());
        }
    }

    fn updated(&self, version: u64) -> Updated {
        let (conflicts, fenced) = (self.machine.conflicts(), self.machine.leases_lost());
        let inherited = self.machine.has_inherited_lease();
        let locked = inherited || self.conflicts_before_lock.is_some();
        let waited = inherited || self.waited || (locked && self.time_queued.is_some());
        Updated { version, conflicts, fenced, locked, waited }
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
            Outcome::Unknown => cause().into_unknown(self.memory.store.name(), self.operation_id),
        };
        self.memory.report(self.key, &error);
        Err(error)
    }
}

fn bounds(memory: &SharedMemory, key: &str, strategy: Strategy) -> Bounds {
    let limits = memory.limits;
    let lock_after = match strategy {
        Strategy::Optimistic => None,
        _ if memory.locks_first(key, strategy) => Some(0),
        _ => Some(limits.rule.unwrap_or_default().persist),
    };
    Bounds { attempts: limits.max_attempts, resends: limits.resends, lock_after, window: REMEMBERED as u64 }
}
