//! Group commit: the calls that arrive while a budget is being written share the next write.
//!
//! A budget is one value, so separate writes would conflict with each other. Every waiting caller polls the
//! same driver future. No task is spawned, and a cancelled caller does not disturb the others.

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::super::json::written;
use super::super::receipt::Receipt;
use super::super::transaction;
use super::super::write::Write;
use super::account::{Account, Call, Outcome};
use super::error::BudgetError;
use super::pending::Waiter;
use crate::memory::fault::in_full;
use crate::memory::{SharedMemory, StoreError, UpdateError};

pub(super) async fn submit(
    memory: &SharedMemory,
    key: &str,
    call: Call,
    receipt: Option<Receipt>,
) -> Result<Outcome, BudgetError> {
    let span = crate::spans::update(memory.store().name(), key, transaction::STRATEGY);
    let (reply, answer) = oneshot::channel();
    let waiter = Waiter { call, receipt, arrived: memory.clock.now(), reply };
    let driver = memory.recipes.batches.join(key, waiter, || drive(memory.clone(), key.to_owned()).boxed());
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

async fn drive(memory: SharedMemory, key: String) {
    let batches = &memory.recipes.batches;
    loop {
        let mut batch = batches.take(&key);
        if let Err(error) = commit(&memory, &key, &mut batch).await
            && let Some(last) = batch.pop()
        {
            batches.fail_overdue(&key, &**memory.store(), &*memory.clock, &error);
            for waiter in batch {
                let _ = waiter.reply.send(Err(duplicate(&error)));
            }
            let _ = last.reply.send(Err(error));
        }
        if batches.close_if_idle(&key) {
            return;
        }
        // Lets the caller that is polling the driver return with its result.
        tokio::task::yield_now().await;
    }
}

/// Commits a batch, and removes each call once it has its result. An error applies to all that remain.
async fn commit(memory: &SharedMemory, key: &str, batch: &mut Vec<Waiter>) -> Result<(), BudgetError> {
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
            writes.push(Write::set(key.to_owned(), written(&account)?).expecting(version));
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
