//! Store access for recipes: retried reads, and conditional writes of several keys.

use super::write::Write;
use crate::memory::shared::ResendBudget;
use crate::memory::{Committed, Idempotency, Put, Read, SharedMemory, StoreError, Strategy, UpdateError};
use crate::proto::memory::update::may_have_expired;

/// The strategy under which these writes appear in metrics and traces.
pub(super) const STRATEGY: &str = Strategy::Optimistic.name();

/// The first write whose condition failed. The transaction was not applied.
pub(super) struct Conflict {
    pub(super) key: String,
    pub(super) value: Option<Vec<u8>>,
}

/// Why a transaction that includes a task's results was not applied.
pub(super) enum Rejection {
    Write(Conflict),
    /// The key of the rejected result, and the store's reply.
    Result(String, Committed),
}

impl Rejection {
    fn conflict(self) -> Conflict {
        match self {
            Self::Write(conflict) => conflict,
            Self::Result(key, _) => Conflict { key, value: None },
        }
    }
}

pub(super) fn has_transactions(memory: &SharedMemory) -> bool {
    memory.store().capabilities().transactions
}

pub(super) fn require_receipts(memory: &SharedMemory) -> Result<(), StoreError> {
    match has_transactions(memory) {
        true => Ok(()),
        false => Err(StoreError::Unsupported {
            store: memory.store().name().to_owned(),
            what: "idempotency keys need a store with transactions".to_owned(),
        }),
    }
}

/// Reads a value and its version.
pub(super) async fn read(memory: &SharedMemory, key: &str) -> Result<(Option<Vec<u8>>, u64), StoreError> {
    Ok(match with_retries(memory, || memory.store().read(key, None)).await? {
        Read::Value { value, version } => (Some(value), version),
        Read::Missing { version } => (None, version),
        Read::Fenced { .. } => (None, 0),
    })
}

/// Retries a request that has no effect on the outcome of the call.
pub(super) async fn with_retries<T, F>(
    memory: &SharedMemory,
    request: impl Fn() -> F,
) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    resend(memory, false, request).await.0.map_err(|error| match error {
        StoreError::Unknown { store, source } => StoreError::Unavailable { store, source },
        error => error,
    })
}

/// Applies the writes unless a condition fails.
///
/// A store without transactions applies them in order, and the first conditional write is the commit
/// point. The writes before it must create new keys, those after it must forget keys, and readers
/// must tolerate either kind being left behind.
pub(super) async fn commit(memory: &SharedMemory, writes: &[Write]) -> Result<Option<Conflict>, UpdateError> {
    if writes.is_empty() {
        return Ok(None);
    }
    if has_transactions(memory) {
        return Ok(send(memory, writes, &[]).await?.map(Rejection::conflict));
    }
    let commit_point = writes.iter().position(|write| write.expected.is_some()).unwrap_or(writes.len() - 1);
    let mut conflict = None;
    for write in writes[..=commit_point].chunks(1) {
        conflict = send(memory, write, &[]).await?.map(Rejection::conflict);
    }
    let obsolete = if conflict.is_some() { &writes[..commit_point] } else { &writes[commit_point + 1..] };
    for write in obsolete {
        if let Err(error) = with_retries(memory, || memory.store().forget(&write.key)).await {
            tracing::debug!(error = error.with_causes(), "an obsolete key was not deleted");
        }
    }
    Ok(conflict)
}

