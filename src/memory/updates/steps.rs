//! The steps that an update of any number of keys has: sending its write, repeating a request, and reporting its end.
//!
//! Simply retrying after an error could apply an update twice, because a write without a reply may have succeeded.
//! These steps therefore distinguish unanswered requests from failed ones, and use one operation ID for all writes.
//! The [`Update`] machine decides what follows each. The drivers add how their keys are locked and read.

use redfence_proto::memory::update::{Bounds, Event, Outcome, Retry, Step, Update};
use tracing::Span;

use super::log::UpdateLog;
use super::{ResendBudget, SharedMemory, Strategy, UpdateError};
use crate::memory::{Idempotency, KeyedWrite, Operation, Put, REMEMBERED, StoreError};
use crate::proto::Timestamp;
use crate::spans;

/// One update in progress.
pub(super) struct Steps<'a> {
    pub(super) machine: Update,
    pub(super) log: UpdateLog<'a>,
    memory: &'a SharedMemory,
    operation_id: Operation,
    idempotency: Option<Idempotency>,
    write: CurrentWrite,
    /// The time that is left for resending the current request.
    resend_budget: ResendBudget,
    last_error: Option<UpdateError>,
}

/// The write of the function's latest result.
#[derive(Default)]
struct CurrentWrite {
    first_sent_at: Option<Timestamp>,
    /// When it began to wait for a reservation or a priority.
    yielding_since: Option<Timestamp>,
    was_unanswered: bool,
}

/// The machine of an update that takes its lock after this many conflicts, or never.
pub(super) fn machine(memory: &SharedMemory, lock_after: Option<u32>) -> Update {
    let limits = memory.limits;
    let window = REMEMBERED as u64;
    Update::new(Bounds { attempts: limits.max_attempts, resends: limits.resends, lock_after, window })
}

impl<'a> Steps<'a> {
    /// `key` names the update in logs, and locates its receipt.
    pub(super) fn new(
        memory: &'a SharedMemory,
        key: &'a str,
        strategy: Strategy,
        machine: Update,
        idempotency: Option<Idempotency>,
    ) -> Self {
        Self {
            machine,
            log: UpdateLog { memory, key, strategy },
            memory,
            operation_id: idempotency.map_or_else(|| memory.new_operation(), |name| name.operation_id()),
            idempotency,
            write: CurrentWrite::default(),
            resend_budget: ResendBudget::new(&*memory.store),
            last_error: None,
        }
    }

    pub(super) fn is_idempotent(&self) -> bool {
        self.idempotency.is_some()
    }

    pub(super) fn span(&self) -> Span {
        spans::update(self.memory.store.name(), self.log.key, self.log.strategy.name())
    }

    pub(super) fn end_span<T, E>(&self, span: &Span, result: &Result<T, UpdateError<E>>) {
        let outcome = result.as_ref().map_or_else(UpdateError::kind, |_| "updated");
        span.record("memory.conflicts", self.machine.conflicts());
        spans::end(span, outcome);
        metered!(updated(self.memory.store.name(), self.log.strategy.name(), outcome));
    }

    /// The answer to an earlier write under the same idempotency key. Ask after the reads, so that the function never
    /// sees a value that already includes this update.
    pub(super) async fn earlier_write(&self) -> Result<Option<KeyedWrite>, StoreError> {
        match self.idempotency {
            Some(idempotency) => idempotency.recall(&*self.memory.store, self.log.key).await,
            None => Ok(None),
        }
    }

    /// The function has returned, so the next write is a new one.
    pub(super) fn begin_write(&mut self) {
        self.write = CurrentWrite::default();
    }

    pub(super) fn was_write_unanswered(&self) -> bool {
        self.write.was_unanswered
    }

