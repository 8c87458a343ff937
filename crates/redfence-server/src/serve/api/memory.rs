//! Shared memory: values with versions, read and written under the token of a lease.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use redfence::FencingToken;
use redfence::memory::{Entry, Fetch, Idempotency, Read, StoreError, UpdateError};
use serde::Serialize;
use utoipa::ToSchema;

use super::conditions::{self, etag, single_header};
use super::durations::millis;
use super::schemas::RawValue;
use crate::serve::blob::Blob;
use crate::serve::lease::{ClientLease, Lookup};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{LEASE_HEADER, LeaseHeader, ServerState, StateExtractor};
use crate::service::client::Client;
use crate::service::keys::{checked_idempotency_key, new_idempotency_key};
use crate::service::memory::{describe_and_log, is_bad_input};
use crate::service::write::{Content, Write, WriteOutcome};

/// The header that identifies a write, so that a resent one is applied once.
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Tells a client for how long the answer to a resent write is conclusive.
const RETENTION_HEADER: &str = "redfence-idempotency-ms";

/// On a read under a lease, makes optimistic writers wait.
const RESERVE_HEADER: &str = "redfence-reserve";

/// On a conditional write, shortens the wait for a reserved key.
const WAIT_HEADER: &str = "redfence-wait-ms";

/// How often the lease behind a reservation is checked.
const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The `reason` of `lost` for a claim that is no longer the latest of its task.
pub(super) const STALE_REASON: &str = "stale";

const READ_LEASE_DETAIL: &str = "another holder has written this key since this reader read it: a read lease does not \
                           protect writes. Release it, then read and write the key under the write lock";

/// The result of a successful write.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Stored {
    /// The new version.
    version: u64,
}

/// Reads a value.
///
/// With `Redfence-Lease`, the store records the lease's fencing token and rejects smaller tokens from then
/// on. Send the header with the first read under a lease: fencing only the writes can lose updates.
/// After a read under a read lease, the store rejects the late writes of earlier writers to this key.
#[utoipa::path(get, path = "/v1/memory/{key}", tag = "memory", operation_id = "read_memory",
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-reserve" = Option<bool>, Header, description = "Makes conditional writes without a lease wait until this lease writes or ends"),
        ("if-match" = Option<String>, Header, description = "Read only if one of these versions is current"),
        ("if-none-match" = Option<String>, Header, description = "Versions that the client already has"),
    ), responses(
    (status = 200, description = "The value as raw bytes", body = inline(RawValue), content_type = "application/octet-stream",
        headers(("etag" = String, description = "The version, in quotation marks"))),
    (status = 304, description = "`If-None-Match` names the current version"),
    (status = 412, description = "`conflict`: `If-Match` names another version", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 404, description = "`missing`: no value; send `version` in `If-Match` to create one", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let entry = fetch(&server, &client, &key, &headers, false).await?;
    conditions::respond(&headers, entry.version, entry.value)
}

/// Stores the request body as the value.
///
/// With `If-Match`, the write succeeds only if that version is current ("0" if the key was never written).
/// With `Redfence-Lease`, it is rejected if the lease has ended or the store has seen a newer fencing token
/// for the key. `Idempotency-Key` makes it safe to retry after `unknown` or a connection failure.
/// Embeddings and expiry are kept with `If-Match`, and cleared without it.
#[utoipa::path(put, path = "/v1/memory/{key}", tag = "memory", operation_id = "write_memory",
    request_body(content = inline(RawValue), content_type = "application/octet-stream"),
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("if-match" = Option<String>, Header, description = "The version that the value was computed from"),
        ("if-none-match" = Option<String>, Header, description = "`*` writes only if there is no value"),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long a conditional write waits for a reserved key; by default, and at most, 5,000"),
    ), responses(
    (status = 200, description = "Written, by this request or an earlier one with the same idempotency key", body = Stored),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: the value has changed; `version` and `value` are the current ones", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`unknown`: send it again with the same `Idempotency-Key`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn write(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    write_value(&server, &client, &key, &headers, Content { value: Some(&body), ..Content::default() }).await
}

/// Deletes a value. The key's version is incremented, not reset.
#[utoipa::path(delete, path = "/v1/memory/{key}", tag = "memory", operation_id = "remove_memory",
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("if-match" = Option<String>, Header, description = "Delete only if this version is current"),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long a conditional write waits for a reserved key; by default, and at most, 5,000"),
    ), responses(
    (status = 200, description = "The value was deleted", body = Stored),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: the value has changed", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`unknown`: send it again with the same `Idempotency-Key`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn remove(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    write_value(&server, &client, &key, &headers, Content::default()).await
}

