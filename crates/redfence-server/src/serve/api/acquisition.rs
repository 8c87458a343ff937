//! The acquisition behind all lease routes: validation, waiting, and error responses.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode};
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, Report};
use redfence::primitives::MAX_READERS;

use super::durations::{checked_duration, checked_wait, millis};
use crate::serve::lease::ClientLease;
use crate::serve::min_hold;
use crate::serve::parked::{MAX_WAITER_BYTES, WAITER_HEADER};
use crate::serve::problem::{NodeSaid, Problem};
use crate::serve::state::{Limits, ServerState};
use crate::service::leases::{LeaseOptions, Renewal};
use crate::service::locks::{LeaseKind, LockTarget, MAX_LABEL_BYTES, NotAcquired, agent_and_holder};

/// Acquires at least one lease within `wait_ms`.
pub(super) async fn acquire(
    server: &Arc<ServerState>,
    target: &LockTarget<'_>,
    options: LeaseOptions,
    wait_ms: u64,
    headers: &HeaderMap,
) -> Result<Vec<ClientLease>, Problem> {
    let wait = checked_wait(wait_ms)?;
    // At the limit of waiters, the request still gets one attempt.
    let waiter = (!wait.is_zero()).then(|| server.capacity.waiter_permit());
    let wait = if let Some(Ok(_)) = waiter { wait } else { Duration::ZERO };
    // A request that waits is served once the release has arrived.
    if wait.is_zero() {
        let is_wanted = |lock_name: &str| match &target.kind {
            LeaseKind::All(names) => names.contains(lock_name),
            _ => lock_name == target.name,
        };
        server.releases.await_begun(is_wanted).await;
    }
    let needs_sync = min_hold::needs_sync(headers, options.ttl);
    let acquired = match headers.get(WAITER_HEADER).map(HeaderValue::as_bytes) {
        Some(name) if name.is_empty() || name.len() > MAX_WAITER_BYTES => {
            return Err(Problem::invalid(format_args!("Redfence-Waiter: 1 to {MAX_WAITER_BYTES} bytes")));
        }
        Some(name) => {
            Box::pin(server.parked.acquire(name, target, options, wait)).await.ok_or_else(still_waiting)?
        }
        None => server.client_leases.acquire(target, options, wait).await,
    };
    match acquired {
        Ok(held) if held.is_empty() => Err(no_token()),
        Ok(held) => synced_if_needed(server, held, needs_sync).await,
        Err(NotAcquired::LabelTooLong) => {
            Err(Problem::too_large(format_args!("holder or value: at most {MAX_LABEL_BYTES} bytes")))
        }
        Err(NotAcquired::TooManyLeases) => {
            let detail = "this server has reached its limit of leases (--max-leases); try again later";
            Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_leases", detail))
        }
        Err(NotAcquired::Stopping) => Err(Problem::stopping()),
        Err(NotAcquired::Lock(error)) => match waiter {
            Some(Err(too_many_waiters)) if error.is_retryable() => Err(too_many_waiters),
            _ => Err(acquire_problem(server, target, error).await),
        },
    }
}

async fn synced_if_needed(
    server: &ServerState,
    held: Vec<ClientLease>,
    needs_sync: bool,
) -> Result<Vec<ClientLease>, Problem> {
    if let Some(node) = &server.deferring_node
        && needs_sync
    {
        let held = server.releases.undelivered(held);
        min_hold::sync_grants(&**node).await?;
        return Ok(held.deliver());
    }
    Ok(held)
}

fn still_waiting() -> Problem {
    let detail = "still waiting; repeat the request to continue, or send it with wait_ms 0 to end the wait";
    Problem::new(StatusCode::CONFLICT, "contended", detail)
}

pub(super) fn no_token() -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "the lock has no token")
}

pub(super) fn checked_options(
    holder: String,
    ttl_ms: u64,
    max_hold_ms: Option<u64>,
    limits: Limits,
) -> Result<LeaseOptions, Problem> {
    let ttl = checked_duration("ttl_ms", ttl_ms, limits.ttl)?;
    let max_hold = checked_duration("max_hold_ms", max_hold_ms.unwrap_or(millis(limits.hold)), limits.hold)?;
    Ok(LeaseOptions { renewal: Renewal::Heartbeat, holder, ttl, max_hold })
}

pub(super) async fn acquire_problem(
    server: &ServerState,
    target: &LockTarget<'_>,
    error: AcquireError,
) -> Problem {
    let nodes = error.report().map(NodeSaid::all).unwrap_or_default();
    let is_batch = matches!(target.kind, LeaseKind::All(_));
    let (status, code) = match &error {
        AcquireError::Contended { report, resource: name, .. } => {
            let ms_left = free_after(server, report);
            let holder = match server.lock_target(target.client, name) {
                Ok(contended_lock) if is_batch => contended_lock.holder().await,
                _ => target.holder().await,
            };
            let readers = match target.kind {
                LeaseKind::Read | LeaseKind::Write => Box::pin(server.locks.readers(name)).await.ok(),
                _ => None,
            };
            // Readers block another reader only when there are `MAX_READERS` of them.
            let blocking = if target.kind == LeaseKind::Read { MAX_READERS as usize } else { 1 };
            let detail = match readers.filter(|readers| readers.locks().len() >= blocking) {
                Some(readers) => format!(
                    "{error}; {readers}. Wait longer, or see a reader's holder with GET /v1/locks/LOCK or \
                     redfence status LOCK"
                ),
                None => error.to_string(),
            };
            return Problem::new(StatusCode::CONFLICT, "contended", detail).with(|document| {
                document.ms_left = ms_left;
                (document.agent, document.holder) = agent_and_holder(holder.as_deref());
            });
        }
        AcquireError::LostWhileWaiting { reason, .. } if is_batch => {
            let reason = reason.to_string().replace(' ', "_");
            return Problem::new(StatusCode::GONE, "lost", &error)
                .with(|document| document.reason = Some(reason));
        }
        AcquireError::NoQuorum { .. }
        | AcquireError::ValidityExhausted { .. }
        | AcquireError::Unusable { .. } => (StatusCode::SERVICE_UNAVAILABLE, "no_quorum"),
        AcquireError::PlaceLost { .. } | AcquireError::LostWhileWaiting { .. } => {
            (StatusCode::CONFLICT, "contended")
        }
        AcquireError::PermitsMismatch { .. } => (StatusCode::CONFLICT, "permits_mismatch"),
        AcquireError::NotALock { .. } | AcquireError::Config(_) => return Problem::invalid(error),
        _ => return Problem::stopping(),
    };
    let reason = matches!(error, AcquireError::Unusable { .. }).then(|| "unusable".to_owned());
    Problem::new(status, code, &error).with(|document| {
        document.nodes = nodes;
        document.reason = reason;
    })
}

/// The longest time until the lock expires on a quorum of nodes unless it is extended, in milliseconds.
fn free_after(server: &ServerState, report: &Report) -> Option<u64> {
    let left = report.iter().filter_map(|node| match node.answer {
        NodeAnswer::Taken { remaining } => remaining,
        _ => None,
    });
    // A waiter that made no attempt of its own reports another waiter's result, with one remaining TTL for
    // all nodes.
    server.locks.quorum().free_after(&mut left.collect::<Vec<_>>()).map(millis)
}