/// Commits the writes and the results in one request.
pub(super) async fn send(
    memory: &SharedMemory,
    writes: &[Write],
    results: &[Put<'_>],
) -> Result<Option<Rejection>, UpdateError> {
    let mut puts: Vec<_> = writes.iter().map(|write| write.put(has_transactions(memory))).collect();
    puts.extend(results);
    let (store, operation_id) = (memory.store(), memory.new_operation());
    let sent_at = memory.clock.now();
    let (reply, in_doubt) = resend(memory, true, || store.commit(&puts, operation_id)).await;
    match reply {
        Ok(Committed::Applied { .. }) => Ok(None),
        Ok(Committed::Reserved { .. }) if in_doubt => {
            let source = "a reply was lost, and that request can be applied when a reservation ends".into();
            Err(UpdateError::Unknown {
                operation: operation_id,
                source: StoreError::Unknown { store: store.name().to_owned(), source },
            })
        }
        // The rejection of a result is conclusive even after a lost reply. If an earlier send had been
        // applied, the task's record would remember the operation, and the store would report a replay.
        Ok(
            reply @ (Committed::Conflict { index, .. }
            | Committed::Fenced { index, .. }
            | Committed::Reserved { index }),
        ) if index >= writes.len() => Ok(Some(Rejection::Result(puts[index].key.to_owned(), reply))),
        Ok(Committed::Conflict { index, version, value }) => {
            // After a lost reply, a conflict proves that the commit was not applied only if the store would
            // still remember the operation. A receipt is written once, so it remembers its operation until it
            // expires. Rely on half of that time, to allow for the store's clock.
            let conclusive = match writes.iter().any(|write| write.is_receipt) {
                true => memory.clock.now().since(sent_at) < Idempotency::RETENTION / 2,
                false => {
                    writes[index].is_remembered_at(version)
                        && !may_have_expired(memory.clock.now().since(sent_at))
                }
            };
            if in_doubt && !conclusive {
                let source = "a reply was lost, and the store no longer remembers the write".into();
                let source = StoreError::Unknown { store: store.name().to_owned(), source };
                return Err(UpdateError::Unknown { operation: operation_id, source });
            }
            Ok(Some(Rejection::Write(Conflict { key: writes[index].key.clone(), value })))
        }
        Ok(Committed::Fenced { .. } | Committed::Reserved { .. }) => {
            let source = "a write without a token was refused because of a lock".into();
            Err(StoreError::Refused { store: store.name().to_owned(), source }.into())
        }
        Err(source) if in_doubt => Err(UpdateError::Unknown { operation: operation_id, source }),
        Err(error) => Err(error.into()),
    }
}

/// Repeats a request after transient failures. The flag says whether any attempt went unanswered.
async fn resend<T, F>(
    memory: &SharedMemory,
    is_write: bool,
    request: impl Fn() -> F,
) -> (Result<T, StoreError>, bool)
where
    F: Future<Output = Result<T, StoreError>>,
{
    let (mut resent, mut in_doubt, mut resend_budget) = (0, false, ResendBudget::new(&**memory.store()));
    loop {
        let sent_at = memory.clock.now();
        match request().await {
            Ok(reply) => return (Ok(reply), in_doubt),
            Err(error) => {
                let unanswered = matches!(error, StoreError::Unknown { .. });
                in_doubt |= unanswered;
                let has_time =
                    resend_budget.allows_resend(memory.clock.now().since(sent_at), is_write && unanswered);
                if !error.is_retryable() || !has_time || resent >= memory.limits.resends {
                    return (Err(error), in_doubt);
                }
            }
        }
        resent += 1;
        metered!(retried(memory.store().name(), "store"));
        pause(memory, resent).await;
    }
}

/// Counts a conflict, then backs off or gives up.
pub(super) async fn after_conflict(memory: &SharedMemory, conflicts: &mut u32) -> Result<(), UpdateError> {
    *conflicts += 1;
    metered!(conflicted(memory.store().name(), STRATEGY));
    if *conflicts >= memory.limits.max_attempts {
        return Err(UpdateError::Conflicts { attempts: *conflicts });
    }
    metered!(retried(memory.store().name(), "conflict"));
    pause(memory, *conflicts - 1).await;
    Ok(())
}

async fn pause(memory: &SharedMemory, attempt: u32) {
    memory.clock.sleep(memory.limits.backoff.delay(attempt, memory.random_fraction())).await;
}

/// Records the end of a call in its span, the metrics and the log.
pub(super) fn report(memory: &SharedMemory, span: &tracing::Span, name: &str, error: Option<&UpdateError>) {
    if let Some(error) = error {
        span.in_scope(|| memory.report(name, error));
    }
    let outcome = error.map_or("updated", UpdateError::kind);
    crate::spans::end(span, outcome);
    metered!(updated(memory.store().name(), STRATEGY, outcome));
}
