//! Group commit: the calls that arrive while a budget is being written share the next write.
//!
//! A budget is one value, so separate writes would conflict with each other. Every waiting caller polls the
//! same driver future. No task is spawned, and a cancelled caller does not disturb the others.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, Shared, WeakShared, select};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::super::json::written;
use super::super::receipt::Receipt;
use super::super::transaction::{self, Write};
use super::account::{Account, Call, Outcome};
use super::{Budget, BudgetError};
use crate::memory::fault::in_full;
use crate::memory::{StoreError, UpdateError};
use crate::proto::Timestamp;

/// The maximum number of calls in one transaction.
const MAX_BATCH: usize = 128;

type Driver = BoxFuture<'static, ()>;

/// The waiting calls of each busy budget.
#[derive(Default)]
pub(in super::super) struct Batches(Mutex<HashMap<String, Queue>>);

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
    driver: Option<WeakShared<Driver>>,
}

struct Waiter {
    call: Call,
    receipt: Option<Receipt>,
    arrived: Timestamp,
    reply: oneshot::Sender<Result<Outcome, BudgetError>>,
}

pub(super) async fn submit(
    budget: &Budget,
    call: Call,
    receipt: Option<Receipt>,
) -> Result<Outcome, BudgetError> {
    let Budget { memory, key, .. } = budget;
    let span = crate::spans::update(memory.store().name(), key, transaction::STRATEGY);
    let (reply, answer) = oneshot::channel();
    let driver =
        memory.recipes.batches.join(budget, Waiter { call, receipt, arrived: memory.clock.now(), reply });
    let answer = match select(answer, driver).instrument(span.clone()).await {
        Either::Left((answer, _)) => answer,
        Either::Right(((), answer)) => answer.await,
    };
    let result = answer.expect("the driver answers every caller that keeps it alive");
    match &result {
        Err(BudgetError::Memory(error)) => transaction::report(memory, &span, key, Some(error)),
        Ok(outcome) if outcome.is_change() => transaction::report(memory, &span, key, None),
        _ => {}
    }
    result
}

impl Batches {
    fn join(&self, budget: &Budget, waiter: Waiter) -> Shared<Driver> {
        let mut queues = self.queues();
        if queues.len() == queues.capacity() {
            // Before the map grows, drop the queues whose callers were all cancelled.
            queues.retain(|_, queue| queue.driver().is_some());
        }
        let queue = queues.entry(budget.key.clone()).or_default();
        queue.waiters.push_back(waiter);
        queue.driver().unwrap_or_else(|| {
            let driver = drive(budget.clone()).boxed().shared();
            queue.driver = driver.downgrade();
            driver
        })
    }

    /// Takes the next batch. A repeated idempotency key waits for the batch after it.
    fn take(&self, key: &str) -> Vec<Waiter> {
        let mut queues = self.queues();
        let Some(Queue { waiters, .. }) = queues.get_mut(key) else { return Vec::new() };
        waiters.retain(|waiter| !waiter.reply.is_closed());
        let mut keys = HashSet::new();
        let receipts = waiters.iter().take(MAX_BATCH).map(|waiter| waiter.receipt.as_ref());
        let size =
            receipts.take_while(|receipt| receipt.is_none_or(|receipt| keys.insert(&receipt.key))).count();
        waiters.drain(..size).collect()
    }

    /// After a batch failed to reach the store, also fails the calls that have queued for half of the store's
    /// timeout.
    fn fail_overdue(&self, Budget { memory, key, .. }: &Budget, error: &BudgetError) {
        let BudgetError::Memory(error) = error else { return };
        let (UpdateError::Store(cause) | UpdateError::Unknown { source: cause, .. }) = &**error else {
            return;
        };
        let (now, limit) = (memory.clock.now(), memory.store().request_timeout() / 2);
        let mut queues = self.queues();
        let Some(Queue { waiters, .. }) = queues.get_mut(key).filter(|_| cause.is_retryable()) else {
            return;
        };
        let overdue = waiters.iter().take_while(|waiter| now.since(waiter.arrived) >= limit).count();
        for waiter in waiters.drain(..overdue) {
            let (store, source) = (memory.store().name().to_owned(), in_full(cause).into());
            let _ = waiter.reply.send(Err(BudgetError::memory(StoreError::Unavailable { store, source })));
        }
    }