pub(super) async fn fetch(
    server: &Arc<ServerState>,
    client: &Client,
    key: &str,
    headers: &HeaderMap,
    embeddings: bool,
) -> Result<Entry, Problem> {
    let reader = server.reader(client, key)?;
    let claimed = server.claim_memory(client, headers)?;
    conditions::refuse_dates(headers)?;
    let reader = reader.under_claim(claimed.as_ref());
    let lease = server.named_lease(client, headers).await?;
    if let Some(barrier) = lease.as_ref().and_then(ClientLease::barrier) {
        // Record the barrier, so that the store rejects earlier writers. If the store rejects this read, it
        // has seen a larger token, which has the same effect.
        let _ = reader.read(Fetch::default().under(barrier)).await.map_err(|error| store_problem(&error))?;
    }
    let fence = lease.and_then(|lease| lease.fence());
    let mut options = Fetch::default();
    (options.fence, options.embeddings) = (fence.as_ref(), embeddings);
    let read = match single_header(headers, RESERVE_HEADER)? {
        None | Some(b"false") => reader.read(options).await,
        Some(b"true") if headers.contains_key(LEASE_HEADER) => {
            let lost = Box::pin(lease_lost(Arc::clone(server), client.clone(), headers.clone()));
            server.writer(client, key)?.under_claim(claimed.as_ref()).reserve(options, lost).await
        }
        Some(_) => return Err(Problem::invalid("Redfence-Reserve: use true, together with Redfence-Lease")),
    };
    match read.map_err(|error| store_problem(&error))? {
        Read::Value { value, .. } => Ok(value),
        Read::Missing { version } => {
            let missing = Problem::new(StatusCode::NOT_FOUND, "missing", "there is no value at this key");
            Err(missing.with(|document| document.version = Some(version)))
        }
        Read::Fenced { seen } => Err(Box::pin(fenced_with_cause(server, client, headers, seen)).await),
    }
}

/// Completes when the request's lease has expired, or was released through any server.
async fn lease_lost(server: Arc<ServerState>, client: Client, headers: HeaderMap) {
    loop {
        server.clock.sleep(LEASE_POLL_INTERVAL).await;
        let fence = server.fence(&client, &headers).await;
        if fence.is_err_and(|problem| problem.is_lost()) {
            return;
        }
    }
}

fn requested_wait(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let Some(text) = single_header(headers, WAIT_HEADER)? else { return Ok(None) };
    match String::from_utf8_lossy(text).parse() {
        Ok(wait_ms) => Ok(Some(Duration::from_millis(wait_ms))),
        Err(_) => Err(Problem::invalid("Redfence-Wait-Ms: use a whole number of milliseconds")),
    }
}

pub(super) async fn write_value(
    server: &ServerState,
    client: &Client,
    key: &str,
    headers: &HeaderMap,
    content: Content<'_>,
) -> Result<Response, Problem> {
    let claimed = server.claim_memory(client, headers)?;
    let writer = server.writer(client, key)?.under_claim(claimed.as_ref());
    let operation_id =
        idempotency_key(headers)?.map_or_else(|| new_idempotency_key().into_bytes(), <[u8]>::to_vec);
    let mut write = Write::new(
        &operation_id,
        single_header(headers, LEASE_HEADER)?,
        conditions::of_write(headers)?,
        content,
    );
    write.wait = requested_wait(headers)?;
    let result = match server.fence(client, headers).await {
        Ok(fence) => match writer.write(&write, fence.as_ref()).await {
            Ok(WriteOutcome::Fenced { seen }) => {
                Ok(Box::pin(fenced_with_cause(server, client, headers, seen)).await.into_response())
            }
            outcome => outcome.map(outcome_response),
        },
        // An earlier send may have been applied while the lease was held, or may still be in flight.
        Err(lost) if lost.is_lost() && headers.contains_key(IDEMPOTENCY_KEY) => writer
            .cancel(&write)
            .await
            .map(|earlier| earlier.map_or_else(|| lost.into_response(), outcome_response)),
        // The lease may still be held, so an earlier send is only looked up, and not cancelled.
        Err(refusal) if refusal.is_other_server() && headers.contains_key(IDEMPOTENCY_KEY) => {
            match writer.recall(&write).await {
                Ok(Some(earlier)) => Ok(outcome_response(earlier)),
                _ => return Err(refusal),
            }
        }
        Err(refusal) => return Err(refusal),
    };
    let mut response = result.or_else(|error| match error {
        // A stale claim is a conclusive answer, because the store refuses every copy of the request.
        StoreError::StaleClaim { .. } => Ok(store_problem(&error).into_response()),
        StoreError::Unknown { .. } => {
            let operation_id = String::from_utf8_lossy(&operation_id).into_owned();
            Err(store_problem(&error).with(|document| document.idempotency_key = Some(operation_id)))
        }
        _ => Err(store_problem(&error)),
    })?;
    if server.memory.store().capabilities().transactions {
        response.headers_mut().insert(RETENTION_HEADER, HeaderValue::from(millis(Idempotency::RETENTION)));
    }
    Ok(response)
}

