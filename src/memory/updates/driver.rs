//! An update of one key: its turn in the queue, its lock, and its read. [`Steps`] has the rest.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture, join};
use redfence_proto::memory::update::queue::Handover;
use redfence_proto::memory::update::{Event, Outcome, Start, Step, Update};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::lease::KeyLease;
use super::log::UpdateLog;
use super::queues::{Inheritance, QueueEntry};
use super::steps::{self, Steps};
use super::{Edit, Revision, SharedMemory, Strategy, UpdateError, Updated};
use crate::lock::error::AcquireError;
use crate::lock::{DistributedLock, LockGuard};
use crate::memory::{Entry, Fetch, Idempotency, KeyedWrite, Priority, Read, StoreError};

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
    steps: Steps<'a>,
    lease: Option<KeyLease>,
    /// Declared after the lease, so that a cancelled update releases the lock before the next asks for it.
    queue_entry: Option<QueueEntry<'a>>,
    /// How long a locked update has queued behind others. That counts as waiting for the first lease.
    time_queued: Option<Duration>,
    /// The priority that an acquisition or a write without a lease waits for. `None` once that wait is over.
    priority: Option<Priority>,
    /// The input of the update's function. `revision` is its output.
    value: Option<Vec<u8>>,
    revision: Revision,
    /// Whether `value` is a copy of the work's input, for the next update.
    has_input_copy: bool,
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
            steps: Steps::new(memory, key, strategy, machine(memory, key, strategy), idempotency),
            lease: None,
            queue_entry: None,
            time_queued: None,
            priority: Priority::of(&*memory.store, key),
            value: None,
            revision: Edit::Keep.into(),
            has_input_copy: false,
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
        let span = self.steps.span();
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
                        self.steps.machine.note_run(self.memory.clock.now().since(begun));
                        self.revision = revision;
                        self.steps.begin_write();
                        if self.revision.keeps_value() { Event::Kept } else { Event::Computed }
                    }
                    Some(Err(error)) => {
                        failure = Some(error);
                        Event::Failed
                    }
                };
                self.steps.machine.handle(event);
            };
            self.update_adaptive_state();
            match failure {
                Some(error) => Err(UpdateError::Work(error)),
                None => self.steps.conclude(outcome).map_err(UpdateError::with_work_error_type),
            }
        };
        let written = steps.instrument(span.clone()).await;
        self.steps.end_span(&span, &written);
        written.map(|version| self.updated(version))
    }

    /// Waits in the key's queue, and takes what the previous update has passed on.
    fn wait_in_queue(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let UpdateLog { memory, key, strategy } = self.steps.log;
            // Skip the queue in a nested update, and outside a Tokio runtime: waiting needs Tokio's timers,
            // and an update without conflicts must work without them.
            let is_nested = COMPUTING.try_with(|_| ()).is_ok();
            if is_nested || tokio::runtime::Handle::try_current().is_err() {
                return;
            }
            let entry = memory.queues.join(key, strategy, &*memory.clock);
            let is_first = entry.wait(memory.limits.lock_timeout, || memory.locks_first(key, strategy)).await;
            let lock_wait = entry.lock_wait();
            if self.steps.machine.step() == Step::Acquire {
                self.time_queued = lock_wait;
            }
            // Recreate the machine, because the adaptive strategy may have started or stopped locking this
            // key during the wait.
            self.steps.machine = machine(memory, key, strategy);
            if !is_first {
                // The update leaves the queue. Only the default rule lets a stall make it take the lock.
                if memory.limits.rule.is_none() && memory.locks.is_some() {
                    entry.lock_if_stalled(&mut self.steps.machine);
                }
                return;
            }
            let entry = self.queue_entry.insert(entry);
            // An idempotent update inherits no value, because it needs its own read step to look for its
            // earlier write.
            let accepts_value = !self.steps.is_idempotent();
            let Inheritance { value, lease } = entry.begin(&mut self.steps.machine, accepts_value);
            self.value = value;
            self.lease = lease;
        })
    }

    /// Reports the next step to the key's queue. Once the outcome is decided, returns the queue entry for the
    /// caller to drop.
    fn advance_queue(&mut self) -> Option<QueueEntry<'a>> {
        let queue_entry = self.queue_entry.as_ref()?;
        let knows_stored_value = if self.revision.keeps_value() {
            self.has_input_copy
        } else {
            !self.revision.may_expire_at_once()
        };
        let holds_lease = self.lease.as_ref().is_some_and(|lease| lease.guard.is_held());
        let next_needs_lock =
            || queue_entry.next_strategy().is_some_and(|next| self.memory.locks_first(self.key, next));
        let usable = Handover {
            // An idempotent update passes on no value: the store may have confirmed the write of another call
            // with the same idempotency key, whose value can differ.
            value: knows_stored_value && !self.steps.is_idempotent(),
            lease: holds_lease && next_needs_lock(),
        };
        let is_decided = queue_entry.advance(&mut self.steps.machine, usable, |handover| Inheritance {
            value: self.revision.take_value(self.value.take()),
            lease: if handover.lease { self.lease.take() } else { None },
        });
        if is_decided { self.queue_entry.take() } else { None }
    }

    /// The function's argument. It is copied only if another update is waiting, and may inherit it.
    fn input(&mut self) -> Option<Vec<u8>> {
        self.has_input_copy =
            self.queue_entry.as_ref().is_some_and(|queue_entry| queue_entry.next_strategy().is_some());
        if self.has_input_copy { self.value.clone() } else { self.value.take() }
    }

    /// Runs the work while the key stays reserved. Returns `None` if the lease ends first.
    async fn compute<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let interrupted = self.interrupted();
        let computed = CancellationToken::new();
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
        let (_, result) = join(OptionFuture::from(reserving), computing).await;
        result
    }

    /// Performs steps until the update ends, or needs the work to run. Boxed, so that callers do not
    /// compile it again.
    fn advance(&mut self) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async move {
            loop {
                let finished_entry = self.advance_queue();
                let sent_at = self.memory.clock.now();
                let result = match self.steps.machine.step() {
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
                let has_store_failed =
                    matches!(&result, Err(UpdateError::Store(error)) if is_transient(error));
                let event = self.steps.event(result, sent_at);
                if has_store_failed && event == Event::Failed {
                    // Clearing the reservation would cost another timeout, so it is left to expire.
                    self.forget_reservation();
                }
                if let Event::Fenced(seen) = event {
                    self.forget_reservation();
                    self.steps.log.fenced(self.lease.as_ref().and_then(KeyLease::fence), seen);
                }
                self.steps.handle(event);
                if event == Event::Failed && self.steps.machine.step() == Step::Read {
                    // The update goes on without the lock that it could not get.
                    self.conflicts_before_lock = None;
                }
            }
        })
    }

    /// Completes when the lease ends, if that cancels the current step.
    fn interrupted(&self) -> impl Future<Output = ()> + Send + use<> {
        let lease = match &self.lease {
            Some(lease) if self.steps.machine.step().ends_with_lease() => Some(lease.guard.lease().clone()),
            _ => None,
        };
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
            Step::Pause { reason, count } => self.steps.pause(reason, count).await,
            Step::Compute | Step::Done(_) => {}
        }
        Ok(Event::Ready)
    }

    async fn acquire(&mut self) -> Result<Event, UpdateError> {
        let memory = self.memory;
        let conflicts = self.steps.machine.conflicts();
        let locks = memory.locks.as_ref().ok_or(UpdateError::NoLocks)?;
        // Under the default rule, later updates of the key lock only after a slow function.
        let later_updates_lock = match memory.limits.rule {
            Some(_) => conflicts > 0,
            None => self.steps.machine.later_start() == Some(Start::Locked),
        };
        if self.conflicts_before_lock.is_none() {
            if later_updates_lock {
                memory.locked_keys.insert(self.key);
            }
            self.conflicts_before_lock = Some(conflicts);
        }
        let guard = self.lock(locks, &memory.lock_of(locks, self.key)).await?;
        let lease = self.lease.insert(KeyLease::new(guard, &memory.store, self.key));
        Ok(Event::Acquired(lease.guard.token()))
    }

    /// The update that this one must wait for before it locks. Only a store that has used up its time is an error.
    async fn priority_holder(&mut self) -> Result<Option<Entry>, StoreError> {
        let SharedMemory { store, clock, .. } = self.memory;
        let Some(priority) = &self.priority else { return Ok(None) };
        // The write whose conflict has led to the lock has just checked for a priority.
        let is_checked = self.steps.machine.conflicts() > 0 && self.steps.machine.leases_lost() == 0;
        if is_checked || is_under_lock() {
            return Ok(None);
        }
        let sent_at = clock.now();
        match priority.holder(&**store).await {
            Err(_) if self.steps.has_time_after(sent_at, false) => Ok(None),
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
        let lock = || locks.lock(lock_name).for_work();
        // A priority is rare, so the check shares the round trip of the first attempt.
        let (mut attempt, holder) = join(lock().try_acquire(), self.priority_holder()).await;
        if let Some(holder) = holder? {
            // The update with priority goes first, even if this one has already got the lock.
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
        let is_first_lease = self.steps.machine.leases_lost() == 0;
        let time_queued = if is_first_lease { self.time_queued.unwrap_or_default() } else { Duration::ZERO };
        let timeout = self.memory.limits.lock_timeout.saturating_sub(time_queued);
        let mut acquired = lock().timeout(timeout).acquire().await;
        if let Err(AcquireError::Contended { waited, .. } | AcquireError::NoQuorum { waited, .. }) =
            &mut acquired
        {
            *waited += time_queued;
        }
        Ok(acquired?)
    }

    async fn read(&mut self) -> Result<Event, UpdateError> {
        let read = if let Some(lease) = &mut self.lease
            && let Some(reply) = lease.read().await
        {
            self.on_read_reply(reply)
        } else {
            // Without a lease, or under a classic lock, there is no fence.
            self.fetch().await
        };
        // Look for an earlier write even if the claim is stale, because the update may have been applied
        // before the claim ended.
        if !matches!(read, Ok(_) | Err(UpdateError::Store(StoreError::StaleClaim { .. }))) {
            return read;
        }
        match self.steps.earlier_write().await? {
            Some(earlier) => self.steps.on_write_reply(&earlier),
            None => read,
        }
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
        let put = self.revision.put(self.key).expecting(expected);
        let put = match self.lease.as_ref().and_then(KeyLease::fence) {
            Some(fence) => put.under(fence),
            None => put.yielding(),
        };
        // A write under a lease does not wait for a priority.
        let check = if self.lease.is_none() { self.priority.as_ref().map(Priority::check) } else { None };
        let puts = [check.as_slice(), &[put]].concat();
        let main = puts.len() - 1;
        let (index, written) = self.steps.commit(&puts, main).await?;
        if index != main {
            // Another update has the priority. After the timeout this one ignores it, because only a lock
            // holder can make an update fail.
            if self.steps.has_yielded_too_long() {
                self.priority = None;
                self.steps.stop_yielding();
            }
            return Ok(Event::Reserved);
        }
        if matches!(written, KeyedWrite::Applied { .. }) {
            self.forget_reservation();
        }
        self.steps.on_write_reply(&written)
    }

    fn forget_reservation(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.forget_reservation();
        }
    }

    /// Drops the queue entry as soon as the release is under way, so that the next update's acquisition
    /// follows it directly.
    async fn release(&mut self, finished_entry: Option<QueueEntry<'a>>) {
        if let Some(lease) = self.lease.take() {
            join(lease.into_guard().await.release(), async { drop(finished_entry) }).await;
        }
    }

    fn update_adaptive_state(&self) {
        let SharedMemory { limits, locked_keys, .. } = self.memory;
        if self.steps.log.strategy != Strategy::Adaptive {
            return;
        }
        let was_quick = self.steps.machine.later_start() == Some(Start::Unlocked);
        if limits.rule.is_none() && was_quick {
            locked_keys.remove(self.key);
        } else if let Some(before) = self.conflicts_before_lock {
            let uncontended = !self.waited && self.steps.machine.conflicts() == before;
            locked_keys.record_locked_update(self.key, uncontended, limits.rule.unwrap_or_default());
        }
    }

    fn updated(&self, version: u64) -> Updated {
        let conflicts = self.steps.machine.conflicts();
        let fenced = self.steps.machine.leases_lost();
        let inherited = self.steps.machine.has_inherited_lease();
        let locked = inherited || self.conflicts_before_lock.is_some();
        let waited = inherited || self.waited || (locked && self.time_queued.is_some());
        Updated { version, conflicts, fenced, locked, waited }
    }
}

fn machine(memory: &SharedMemory, key: &str, strategy: Strategy) -> Update {
    let lock_after = match strategy {
        Strategy::Optimistic => None,
        _ if memory.locks_first(key, strategy) => Some(0),
        _ => Some(memory.limits.rule.unwrap_or_default().persist),
    };
    steps::machine(memory, lock_after)
}

/// Whether the request is resent for as long as it has time.
fn is_transient(error: &StoreError) -> bool {
    matches!(error, StoreError::Unknown { .. }) || error.is_retryable()
}
