//! Locks that this server holds for its clients: acquire, heartbeat, release.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use redfence::Timestamp;
use redfence::lock::error::{AcquireError, ExtendError};
use redfence::lock::report::{NodeAnswer, Report};
use redfence::proto::semaphore::parse_permit;
use serde::{Deserialize, Serialize};
use tracing::Instrument;
use utoipa::ToSchema;

use super::super::claim::ClaimId;
use super::super::daemon::{Daemon, Limits};
use super::super::lease::{ClientLease, Lookup};
use super::super::parked::{MAX_WAITER_BYTES, WAITER};
use super::super::problem::{NodeSaid, Problem, ProblemDocument};
use super::{MAX_WAIT, Shared, claims, millis};
use crate::service::client::Client;
use crate::service::leases::{Renewal, Terms};
use crate::service::locks::{MAX_NOTE_BYTES, NotAcquired, Resource};

/// Identifies the holder of a lock to other clients. The combined text is limited to 4,096 bytes, of which
/// the first 200 are shown.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, ToSchema)]
pub(super) struct Holder {
    /// Name of the agent, host or process.
    name: String,
    /// Why the lock is held.
    note: Option<String>,
}

impl Holder {
    fn in_words(self) -> String {
        match self.note {
            Some(note) => format!("{}: {note}", self.name),
            None => self.name,
        }
    }
}

/// A request to acquire a lock.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewLease {
    /// Name of the lock.
    #[schema(example = "threads/42")]
    resource: String,
    /// Treats `resource` as a semaphore, and acquires one of this many permits. Every client must give the
    /// same number.
    #[schema(minimum = 1, maximum = 1024)]
    permits: Option<u32>,
    /// Milliseconds until the lock expires without a heartbeat. Other clients wait up to this long if the
    /// holder crashes.
    #[serde(default = "default_ttl")]
    #[schema(default = 10_000, minimum = 1)]
    ttl_ms: u64,
    /// Maximum time to wait for a held lock, in milliseconds.
    #[serde(default)]
    #[schema(maximum = 60_000)]
    wait_ms: u64,
    /// Shown to other clients. Default: the name of the client.
    holder: Option<Holder>,
    /// Maximum total hold time in milliseconds, regardless of heartbeats. Default: the server's
    /// `--max-hold`.
    max_hold_ms: Option<u64>,
}

fn default_ttl() -> u64 {
    10_000
}

/// A lock that this client holds.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Lease {
    /// Names the lease in later calls, on any server with the same Redis nodes, database or etcd cluster. Opaque and
    /// URL-safe, up to 1,500 characters. Keep it secret: it can release the lock.
    lease_id: String,
    /// For a semaphore, the index of the permit, from 0. Its lock is named `{resource}/permit-{permit}`. Tokens are comparable only within one permit.
    #[serde(skip_serializing_if = "Option::is_none")]
    permit: Option<u32>,
    /// The fencing token, which is larger than that of every earlier holder. Pass it to every store that
    /// the work uses. For this server's shared memory, send `lease_id` in the `Redfence-Lease` header
    /// instead.
    token: u64,
    /// Identifies the back end that issued the token. Tokens of different back ends cannot be compared.
    backend_id: String,
    /// The granted TTL. The back end or `max_hold_ms` can make it shorter than requested.
    ttl_ms: u64,
    #[serde(flatten)]
    deadline: Deadline,
}

/// A client can rely on its lock until the time it **sent** the request + `elapsed_ms` + `validity_ms`,
/// minus an allowance for clock drift.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Deadline {
    /// Time that the server spent on the request.
    elapsed_ms: u64,
    /// Remaining validity of the lock when the response was created.
    validity_ms: u64,
}

impl Deadline {
    fn since(begun: Timestamp, daemon: &Daemon, lease: &ClientLease) -> Self {
        // In this order, a pause between the two readings shortens the client's deadline.
        let elapsed_ms = millis(daemon.clock.now().since(begun));
        Self { elapsed_ms, validity_ms: millis(lease.validity()) }
    }
}

/// Options for a single heartbeat.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Heartbeat {
    /// Extends the lock to this many milliseconds from now. Later heartbeats do not shorten it. Default:
    /// the granted TTL, which is also the maximum on PostgreSQL, etcd and ZooKeeper.
    #[schema(minimum = 1)]
    ttl_ms: Option<u64>,
}

/// The result of a release.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Released {
    /// `released`; `not_held` if the lease had already ended; or `unknown` if too few nodes responded.
    /// After `unknown`, repeat the request or let the lock expire.
    outcome: &'static str,
}