fn outcome_response(outcome: WriteOutcome) -> Response {
    let problem = match outcome {
        WriteOutcome::Applied { version } => {
            return ([(header::ETAG, etag(version))], Json(Stored { version })).into_response();
        }
        WriteOutcome::Conflict { value, version, reserved } => {
            let detail = match reserved {
                true => {
                    "a lock holder is updating this value: read it again, and write with a new Idempotency-Key"
                }
                false => "the value was changed by another write: recompute it from the current value",
            };
            Problem::new(StatusCode::PRECONDITION_FAILED, "conflict", detail).with(|document| {
                (document.version, document.value) = (Some(version), value.map(Blob::from));
                document.reason = reserved.then(|| "reserved".to_owned());
            })
        }
        WriteOutcome::Fenced { seen } => fenced(seen),
        WriteOutcome::Reused => update_problem(&UpdateError::KeyReused),
    };
    problem.into_response()
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&[u8]>, Problem> {
    single_header(headers, IDEMPOTENCY_KEY)?
        .map(checked_idempotency_key)
        .transpose()
        .map_err(Problem::invalid)
}

fn fenced(seen: FencingToken) -> Problem {
    let detail = "the store has seen a newer fencing token: this lease has ended, stop the work";
    Problem::new(StatusCode::CONFLICT, "fenced", detail).with(|document| document.seen = Some(seen.get()))
}

/// Like [`fenced`], and names the cause if the request's lease is still held.
async fn fenced_with_cause(
    server: &ServerState,
    client: &Client,
    headers: &HeaderMap,
    seen: FencingToken,
) -> Problem {
    let find_cause = async {
        let lease = server
            .client_leases
            .find(LeaseHeader::parse(headers).ok()?.lock?, client, Lookup::Unverified)
            .await
            .ok()?;
        let fence = lease.fence()?;
        let behind = server.tokens_behind(&fence, lease.owner(), seen).await?;
        // The store reports this lease's token plus one if another lock's holder has written the key since
        // this lease read it.
        Some(match lease.barrier().is_some() && seen.get() == fence.token.get().saturating_add(1) {
            true => ("read_lease", READ_LEASE_DETAIL.to_owned()),
            false => ("tokens_behind", behind.to_string()),
        })
    };
    let Some((reason, cause)) = find_cause.await else { return fenced(seen) };
    Problem::new(StatusCode::CONFLICT, "fenced", cause)
        .with(|document| (document.seen, document.reason) = (Some(seen.get()), Some(reason.to_owned())))
}

/// Maps a store's error to a response.
pub(super) fn store_problem(error: &StoreError) -> Problem {
    let (status, code) = match error {
        StoreError::Unknown { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unknown"),
        StoreError::Unavailable { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        StoreError::Unsupported { .. } => (StatusCode::NOT_IMPLEMENTED, "unsupported"),
        StoreError::StaleClaim { .. } => return Problem::lost(STALE_REASON),
        _ if is_bad_input(error) => return Problem::invalid(error),
        _ => (StatusCode::BAD_GATEWAY, "store"),
    };
    Problem::new(status, code, describe_and_log(error))
}

/// Maps the error of a budget or task update to a response.
pub(super) fn update_problem(error: &UpdateError) -> Problem {
    match error {
        UpdateError::Store(error) => store_problem(error),
        UpdateError::Unknown { source, .. } => Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unknown",
            format_args!("{error}; last error: {}", describe_and_log(source)),
        ),
        UpdateError::KeyReused => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused", error)
        }
        _ => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", error),
    }
}
