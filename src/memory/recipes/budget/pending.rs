//! The budget calls of this process that wait for the next group commit.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::MutexGuard;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::super::keyed_call::KeyedCall;
use super::account::{BudgetCall, Outcome};
use super::error::BudgetError;
use crate::lock::clock::Clock;
use crate::memory::store::fault::with_causes;
use crate::memory::{Store, StoreError, UpdateError};
use crate::proto::Timestamp;
use crate::shared_future::{Shared, WeakShared};
use crate::sync::Mutex;

/// The maximum number of calls in one transaction.
const MAX_BATCH: usize = 128;

type CommitFuture = BoxFuture<'static, ()>;

/// The waiting calls of each busy budget.
#[derive(Default)]
pub(in super::super) struct PendingCalls(Mutex<HashMap<String, CallQueue>>);

#[derive(Default)]
struct CallQueue {
    calls: VecDeque<PendingCall>,
    driver: Option<WeakShared<CommitFuture>>,
}

pub(super) struct PendingCall {
    pub(super) call: BudgetCall,
    pub(super) keyed: Option<KeyedCall>,
    pub(super) arrived_at: Timestamp,
    pub(super) reply: oneshot::Sender<Result<Outcome, BudgetError>>,
}

impl PendingCalls {
    /// Queues a call, and returns the future that commits the budget's calls. `start` creates it if needed.
    pub(super) fn join(
        &self,
        key: &str,
        pending: PendingCall,
        start: impl FnOnce() -> CommitFuture,
    ) -> Shared<CommitFuture> {
        let mut queues = self.queues();
        if queues.len() == queues.capacity() {
            // Before the map grows, drop the queues whose callers were all cancelled.
            queues.retain(|_, queue| queue.driver().is_some());
        }
        let queue = queues.entry(key.to_owned()).or_default();
        queue.calls.push_back(pending);
        queue.driver().unwrap_or_else(|| {
            let driver = Shared::new(start());
            queue.driver = driver.downgrade();
            driver
        })
    }

    /// Takes the next batch of calls. The batch ends before any call that repeats one of its idempotency
    /// keys.
    pub(super) fn take(&self, key: &str) -> Vec<PendingCall> {
        let mut queues = self.queues();
        let Some(CallQueue { calls, .. }) = queues.get_mut(key) else { return Vec::new() };
        calls.retain(|pending| !pending.reply.is_closed());
        let mut keys = HashSet::new();
        let keyed = calls.iter().take(MAX_BATCH).map(|pending| pending.keyed.as_ref());
        let size =
            keyed.take_while(|keyed| keyed.is_none_or(|keyed| keys.insert(&keyed.receipt.key))).count();
        calls.drain(..size).collect()
    }

    /// After a batch failed to reach the store, also fails the calls that have queued for half of the store's
    /// timeout.
    pub(super) fn fail_overdue(&self, key: &str, store: &dyn Store, clock: &dyn Clock, error: &BudgetError) {
        let BudgetError::Memory(error) = error else { return };
        let (UpdateError::Store(cause) | UpdateError::Unknown { source: cause, .. }) = &**error else {
            return;
        };
        let now = clock.now();
        let limit = store.request_timeout() / 2;
        let mut queues = self.queues();
        let Some(CallQueue { calls, .. }) = queues.get_mut(key) else { return };
        if !cause.is_retryable() {
            return;
        }
        let overdue = calls.iter().take_while(|pending| now.since(pending.arrived_at) >= limit).count();
        for pending in calls.drain(..overdue) {
            let store = store.name().to_owned();
            let source = with_causes(cause).into();
            let _ = pending.reply.send(Err(BudgetError::memory(StoreError::Unavailable { store, source })));
        }
    }

    pub(super) fn close_if_idle(&self, key: &str) -> bool {
        let mut queues = self.queues();
        let idle = queues.get(key).is_none_or(|queue| queue.calls.is_empty());
        if idle {
            queues.remove(key);
        }
        idle
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, CallQueue>> {
        self.0.lock()
    }
}

impl CallQueue {
    fn driver(&self) -> Option<Shared<CommitFuture>> {
        self.driver.as_ref()?.upgrade()
    }
}