    fn close_if_idle(&self, key: &str) -> bool {
        let mut queues = self.queues();
        let idle = queues.get(key).is_none_or(|queue| queue.waiters.is_empty());
        if idle {
            queues.remove(key);
        }
        idle
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn driver(&self) -> Option<Shared<Driver>> {
        self.driver.as_ref()?.upgrade()
    }
}

async fn drive(budget: Budget) {
    let batches = &budget.memory.recipes.batches;
    loop {
        let mut batch = batches.take(&budget.key);
        if let Err(error) = commit(&budget, &mut batch).await
            && let Some(last) = batch.pop()
        {
            batches.fail_overdue(&budget, &error);
            for waiter in batch {
                let _ = waiter.reply.send(Err(duplicate(&error)));
            }
            let _ = last.reply.send(Err(error));
        }
        if batches.close_if_idle(&budget.key) {
            return;
        }
        // Lets the caller that is polling the driver return with its result.
        tokio::task::yield_now().await;
    }
}

/// Commits a batch, and removes each call once it has its result. An error applies to all that remain.
async fn commit(Budget { memory, key, .. }: &Budget, batch: &mut Vec<Waiter>) -> Result<(), BudgetError> {
    let mut conflicts = 0;
    while !batch.is_empty() {
        let (value, version) = transaction::read(memory, key).await.map_err(BudgetError::memory)?;
        let mut account = Account::parse(key, value.as_deref())?;
        let outcomes: Vec<_> = batch.iter().map(|waiter| waiter.call.apply(&mut account)).collect();
        let mut writes = Vec::new();
        for (waiter, outcome) in batch.iter().zip(&outcomes) {
            if let Some(receipt) = &waiter.receipt {
                writes.push(receipt.record(outcome, &[])?);
            }
        }
        if outcomes.iter().any(Outcome::is_change) {
            writes.push(Write::set(key.clone(), written(&account)?).expecting(version));
        }
        let Some(conflict) = transaction::commit(memory, &writes).await.map_err(BudgetError::memory)? else {
            for (waiter, outcome) in batch.drain(..).zip(outcomes) {
                let _ = waiter.reply.send(Ok(outcome));
            }
            break;
        };
        let is_repeat = |waiter: &Waiter| waiter.receipt.as_ref().is_some_and(|own| own.key == conflict.key);
        match batch.iter().position(is_repeat).map(|index| batch.remove(index)) {
            Some(Waiter { receipt: Some(receipt), reply, .. }) => {
                let _ = reply.send(replay(&receipt, &conflict.value.unwrap_or_default()));
            }
            _ => transaction::after_conflict(memory, &mut conflicts).await.map_err(BudgetError::memory)?,
        }
    }
    Ok(())
}

fn replay(receipt: &Receipt, stored: &[u8]) -> Result<Outcome, BudgetError> {
    Ok(receipt.replay(stored)?.ok_or(BudgetError::KeyReused)?.0)
}

/// Copies an error of [`commit`] for another member of the batch. Causes become text.
fn duplicate(error: &BudgetError) -> BudgetError {
    let error = match error {
        BudgetError::Form(error) => return error.duplicate().into(),
        BudgetError::Memory(error) => &**error,
        _ => unreachable!("a refusal applies to one call"),
    };
    BudgetError::memory(match *error {
        UpdateError::Unknown { operation, ref source } => {
            UpdateError::Unknown { operation, source: duplicate_cause(source) }
        }
        UpdateError::Store(ref error) => UpdateError::Store(duplicate_cause(error)),
        UpdateError::Conflicts { attempts } => UpdateError::Conflicts { attempts },
        _ => unreachable!("a batch takes no lock"),
    })
}

fn duplicate_cause(error: &StoreError) -> StoreError {
    let source = in_full(std::error::Error::source(error).unwrap_or(error)).into();
    match error {
        StoreError::Unknown { store, .. } => StoreError::Unknown { store: store.clone(), source },
        StoreError::Unavailable { store, .. } => StoreError::Unavailable { store: store.clone(), source },
        StoreError::Denied { store, .. } => StoreError::Denied { store: store.clone(), source },
        StoreError::Tls { store, .. } => StoreError::Tls { store: store.clone(), source },
        StoreError::Refused { store, .. } => StoreError::Refused { store: store.clone(), source },
        StoreError::DataLoss { store, evidence } => {
            StoreError::DataLoss { store: store.clone(), evidence: evidence.clone() }
        }
        StoreError::KeyLost { store, key } => StoreError::KeyLost { store: store.clone(), key: key.clone() },
        StoreError::StaleClaim { task, number } => {
            StoreError::StaleClaim { task: task.clone(), number: *number }
        }
        StoreError::TooLarge { bytes } => StoreError::TooLarge { bytes: *bytes },
        _ => StoreError::Refused { store: "the budget's store".to_owned(), source },
    }
}
