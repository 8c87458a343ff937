//! Locks that this server holds for its clients: acquire, heartbeat, release.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use redfence::Timestamp;
use redfence::lock::DEFAULT_TTL;
use redfence::lock::error::ExtendError;
use redfence_proto::primitives::semaphore::parse_permit;
use serde::{Deserialize, Serialize};
use tracing::Instrument;
use utoipa::ToSchema;

use super::acquisition::{checked_options, no_token};
use super::claims;
use super::durations::{checked_duration, millis};
use super::inheritance::Obtained;
use super::locked_update::{FirstRead, LockedUpdate};
use crate::serve::claim::ClaimId;
use crate::serve::lease::{ClientLease, Lookup};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{Limits, ServerState, StateExtractor};
use crate::service::client::Client;
use crate::service::locks::{LeaseKind, LockTarget};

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
    /// The holder's label, which defaults to the client's name.
    pub(super) fn label(holder: Option<Self>, client: &Client) -> String {
        match holder {
            Some(Self { name, note: Some(note) }) => format!("{name}: {note}"),
            Some(Self { name, note: None }) => name,
            None => client.name.to_string(),
        }
    }
}

/// `read` and `write` acquire one side of a read-write lock. Only the granting server knows such a lease.
/// `leader` campaigns for one term of an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum LeaseMode {
    Read,
    Write,
    Leader,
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
    /// Default: an ordinary lock. Not with `permits`.
    mode: Option<LeaseMode>,
    /// With the mode `leader`, and instead of `holder`: what observers see, such as an address. One line of at
    /// most 200 bytes. Default: empty.
    value: Option<String>,
    /// Milliseconds until the lock expires without a heartbeat. Other clients wait up to this long if the
    /// holder crashes.
    #[serde(default = "default_ttl")]
    #[schema(default = default_ttl, minimum = 1)]
    ttl_ms: u64,
    /// Maximum time to wait for a held lock, in milliseconds.
    #[serde(default)]
    #[schema(maximum = 60_000)]
    wait_ms: u64,
    /// Shown to other clients. Default: the name of the client.
    holder: Option<Holder>,
    /// Maximum total hold time in milliseconds, regardless of heartbeats. Default: the server's
    /// `--max-hold`, or none for a leader if the server allows unlimited terms.
    max_hold_ms: Option<u64>,
}

pub(super) fn default_ttl() -> u64 {
    millis(DEFAULT_TTL)
}

/// A lock that this client holds.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Lease {
    /// Names the lease in later calls, on any server with the same Redis nodes, database or etcd cluster. Opaque and
    /// URL-safe, up to 1,500 characters. Keep it secret: it can release the lock.
    lease_id: String,
    /// In a batch and for a reader, the name of the lock that the lease and its token belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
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
    /// The key that the query's `read` names. Omitted if the value is large, or cannot be read now: read it yourself then.
    #[serde(skip_serializing_if = "Option::is_none")]
    read: Option<FirstRead>,
    /// `true` if the update's write may offer this lease to the next update. Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    inheritable: Option<bool>,
}

impl Lease {
    /// Describes a lease for the response to a request that began at `started`.
    pub(super) fn of(
        held: &ClientLease,
        target: &LockTarget<'_>,
        started: Timestamp,
        server: &ServerState,
    ) -> Result<Self, Problem> {
        let permit = match target.kind {
            LeaseKind::Permit(_) => parse_permit(held.lock_name()),
            _ => None,
        };
        Ok(Self {
            lease_id: held.id(),
            resource: matches!(target.kind, LeaseKind::Read | LeaseKind::All(_))
                .then(|| held.lock_name().to_owned()),
            permit: permit.map(|(_, index)| index),
            token: held.fence().ok_or_else(no_token)?.token.get(),
            backend_id: server.locks.backend_id().to_string(),
            ttl_ms: millis(held.ttl()),
            deadline: Deadline::since(started, server, held),
            read: None,
            inheritable: held.queued_update().map(|_| true),
        })
    }
}

