//! Group commit: the calls that arrive while a budget is being written share the next write.
//!
//! A budget is one value, so separate writes would conflict with each other. Every waiting caller polls the
//! same driver future. No task is spawned, and a cancelled caller does not disturb the others.

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::super::json::to_json;
use super::super::keyed_call::KeyedCall;
use super::super::local;
use super::super::transaction::{self, Rejection};
use super::super::write::Write;
use super::account::{Account, BudgetCall, Outcome};
use super::error::BudgetError;
use super::pending::PendingCall;
use crate::memory::store::fault::with_causes;
use crate::memory::{SharedMemory, StoreError, UpdateError};

pub(super) async fn submit(
    memory: &SharedMemory,
    key: &str,
    call: BudgetCall,
    keyed: Option<KeyedCall>,
) -> Result<Outcome, BudgetError> {
    let span = crate::spans::update(memory.store().name(), key, transaction::STRATEGY);
    let (reply, received) = oneshot::channel();
    let pending = PendingCall { call, keyed, arrived_at: memory.clock.now(), reply };
    let driver =
        local(memory).budget_calls.join(key, pending, || drive(memory.clone(), key.to_owned()).boxed());
    let received = match select(received, driver).instrument(span.clone()).await {
        Either::Left((received, _)) => received,
        Either::Right(((), received)) => received.await,
    };
    let result = received.expect("the driver answers every caller that keeps it alive");
    match &result {
        Err(BudgetError::Memory(error)) => transaction::report(memory, &span, key, Some(error)),
        Ok(outcome) if outcome.is_change() => transaction::report(memory, &span, key, None),
        _ => {}
    }
    result
}

async fn drive(memory: SharedMemory, key: String) {
    let budget_calls = &local(&memory).budget_calls;
    loop {
        let mut batch = budget_calls.take(&key);
        if let Err(error) = commit(&memory, &key, &mut batch).await
            && let Some(last) = batch.pop()
        {
            budget_calls.fail_overdue(&key, &**memory.store(), &*memory.clock, &error);
            for pending in batch {
                let _ = pending.reply.send(Err(duplicate(&error)));
            }
            let _ = last.reply.send(Err(error));
        }
        if budget_calls.close_if_idle(&key) {
            return;
        }
        // Lets the caller that is polling the driver return with its result.
        tokio::task::yield_now().await;
    }
}

/// Commits a batch, and removes each call once it has its result. An error applies to all that remain.
async fn commit(memory: &SharedMemory, key: &str, batch: &mut Vec<PendingCall>) -> Result<(), BudgetError> {
    let mut conflicts = 0;
    while !batch.is_empty() {
        let (value, version) = transaction::read(memory, key).await.map_err(BudgetError::memory)?;
        let mut account = Account::parse(key, value.as_deref())?;
        let outcomes: Vec<_> = batch.iter().map(|pending| pending.call.apply(&mut account)).collect();
        // The receipts, and the position of each one's call in the batch.
        let mut receipts = Vec::new();
        let mut positions = Vec::new();
        for (position, (pending, outcome)) in batch.iter().zip(&outcomes).enumerate() {
            if let Some(keyed) = &pending.keyed {
                receipts.push(keyed.record(outcome)?);
                positions.push(position);
            }
        }
        let mut writes = Vec::new();
        if outcomes.iter().any(Outcome::is_change) {
            writes.push(Write::set(key.to_owned(), to_json(&account)?).expecting(version));
        }
        match transaction::commit(memory, &receipts, &writes, &[]).await.map_err(BudgetError::memory)? {
            None => {
                for (pending, outcome) in batch.drain(..).zip(outcomes) {
                    let _ = pending.reply.send(Ok(outcome));
                }
            }
            Some(Rejection::Decided(index, recorded)) => {
                let PendingCall { keyed, reply, .. } = batch.remove(positions[index]);
                let _ = reply.send(replay(&keyed.expect("the call has a receipt"), &recorded));
            }
            Some(_) => {
                transaction::after_conflict(memory, &mut conflicts).await.map_err(BudgetError::memory)?
            }
        }
    }
    Ok(())
}

fn replay(keyed: &KeyedCall, recorded: &[u8]) -> Result<Outcome, BudgetError> {
    Ok(keyed.replay(recorded)?.ok_or(BudgetError::KeyReused)?.0)
}

/// Copies an error of [`commit`] for another member of the batch. Causes become text.
fn duplicate(error: &BudgetError) -> BudgetError {
    let error = match error {
        BudgetError::Form(error) => return error.duplicate().into(),
        BudgetError::Memory(error) => &**error,
        _ => unreachable!("a refusal applies to one call"),
    };
    BudgetError::memory(match *error {
        UpdateError::Unknown { operation: operation_id, ref source } => {
            UpdateError::Unknown { operation: operation_id, source: clone_store_error(source) }
        }
        UpdateError::Store(ref error) => UpdateError::Store(clone_store_error(error)),
        UpdateError::Conflicts { attempts } => UpdateError::Conflicts { attempts },
        _ => unreachable!("a batch takes no lock"),
    })
}

fn clone_store_error(error: &StoreError) -> StoreError {
    let source = with_causes(std::error::Error::source(error).unwrap_or(error)).into();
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
