//! What all requests for leases share: their terms, their wait and their errors.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode};
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, Report};
use redfence::primitives::MAX_READERS;

use super::durations::{checked_wait, millis, within};
use crate::serve::daemon::{Daemon, Limits};
use crate::serve::lease::ClientLease;
use crate::serve::parked::{MAX_WAITER_BYTES, WAITER};
use crate::serve::problem::{NodeSaid, Problem};
use crate::service::leases::{Renewal, Terms};
use crate::service::locks::{Kind, MAX_NOTE_BYTES, NotAcquired, Resource, agent_and_holder};

/// Acquires at least one lease within `wait_ms`.
pub(super) async fn acquire(
    daemon: &Arc<Daemon>,
    resource: &Resource<'_>,
    terms: Terms,
    wait_ms: u64,
    headers: &HeaderMap,
) -> Result<Vec<ClientLease>, Problem> {
    let wait = checked_wait(wait_ms)?;
    // Without room to wait, a free lock is still granted.
    let waiter = (!wait.is_zero()).then(|| daemon.capacity.waiter());
    let wait = if let Some(Ok(_)) = waiter { wait } else { Duration::ZERO };
    let acquired = match headers.get(WAITER).map(HeaderValue::as_bytes) {
        Some(name) if name.is_empty() || name.len() > MAX_WAITER_BYTES => {
            return Err(Problem::invalid(format_args!("Redfence-Waiter: 1 to {MAX_WAITER_BYTES} bytes")));
        }
        Some(name) => {
            Box::pin(daemon.parked.acquire_as(name, resource, terms, wait)).await.ok_or_else(still_waiting)?
        }
        None => daemon.client_leases.acquire(resource, terms, wait).await,
    };
    match acquired {
        Ok(held) if held.is_empty() => Err(no_token()),
        Ok(held) => Ok(held),
        Err(NotAcquired::LongNote) => {
            Err(Problem::too_large(format_args!("holder or value: at most {MAX_NOTE_BYTES} bytes")))
        }
        Err(NotAcquired::Full) => {
            let detail = "this server has reached its limit of leases (--max-leases); try again later";
            Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_leases", detail))
        }
        Err(NotAcquired::Stopping) => Err(Problem::stopping()),
        Err(NotAcquired::Lock(error)) => match waiter {
            Some(Err(no_room)) if error.is_retryable() => Err(no_room),
            _ => Err(not_acquired(daemon, resource, error).await),
        },
    }
}

fn still_waiting() -> Problem {
    let detail = "still waiting; repeat the request to continue, or send it with wait_ms 0 to end the wait";
    Problem::new(StatusCode::CONFLICT, "contended", detail)
}

pub(super) fn no_token() -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "the lock has no token")
}

pub(super) fn terms(
    holder: String,
    ttl_ms: u64,
    max_hold_ms: Option<u64>,
    limits: Limits,
) -> Result<Terms, Problem> {
    let ttl = within("ttl_ms", ttl_ms, limits.ttl)?;
    let max_hold = within("max_hold_ms", max_hold_ms.unwrap_or(millis(limits.hold)), limits.hold)?;
    Ok(Terms { renewal: Renewal::Heartbeat, holder, ttl, max_hold })
}

pub(super) async fn not_acquired(daemon: &Daemon, resource: &Resource<'_>, error: AcquireError) -> Problem {
    let nodes = error.report().map(NodeSaid::all).unwrap_or_default();
    let is_batch = matches!(resource.kind, Kind::All(_));
    let (status, code) = match &error {
        AcquireError::Contended { report, resource: name, .. } => {
            let ms_left = free_after(daemon, report);
            let holder = match daemon.resource(resource.client, name) {
                Ok(obstacle) if is_batch => obstacle.holder().await,
                _ => resource.holder().await,
            };
            let readers = match resource.kind {
                Kind::Read | Kind::Write => Box::pin(daemon.locks.readers(name)).await.ok(),
                _ => None,
            };
            // Below their limit, only a writer refuses a reader.
            let blocking = if resource.kind == Kind::Read { MAX_READERS as usize } else { 1 };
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
    Problem::new(status, code, &error).with(|document| (document.nodes, document.reason) = (nodes, reason))
}

/// When a quorum of the nodes is free at the latest, in milliseconds.
fn free_after(daemon: &Daemon, report: &Report) -> Option<u64> {
    let left = report.iter().filter_map(|node| match node.answer {
        NodeAnswer::Taken { remaining } => remaining,
        _ => None,
    });
    // Without an answer of its own a waiter knows it from another, who said it once for all nodes.
    daemon.locks.quorum().free_after(&mut left.collect::<Vec<_>>()).map(millis)
}
