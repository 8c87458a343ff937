//! Store access for recipes: retried reads, and conditional writes of several keys.

use super::write::Write;
use crate::memory::updates::ResendBudget;
use crate::memory::updates::receipt::{self, RETENTION, Receipt, Record, Reply};
use crate::memory::{Committed, KeyedWrite, Put, Read, SharedMemory, StoreError, Strategy, UpdateError};
use crate::proto::memory::update::may_have_expired;

/// The strategy under which these writes appear in metrics and traces.
pub(super) const STRATEGY: &str = Strategy::Optimistic.name();

/// Why a transaction was not applied.
pub(super) enum Rejection {
    /// One of the recipe's own keys has changed.
    Conflict,
    /// The receipt with this index holds the outcome of an earlier call.
    Decided(usize, Vec<u8>),
    /// The attempt was cancelled, which happens only to a task's results.
    Cancelled,
    /// The key of the task's result with this index has refused it.
    Result(usize, KeyedWrite),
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

/// Applies the writes and records the receipts, unless a condition fails.
///
/// A store without transactions has no receipts. It applies the writes in order, and the first conditional write is
/// the commit point. The writes before it must create new keys, those after it must forget keys, and readers
/// must tolerate either kind being left behind.
pub(super) async fn commit(
    memory: &SharedMemory,
    receipts: &[(&Receipt, Record)],
    writes: &[Write],
    results: &[Put<'_>],
) -> Result<Option<Rejection>, UpdateError> {
    if receipts.is_empty() && writes.is_empty() {
        return Ok(None);
    }
    if has_transactions(memory) {
        return send(memory, receipts, writes, results).await;
    }
    assert!(receipts.is_empty() && results.is_empty(), "the caller has checked the store's capabilities");
    let commit_point = writes.iter().position(|write| write.expected.is_some()).unwrap_or(writes.len() - 1);
    let mut conflict = None;
    for write in writes[..=commit_point].chunks(1) {
        conflict = send(memory, &[], write, &[]).await?;
    }
    let obsolete = if conflict.is_some() { &writes[..commit_point] } else { &writes[commit_point + 1..] };
    for write in obsolete {
        if let Err(error) = with_retries(memory, || memory.store().forget(&write.key)).await {
            tracing::debug!(error = error.with_causes(), "an obsolete key was not deleted");
        }
    }
    Ok(conflict)
}

/// Commits in one request.
async fn send(
    memory: &SharedMemory,
    receipts: &[(&Receipt, Record)],
    writes: &[Write],
    results: &[Put<'_>],
) -> Result<Option<Rejection>, UpdateError> {
    let mut puts: Vec<_> = writes.iter().map(|write| write.put(has_transactions(memory))).collect();
    puts.extend(results);
    let store = &**memory.store();
    let operation_id = memory.new_operation();
    let sent_at = memory.clock.now();
    let (reply, in_doubt) =
        resend(memory, true, || receipt::commit(store, receipts, &puts, operation_id)).await;
    let age = memory.clock.now().since(sent_at);
    // After a lost reply, a refusal proves that the commit was not applied only if the store would still remember
    // the operation. A receipt does until it expires. Rely on half of that time, to allow for the store's clock.
    let has_receipts = !receipts.is_empty();
    let receipts_remember = has_receipts && age < RETENTION / 2;
    let (rejection, is_conclusive) = match reply {
        Ok(Reply::Committed(Committed::Applied { .. })) => return Ok(None),
        Ok(Reply::Decided(index, outcome)) => (Rejection::Decided(index, outcome), receipts_remember),
        Ok(Reply::Cancelled) => (Rejection::Cancelled, receipts_remember),
        // The task's record is unchanged, so no earlier send was applied. If the refusal is not final, one may
        // still be, unless the caller cancels it in the receipt.
        Ok(Reply::Committed(
            ref refusal @ (Committed::Conflict { index, .. }
            | Committed::Fenced { index, .. }
            | Committed::Reserved { index }),
        )) if index >= writes.len() => {
            let refusal = KeyedWrite::of(refusal.clone());
            let is_conclusive = has_receipts || refusal.is_final(puts[index].expected);
            (Rejection::Result(index - writes.len(), refusal), is_conclusive)
        }
        Ok(Reply::Committed(Committed::Conflict { index, version, .. })) => {
            let key_remembers = writes[index].is_remembered_at(version) && !may_have_expired(age);
            (Rejection::Conflict, if has_receipts { receipts_remember } else { key_remembers })
        }
        Ok(Reply::Committed(Committed::Fenced { .. } | Committed::Reserved { .. })) => {
            let source = "a write without a token was refused because of a lock".into();
            return Err(StoreError::Refused { store: store.name().to_owned(), source }.into());
        }
        Err(source) if in_doubt => return Err(UpdateError::Unknown { operation: operation_id, source }),
        Err(error) => return Err(error.into()),
    };
    if in_doubt && !is_conclusive {
        let source = match rejection {
            Rejection::Result(..) => "a reply was lost, and that request can still be applied",
            _ => "a reply was lost, and the store no longer remembers the write",
        };
        let source = StoreError::Unknown { store: store.name().to_owned(), source: source.into() };
        return Err(UpdateError::Unknown { operation: operation_id, source });
    }
    Ok(Some(rejection))
}

/// Retries a request about a receipt. If it fails, the outcome of the call is unknown.
pub(super) async fn resolve<T, F>(memory: &SharedMemory, request: impl Fn() -> F) -> Result<T, UpdateError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let (reply, _) = resend(memory, true, request).await;
    reply.map_err(|source| UpdateError::Unknown { operation: memory.new_operation(), source })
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
    let mut resent = 0;
    let mut in_doubt = false;
    let mut resend_budget = ResendBudget::new(&**memory.store());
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