/// A client can rely on its lock until the time it **sent** the request + 0.84 * `elapsed_ms` + `validity_ms`.
/// The factor allows for clock drift, as `validity_ms` already does.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Deadline {
    /// Time that the server spent on the request.
    elapsed_ms: u64,
    /// Remaining validity of the lock when the response was created.
    validity_ms: u64,
    /// `true` if the maximum hold ends with this deadline, so that further heartbeats gain nothing. Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    ends_at_max_hold: Option<bool>,
}

impl Deadline {
    /// The deadline of a lease that was just granted or extended.
    fn since(started: Timestamp, server: &ServerState, lease: &ClientLease) -> Self {
        // Read the elapsed time before the validity, so that a pause between the two readings can only
        // shorten the client's deadline.
        let elapsed_ms = millis(server.clock.now().since(started));
        let validity = lease.validity();
        let ends_at_max_hold = (lease.hold_left() <= validity).then_some(true);
        Self { elapsed_ms, validity_ms: millis(validity), ends_at_max_hold }
    }
}

/// Options for a single heartbeat.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Heartbeat {
    /// Extends the lock to this many milliseconds from now. Later heartbeats do not shorten it. Default:
    /// the granted TTL, which is also the maximum on PostgreSQL, etcd and ZooKeeper. With less, the lock
    /// outlasts it by the drift allowance of the difference.
    #[schema(minimum = 1)]
    ttl_ms: Option<u64>,
}

/// The result of a release.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Released {
    /// `released`; `not_held` if the lease had already ended; or `unknown` if too few nodes responded, or
    /// if only another server knows the lease. After `unknown`, repeat the request or let the lock expire.
    outcome: &'static str,
}