/// Acquires a lock, or a permit of a semaphore.
///
/// Waits for at most `wait_ms`. Closing the connection cancels the wait.
#[utoipa::path(post, path = "/v1/leases", tag = "leases", operation_id = "acquire_lease", request_body = NewLease,
    params(("Redfence-Waiter" = Option<String>, Header, max_length = 64, description = "A unique value that names this \
        wait. If `wait_ms` ends first, the same request within 2 s to the same server keeps its place in the queue.")), responses(
    (status = 201, description = "The lock is held", body = Lease),
    (status = 409, description = "`contended`: the lock is held, or no permit is available. `permits_mismatch`: the semaphore is in use with a different number of permits", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 422, description = "`invalid`: invalid arguments", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 429, description = "`too_many_leases`: the server has reached its limit of leases or waiters", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: too few nodes voted", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn create(
    State(daemon): Shared,
    client: Client,
    headers: HeaderMap,
    Json(asked): Json<NewLease>,
) -> Result<(StatusCode, Json<Lease>), Problem> {
    let begun = daemon.clock.now();
    let mut resource = daemon.resource(&client, &asked.resource)?;
    resource.permits = asked.permits;
    let wait = Duration::from_millis(asked.wait_ms);
    if wait > MAX_WAIT {
        return Err(Problem::invalid(format_args!("wait_ms: at most {}", MAX_WAIT.as_millis())));
    }
    // Without room to wait, a free lock is still granted.
    let waiter = (!wait.is_zero()).then(|| daemon.capacity.waiter());
    let wait = if let Some(Ok(_)) = waiter { wait } else { Duration::ZERO };
    let terms = terms(&asked, &client, daemon.limits)?;
    let acquired = match headers.get(WAITER).map(HeaderValue::as_bytes) {
        Some(name) if name.is_empty() || name.len() > MAX_WAITER_BYTES => {
            return Err(Problem::invalid(format_args!("Redfence-Waiter: 1 to {MAX_WAITER_BYTES} bytes")));
        }
        Some(name) if !wait.is_zero() => Box::pin(daemon.acquire_as(name, &resource, terms, wait)).await,
        _ => daemon.acquire(&resource, terms, wait).await,
    };
    let held = match acquired {
        Ok(held) => held,
        Err(NotAcquired::LongNote) => {
            return Err(Problem::too_large(format_args!("holder: at most {MAX_NOTE_BYTES} bytes")));
        }
        Err(NotAcquired::Full) => {
            let detail = "this server has reached its limit of leases (--max-leases); try again later";
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_leases", detail));
        }
        Err(NotAcquired::Stopping) => return Err(Problem::stopping()),
        Err(NotAcquired::Lock(error)) => {
            if error.is_retryable()
                && let Some(Err(no_room)) = waiter
            {
                return Err(no_room);
            }
            return Err(not_acquired(&daemon, &resource, error).await);
        }
    };
    let Some((fence, held)) = held.and_then(|held| Some((held.fence()?, held))) else {
        return Err(Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", "the lock has no token"));
    };
    // From here to the answer nothing waits: a client that has gone away leaves a lock for one TTL at most.
    let lease = Lease {
        lease_id: held.id(),
        permit: asked.permits.and(parse_permit(held.resource())).map(|(_, index)| index),
        token: fence.token.get(),
        backend_id: daemon.locks.backend_id().to_string(),
        ttl_ms: millis(held.ttl()),
        deadline: Deadline::since(begun, &daemon, &held),
    };
    Ok((StatusCode::CREATED, Json(lease)))
}

fn terms(asked: &NewLease, client: &Client, limits: Limits) -> Result<Terms, Problem> {
    let ttl = within("ttl_ms", asked.ttl_ms, limits.ttl)?;
    let max_hold = within("max_hold_ms", asked.max_hold_ms.unwrap_or(millis(limits.hold)), limits.hold)?;
    let holder = asked.holder.clone().map_or_else(|| client.name.to_string(), Holder::in_words);
    Ok(Terms { renewal: Renewal::Heartbeat, holder, ttl, max_hold })
}

fn within(field: &str, given_ms: u64, max: Duration) -> Result<Duration, Problem> {
    match (1..=millis(max)).contains(&given_ms) {
        true => Ok(Duration::from_millis(given_ms)),
        false => Err(Problem::invalid(format_args!("{field}: this server allows 1 to {}", millis(max)))),
    }
}

async fn not_acquired(daemon: &Daemon, resource: &Resource<'_>, error: AcquireError) -> Problem {
    let nodes = error.report().map(NodeSaid::all).unwrap_or_default();
    let (status, code) = match &error {
        AcquireError::Contended { report, .. } => {
            let ms_left = free_after(daemon, report);
            let holder = resource.holder().await;
            return Problem::new(StatusCode::CONFLICT, "contended", &error)
                .with(|document| (document.ms_left, document.holder) = (ms_left, holder));
        }
        AcquireError::NoQuorum { .. }
        | AcquireError::ValidityExhausted { .. }
        | AcquireError::Unusable { .. } => (StatusCode::SERVICE_UNAVAILABLE, "no_quorum"),
        AcquireError::PlaceLost { .. } => (StatusCode::CONFLICT, "contended"),
        AcquireError::PermitsMismatch { .. } => (StatusCode::CONFLICT, "permits_mismatch"),
        AcquireError::NotALock { .. } | AcquireError::Config(_) => return Problem::invalid(error),
        _ => return Problem::stopping(),
    };
    Problem::new(status, code, &error).with(|document| document.nodes = nodes)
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

/// Extends a lock or a claim.
///
/// Send a heartbeat every third of the TTL. The lock expires one TTL after the last heartbeat.
#[utoipa::path(post, path = "/v1/leases/{lease_id}/heartbeat", tag = "leases", operation_id = "heartbeat", request_body = Option<Heartbeat>,
    params(("lease_id" = String, Path, description = "From `POST /v1/leases`, or from a claim")), responses(
    (status = 200, description = "The lock is held until the new deadline", body = Deadline),
    (status = 410, description = "`lost`: the lease has ended; stop work", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: the deadline is unchanged. If this server knows the lease, `ms_left` is its remaining validity. For a claim, `unavailable` or `unknown`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn heartbeat(
    State(daemon): Shared,
    client: Client,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Deadline>, Problem> {
    let begun = daemon.clock.now();
    let ttl = requested_ttl(&headers, &body, daemon.limits)?;
    if let Some(claim) = ClaimId::parse(&id) {
        let ttl = ttl.unwrap_or(claim.ttl);
        claims::extend(&daemon, &client, claim, ttl).await?;
        let elapsed_ms = millis(daemon.clock.now().since(begun));
        return Ok(Json(Deadline { elapsed_ms, validity_ms: millis(ttl).saturating_sub(elapsed_ms) }));
    }
    let lease = daemon.find(&id, &client, Lookup::Unverified).await?;
    match lease.extend(ttl.unwrap_or(lease.ttl())).await {
        Ok(()) => Ok(Json(Deadline::since(begun, &daemon, &lease))),
        Err(error @ ExtendError::NoQuorum { .. }) => {
            Err(Problem::from(error).with(|document| document.ms_left = Some(millis(lease.validity()))))
        }
        Err(error) => Err(error.into()),
    }
}

/// Some HTTP libraries add a content type or a placeholder body to every POST.
fn requested_ttl(headers: &HeaderMap, body: &[u8], limits: Limits) -> Result<Option<Duration>, Problem> {
    let is_json = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
    if body.is_empty() || !(is_json || body.starts_with(b"{")) {
        return Ok(None);
    }
    let asked: Option<Heartbeat> = serde_json::from_slice(body).map_err(Problem::invalid)?;
    asked.and_then(|asked| asked.ttl_ms).map(|ttl_ms| within("ttl_ms", ttl_ms, limits.ttl)).transpose()
}

/// Releases a lock, or gives a claimed task back.
#[utoipa::path(delete, path = "/v1/leases/{lease_id}", tag = "leases", operation_id = "release_lease",
    params(("lease_id" = String, Path, description = "From `POST /v1/leases`, or from a claim")),
    responses((status = 200, description = "The client must no longer rely on the lock; see `outcome`", body = Released)))]
pub(super) async fn release(State(daemon): Shared, client: Client, Path(id): Path<String>) -> Json<Released> {
    use redfence::ReleaseOutcome;
    // In a task of its own: a client that goes away meanwhile wants its lock released all the same.
    let releasing = async move {
        if let Some(claim) = ClaimId::parse(&id) {
            return claims::release(&daemon, &client, claim).await;
        }
        match daemon.find(&id, &client, Lookup::Unverified).await {
            Ok(lease) => lease.release().await,
            Err(ExtendError::Lost(_)) => ReleaseOutcome::NotHeld,
            Err(_) => ReleaseOutcome::Unknown,
        }
    };
    let outcome = match tokio::spawn(releasing.in_current_span()).await {
        Ok(ReleaseOutcome::Released) => "released",
        Ok(ReleaseOutcome::NotHeld) => "not_held",
        _ => "unknown",
    };
    Json(Released { outcome })
}