    /// Commits the puts together. Returns the index of the one that has refused, or else `main`, which writes or checks
    /// the key that names the update.
    pub(super) async fn commit(
        &mut self,
        puts: &[Put<'_>],
        main: usize,
    ) -> Result<(usize, KeyedWrite), StoreError> {
        if self.write.first_sent_at.is_none() {
            self.write.first_sent_at = Some(self.memory.clock.now());
        }
        let store = &*self.memory.store;
        let Some(idempotency) = self.idempotency else {
            let committed = store.commit(puts, self.operation_id).await?;
            let index = match committed.refusing_put(puts.len()) {
                0 => main,
                number => number - 1,
            };
            return Ok((index, KeyedWrite::of(committed)));
        };
        let others = [&puts[..main], &puts[main + 1..]].concat();
        let (number, written) = idempotency.commit_all(store, puts[main], &others).await?;
        // `number` counts `others` from 1, and they lack the put at `main`.
        let index = match number {
            0 => main,
            _ if number <= main => number - 1,
            _ => number,
        };
        Ok((index, written))
    }

    pub(super) fn on_write_reply(&mut self, written: &KeyedWrite) -> Result<Event, UpdateError> {
        match *written {
            KeyedWrite::Applied { version } => Ok(Event::Applied(version)),
            KeyedWrite::Conflict { version, .. } => Ok(Event::Version(version)),
            KeyedWrite::Fenced { seen } => Ok(Event::Fenced(seen)),
            KeyedWrite::Reused | KeyedWrite::Cancelled => Err(UpdateError::KeyReused),
            KeyedWrite::Reserved if self.has_yielded_too_long() => Err(UpdateError::Reserved),
            KeyedWrite::Reserved => Ok(Event::Reserved),
        }
    }

    /// Counts from the first call for the current write.
    pub(super) fn has_yielded_too_long(&mut self) -> bool {
        let now = self.memory.clock.now();
        let yielding_since = *self.write.yielding_since.get_or_insert(now);
        now.since(yielding_since) >= self.memory.limits.lock_timeout
    }

    /// The write no longer waits for priorities. Its wait for a lock holder, which can fail it, counts anew.
    pub(super) fn stop_yielding(&mut self) {
        self.write.yielding_since = None;
    }

    /// Counts the time of a failed request, and returns whether any is left.
    pub(super) fn has_time_after(&mut self, sent_at: Timestamp, is_unanswered_write: bool) -> bool {
        let elapsed = self.memory.clock.now().since(sent_at);
        self.resend_budget.allows_resend(elapsed, is_unanswered_write)
    }

    /// The event for the result of a step that began at `sent_at`.
    pub(super) fn event(&mut self, result: Result<Event, UpdateError>, sent_at: Timestamp) -> Event {
        match result {
            // The pause before a resend must not renew the budget of that request.
            Ok(Event::Ready) => Event::Ready,
            Ok(event) => {
                self.resend_budget = ResendBudget::new(&*self.memory.store);
                event
            }
            Err(error) => self.on_error(error, sent_at),
        }
    }

    /// If an earlier write got no reply, the machine reports the outcome as unknown even after [`Event::Failed`].
    fn on_error(&mut self, error: UpdateError, sent_at: Timestamp) -> Event {
        let step = self.machine.step();
        let event = match &error {
            UpdateError::Fenced { seen, .. } => Event::Fenced(*seen),
            UpdateError::Store(StoreError::Unknown { .. }) => Event::Unanswered,
            UpdateError::Store(error) if error.is_retryable() => Event::Unavailable,
            _ => Event::Failed,
        };
        // A rejected token stays the cause of the failure, whatever happens to the reads that follow it.
        let follows_rejection =
            step == Step::Verify && matches!(self.last_error, Some(UpdateError::Fenced { .. }));
        if !follows_rejection {
            self.last_error = Some(error);
        }
        if matches!(event, Event::Fenced(_) | Event::Failed) {
            return event;
        }
        let is_unanswered_write = event == Event::Unanswered && matches!(step, Step::Write { .. });
        self.write.was_unanswered |= is_unanswered_write;
        if self.has_time_after(sent_at, is_unanswered_write) { event } else { Event::Failed }
    }

    /// Advances the machine.
    pub(super) fn handle(&mut self, event: Event) {
        if let Some(sent_at) = self.write.first_sent_at {
            self.machine.note_write_age(self.memory.clock.now().since(sent_at));
        }
        let conflicts = self.machine.conflicts();
        self.machine.handle(event);
        if self.machine.conflicts() > conflicts {
            metered!(conflicted(self.memory.store.name(), self.log.strategy.name()));
        }
    }

    pub(super) async fn pause(&self, reason: Retry, count: u32) {
        match (reason, &self.last_error) {
            (Retry::Conflict | Retry::Lease, _) => self.log.restarting(count, reason, &self.machine),
            (Retry::Store, Some(UpdateError::Store(error))) => self.log.resending(error, count),
            _ => {}
        }
        // A store that has failed gets longer than a rival that has won.
        let doublings = if reason == Retry::Store { count } else { count - 1 };
        let pause = self.memory.limits.backoff.delay(doublings, self.memory.random_fraction());
        self.memory.clock.sleep(pause).await;
    }

    /// The version that the update has written or kept. A failure is logged.
    pub(super) fn conclude(&mut self, outcome: Outcome) -> Result<u64, UpdateError> {
        let attempts = self.memory.limits.max_attempts;
        let error = match (outcome, self.last_error.take()) {
            (Outcome::Applied(version) | Outcome::Kept(version), _) => return Ok(version),
            (Outcome::Conflicts, _) => UpdateError::Conflicts { attempts },
            (Outcome::LeaseLost, _) => UpdateError::LeaseLost { attempts },
            (Outcome::TokensBehind { seen, offered }, _) => UpdateError::TokensBehind { seen, offered },
            (Outcome::Failed, Some(error)) => error,
            (Outcome::Unknown, Some(error)) => {
                error.into_unknown(self.memory.store.name(), self.operation_id)
            }
            (Outcome::Failed | Outcome::Unknown, None) => unreachable!("{outcome:?} follows a failed step"),
        };
        self.memory.report(self.log.key, &error);
        Err(error)
    }
}