/// Acquires a lock, a permit of a semaphore, one side of a read-write lock, or a term as leader.
///
/// Waits for at most `wait_ms`. Closing the connection cancels the wait.
#[utoipa::path(post, path = "/v1/leases", tag = "leases", operation_id = "acquire_lease", request_body = NewLease,
    params(("Redfence-Waiter" = Option<String>, Header, max_length = 64, description = "A unique value that names this \
        wait. If `wait_ms` ends first, the same request within 2 s to the same server keeps its place in the queue."),
        LockedUpdate,
    ), responses(
    (status = 201, description = "The lock is held", body = Lease),
    (status = 409, description = "`contended`: the lock is held, or no permit is available. `permits_mismatch`: the semaphore is in use with a different number of permits", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 422, description = "`invalid`: invalid arguments", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 429, description = "`too_many_leases`: the server has reached its limit of leases or waiters", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: too few nodes voted", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn create(
    State(server): StateExtractor,
    client: Client,
    Query(update): Query<LockedUpdate>,
    headers: HeaderMap,
    Json(request): Json<NewLease>,
) -> Result<(StatusCode, Json<Lease>), Problem> {
    let started = server.clock.now();
    let mut target = server.lock_target(&client, &request.resource)?;
    target.kind = kind(&request)?;
    if update.read.is_some() && target.kind != LeaseKind::Lock {
        return Err(Problem::invalid("read: give it without mode and permits"));
    }
    let is_leader = target.kind == LeaseKind::Leader;
    let holder =
        if is_leader { request.value.unwrap_or_default() } else { Holder::label(request.holder, &client) };
    let limits = if is_leader { Limits { hold: server.limits.term, ..server.limits } } else { server.limits };
    let options = checked_options(holder, request.ttl_ms, request.max_hold_ms, limits)?;
    let Obtained { lease: granted, value } =
        update.obtain(&server, &target, options, request.wait_ms, &headers).await?;
    let held = granted.first().ok_or_else(no_token)?;
    let read = update.read(&server, &client, held, value).await;
    let lease = Lease { read, ..Lease::of(held, &target, started, &server)? };
    // If the client disconnects from now on, its lock expires within one TTL.
    granted.deliver();
    Ok((StatusCode::CREATED, Json(lease)))
}

fn kind(request: &NewLease) -> Result<LeaseKind, Problem> {
    match (request.mode, request.permits) {
        (Some(_), Some(_)) => Err(Problem::invalid("give either mode or permits")),
        (Some(LeaseMode::Leader), _) if request.holder.is_some() => {
            Err(Problem::invalid("holder: a leader is described by its value"))
        }
        (Some(LeaseMode::Leader), _) => Ok(LeaseKind::Leader),
        _ if request.value.is_some() => Err(Problem::invalid("value: needs the mode leader")),
        (Some(LeaseMode::Read), _) => Ok(LeaseKind::Read),
        (Some(LeaseMode::Write), _) => Ok(LeaseKind::Write),
        (None, permits) => Ok(permits.map_or(LeaseKind::Lock, LeaseKind::Permit)),
    }
}

/// Extends a lock or a claim.
///
/// Send a heartbeat at each third of `validity_ms`. The lock expires one TTL after the last heartbeat.
#[utoipa::path(post, path = "/v1/leases/{lease_id}/heartbeat", tag = "leases", operation_id = "heartbeat", request_body = Option<Heartbeat>,
    params(("lease_id" = String, Path, description = "From `POST /v1/leases`, or from a claim")), responses(
    (status = 200, description = "The lock is held until the new deadline", body = Deadline),
    (status = 410, description = "`lost`: the lease has ended; stop work", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: the deadline is unchanged. If this server knows the lease, `ms_left` is its remaining validity. `unavailable`: only another server knows the lease. For a claim, `unavailable` or `unknown`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn heartbeat(
    State(server): StateExtractor,
    client: Client,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Deadline>, Problem> {
    let started = server.clock.now();
    let ttl = requested_ttl(&headers, &body, server.limits)?;
    if let Some(claim) = ClaimId::parse(&id) {
        let ttl = ttl.unwrap_or(claim.ttl);
        claims::extend(&server, &client, claim, ttl).await?;
        let elapsed_ms = millis(server.clock.now().since(started));
        let validity_ms = millis(ttl).saturating_sub(elapsed_ms);
        return Ok(Json(Deadline { elapsed_ms, validity_ms, ends_at_max_hold: None }));
    }
    let lease = server.client_leases.find(&id, &client, Lookup::Unverified).await?;
    let ttl = ttl.unwrap_or(lease.ttl());
    match lease.extend(ttl).await {
        Ok(()) => Ok(Json(Deadline::since(started, &server, &lease))),
        Err(error @ ExtendError::NoQuorum { .. }) => {
            Err(Problem::from(error).with(|document| document.ms_left = Some(millis(lease.validity()))))
        }
        Err(error) => Err(error.into()),
    }
}

/// The TTL that a heartbeat asks for. An empty or non-JSON body is ignored, because some HTTP libraries add a
/// content type or a placeholder body to every POST.
fn requested_ttl(headers: &HeaderMap, body: &[u8], limits: Limits) -> Result<Option<Duration>, Problem> {
    let is_json = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
    if body.is_empty() || !(is_json || body.starts_with(b"{")) {
        return Ok(None);
    }
    let request: Option<Heartbeat> = serde_json::from_slice(body).map_err(Problem::invalid)?;
    request
        .and_then(|request| request.ttl_ms)
        .map(|ttl_ms| checked_duration("ttl_ms", ttl_ms, limits.ttl))
        .transpose()
}

/// Releases a lock, or gives a claimed task back.
#[utoipa::path(delete, path = "/v1/leases/{lease_id}", tag = "leases", operation_id = "release_lease",
    params(("lease_id" = String, Path, description = "From `POST /v1/leases`, or from a claim")),
    responses((status = 200, description = "The client must no longer rely on the lock; see `outcome`", body = Released)))]
pub(super) async fn release(
    State(server): StateExtractor,
    client: Client,
    Path(id): Path<String>,
) -> Json<Released> {
    use redfence::ReleaseOutcome;
    // The release runs in its own task, so that it completes even if the client disconnects.
    let releasing = async move {
        if let Some(claim) = ClaimId::parse(&id) {
            return claims::release(&server, &client, claim).await;
        }
        server.releases.release(id, client).await
    };
    let outcome = match tokio::spawn(releasing.in_current_span()).await {
        Ok(ReleaseOutcome::Released) => "released",
        Ok(ReleaseOutcome::NotHeld) => "not_held",
        _ => "unknown",
    };
    Json(Released { outcome })
}
