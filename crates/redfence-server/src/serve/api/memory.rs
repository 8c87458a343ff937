//! Shared memory: values with versions, read and written under the token of a lease.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use redfence::memory::{Entry, Fetch, Read, StoreError, UpdateError};
use serde::Serialize;
use utoipa::ToSchema;

use super::conditions::{self, etag};
use super::guards::Guards;
use super::schemas::RawValue;
use super::write_release::{Applied, WriteRelease};
use super::writes::{IDEMPOTENCY_KEY, Submitted, attempt_of, conclusive, fenced, submit, submit_guarded};
use crate::serve::blob::Blob;
use crate::serve::buffers::MAX_UNCOUNTED_BYTES;
use crate::serve::headers::{RELEASE_HEADER, number_header, requested_wait, single_header};
use crate::serve::lease::ClientLease;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{LEASE_HEADER, LeaseHeader, ServerState, StateExtractor};
use crate::serve::turn::{client_renews, turn_name};
use crate::service::client::Client;
use crate::service::content::{Condition, Content, Kept};
use crate::service::keys::{checked_idempotency_key, new_idempotency_key};
use crate::service::memory::{describe_and_log, is_bad_input};
use crate::service::reads::Recording;
use crate::service::reservations::Renewer;
use crate::service::update_queues::Written;
use crate::service::versions::version_of;
use crate::service::write::WriteOutcome;

/// On a read under a lease, makes optimistic writers wait.
const RESERVE_HEADER: &str = "redfence-reserve";

/// On a write without a condition, the version that it must still find.
pub(super) const READ_VERSION_HEADER: &str = "Redfence-Read-Version";

/// How often the lease behind a reservation is checked.
const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The `reason` of `lost` for a claim that is no longer the latest of its task.
pub(super) const STALE_REASON: &str = "stale";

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
/// A read under a claim records its version, unless it has `Redfence-Turn`.
#[utoipa::path(get, path = "/v1/memory/{key}", tag = "memory", operation_id = "read_memory",
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-reserve" = Option<bool>, Header, description = "Makes conditional writes without a lease wait until this lease writes or ends"),
        ("redfence-turn" = Option<String>, Header, description = "A random name of 1 to 64 bytes for one update. The read waits until the updates ahead of it have written, or have had 250 ms"),
        ("redfence-inherit" = Option<bool>, Header, description = "With `Redfence-Turn` and without a lease: accepts the value that the previous turn has written during this request, instead of a read"),
        ("redfence-priority-ms" = Option<u64>, Header, description = "With `Redfence-Turn`, after a conflict: the turn lasts this long, and also delays the updates of other servers"),
        ("redfence-renews" = Option<bool>, Header, description = "The priority or the reservation lasts at most 10 s, unless `PUT /v1/turns` renews it. Send it with the write too, so that a conflict keeps the priority"),
        ("redfence-priority-early" = Option<bool>, Header, description = "Takes a free priority already while the read waits for a reservation. Send it until the first refusal with the `reason` `reserved`"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long the read waits for its turn; by default, and at most, 5,000"),
        ("if-match" = Option<String>, Header, description = "Read only if one of these versions is current"),
        ("if-none-match" = Option<String>, Header, description = "Versions that the client already has"),
    ), responses(
    (status = 200, description = "The value as raw bytes", body = inline(RawValue), content_type = "application/octet-stream",
        headers(("etag" = String, description = "The version, in quotation marks"))),
    (status = 304, description = "`If-None-Match` names the current version"),
    (status = 412, description = "`conflict`: `If-Match` names another version", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 404, description = "`missing`: no value; send `version` in `If-Match` to create one", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token. `contended`: it is not yet this read's turn", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    inherited: Option<Extension<Written>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    if let Some(Extension(written)) = inherited {
        return conditions::respond(&headers, written.version, written.value);
    }
    let entry = fetch(&server, &client, &key, &headers, false).await?;
    conditions::respond(&headers, entry.version, entry.value)
}

/// Stores the request body as the value.
///
/// With `If-Match`, the write succeeds only if that version is current ("0" if the key was never written).
/// With `Redfence-Lease`, it is rejected if the lease has ended or the store has seen a newer fencing token
/// for the key, and without `If-Match` also if another writer has changed the value since the lease read it.
/// Under a claim, that is a `conflict`.
/// `Idempotency-Key` makes it safe to retry after `unknown` or a connection failure.
/// Embeddings and expiry are kept with `If-Match`, with `Redfence-Read-Version` or after a read under the same
/// claim, and cleared otherwise.
#[utoipa::path(put, path = "/v1/memory/{key}", tag = "memory", operation_id = "write_memory",
    request_body(content = inline(RawValue), content_type = "application/octet-stream"),
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("if-match" = Option<String>, Header, description = "The version that the value was computed from"),
        ("if-none-match" = Option<String>, Header, description = "`*` writes only if there is no value"),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-read-version" = Option<u64>, Header, description = "Without `If-Match`: the version that the client has read. It overrides what is recorded for the lease, so send it after a read under that lease got no reply"),
        ("redfence-guard" = Option<String>, Header, description = "For a key that was not read: the `lease_id`s of up to 64 locks, separated by commas. The write replaces only a version that existed while they were held. Send it without `If-Match`, `If-None-Match`, `Redfence-Read-Version` and a lock in `Redfence-Lease`"),
        ("redfence-guard-version" = Option<u64>, Header, description = "Likewise, for locks that the client checks itself: the write replaces only this version. After a `conflict`, confirm the locks, and then send the returned `version`"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long a conditional write waits for a reserved key; by default, and at most, 5,000"),
        ("redfence-turn" = Option<String>, Header, description = "The name of the turn in which the value was read. A conditional write ends it"),
        ("redfence-release" = Option<String>, Header, description = "`true` releases the lock in `Redfence-Lease` if the write is applied. Unless the response has this header, release it yourself. `offer`, for an `inheritable` lease, can pass it on instead; do not release it while the write may have been applied"),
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

/// Deletes a value and its history. The key's version is incremented, not reset.
#[utoipa::path(delete, path = "/v1/memory/{key}", tag = "memory", operation_id = "remove_memory",
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("if-match" = Option<String>, Header, description = "Delete only if this version is current"),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. The request is fenced with each"),
        ("redfence-read-version" = Option<u64>, Header, description = "Without `If-Match`: the version that the client has read. It overrides what is recorded for the lease, so send it after a read under that lease got no reply"),
        ("redfence-guard" = Option<String>, Header, description = "For a key that was not read: the `lease_id`s of up to 64 locks, separated by commas. The write replaces only a version that existed while they were held. Send it without `If-Match`, `If-None-Match`, `Redfence-Read-Version` and a lock in `Redfence-Lease`"),
        ("redfence-guard-version" = Option<u64>, Header, description = "Likewise, for locks that the client checks itself: the write replaces only this version. After a `conflict`, confirm the locks, and then send the returned `version`"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long a conditional write waits for a reserved key; by default, and at most, 5,000"),
        ("redfence-turn" = Option<String>, Header, description = "The name of the turn in which the value was read. A conditional write ends it"),
        ("redfence-release" = Option<String>, Header, description = "`true` releases the lock in `Redfence-Lease` if the write is applied. Unless the response has this header, release it yourself. `offer`, for an `inheritable` lease, can pass it on instead; do not release it while the write may have been applied"),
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
    conditions::refuse_all_but_versions(headers)?;
    let reader = reader.under_claim(claimed.as_ref());
    let lease = server.named_lease(client, headers).await?;
    if let Some(barrier) = lease.as_ref().and_then(ClientLease::barrier) {
        // Record the barrier, so that the store rejects earlier writers. If the store rejects this read, it
        // has seen a larger token, which has the same effect.
        let read = reader.read(Fetch::default().under(barrier), Recording::Never).await;
        read.map_err(|error| store_problem(&error))?;
    }
    let fence = lease.and_then(|lease| lease.fence());
    let mut options = Fetch::default();
    options.fence = fence.as_ref();
    options.embeddings = embeddings;
    let turn = turn_name(headers)?;
    let recording = if turn.is_some() { Recording::Never } else { Recording::Always };
    let read = match single_header(headers, RESERVE_HEADER)? {
        None | Some(b"false") => reader.read(options, recording).await,
        Some(b"true") if headers.contains_key(LEASE_HEADER) => {
            let lost = Box::pin(lease_lost(Arc::clone(server), client.clone(), headers.clone()));
            let renewer = if client_renews(headers)? { Renewer::Client } else { Renewer::Server };
            let writer = server.writer(client, key)?.under_claim(claimed.as_ref());
            writer.reserve(renewer, options, recording, lost).await
        }
        Some(_) => return Err(Problem::invalid("Redfence-Reserve: use true, together with Redfence-Lease")),
    };
    let read = read.map_err(|error| store_problem(&error))?;
    if let Some((caller, version)) = turn.zip(version_of(&read)) {
        server.turns.queues.note_read(key, caller.name, version);
    }
    match read {
        Read::Value { value, .. } => Ok(value),
        Read::Missing { version } => {
            let missing = Problem::new(StatusCode::NOT_FOUND, "missing", "there is no value at this key");
            Err(missing.with(|document| document.version = Some(version)))
        }
        Read::Fenced { seen } => Err(fenced(server, client, headers, seen).await),
    }
}

/// Completes when the request's lease has expired, or was released through any server.
pub(super) async fn lease_lost(server: Arc<ServerState>, client: Client, headers: HeaderMap) {
    loop {
        server.clock.sleep(LEASE_POLL_INTERVAL).await;
        let fence = server.fence(&client, &headers).await;
        if fence.is_err_and(|problem| problem.is_lost()) {
            return;
        }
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
    let condition = conditions::of_write(headers)?;
    if !matches!((content.kept, condition), (Kept::Nothing, _) | (_, Condition::Version(_))) {
        return Err(Problem::invalid(
            "If-Match: a write with a history must name the version that it replaces",
        ));
    }
    let stated = number_header(headers, READ_VERSION_HEADER, "a version, as in 7")?;
    if stated.is_some() && condition != Condition::Always {
        return Err(Problem::invalid("Redfence-Read-Version: send it without If-Match and If-None-Match"));
    }
    let mut attempt = attempt_of(headers, stated)?;
    let guards = Guards::parse(headers)?;
    if let Some(guards) = &guards {
        if condition != Condition::Always || stated.is_some() || LeaseHeader::parse(headers)?.lock.is_some() {
            return Err(Problem::invalid(
                "Redfence-Guard, Redfence-Guard-Version: send them without If-Match, If-None-Match, \
                 Redfence-Read-Version and a lock's lease in Redfence-Lease",
            ));
        }
        attempt.extend(guards.attempt());
    }
    let release = WriteRelease::begin(server, client, headers, key, condition)?;
    let write = writer.write(&operation_id, &attempt, condition, content);
    let mut write = write.map_err(|error| store_problem(&error))?;
    write.wait = requested_wait(headers)?.unwrap_or(write.wait);
    write.turn = turn_name(headers)?;
    write.looks_for_priority = release.as_ref().is_some_and(|release| release.has_heir(server, key));
    if let Some(version) = stated {
        write.set_read_version(0, version);
    }
    let submitted = match &guards {
        // Boxed to keep the future of every other write small.
        Some(guards) => Box::pin(submit_guarded(server, client, headers, &write, guards)).await,
        None => submit(server, client, headers, &write).await,
    };
    let applied = match submitted {
        Ok(Submitted::Answered(WriteOutcome::Applied { version })) => Some(Applied {
            key,
            version,
            value: content.value,
            is_repetition: !write.is_original(),
            has_found_no_priority: write.has_found_no_priority(),
        }),
        _ => None,
    };
    let mut response = match submitted {
        Ok(Submitted::Answered(outcome)) => outcome_response(server, client, headers, outcome).await,
        Ok(Submitted::Lost(problem)) => problem.into_response(),
        Ok(Submitted::Inconclusive(problem)) => return Err(problem),
        // A stale claim is a conclusive answer, because the store refuses every copy of the request.
        Err(error @ StoreError::StaleClaim { .. }) => store_problem(&error).into_response(),
        Err(error @ StoreError::Unknown { .. }) => {
            let operation_id = String::from_utf8_lossy(&operation_id).into_owned();
            return Err(store_problem(&error).with(|document| document.idempotency_key = Some(operation_id)));
        }
        Err(error) => return Err(store_problem(&error)),
    };
    if let Some((release, applied)) = release.zip(applied)
        && release.finish(server, client, applied).await
    {
        response.headers_mut().insert(RELEASE_HEADER, HeaderValue::from_static("true"));
    }
    Ok(conclusive(server, response))
}

/// The response to a write that was applied under the request's idempotency key, if there was one. Writes nothing.
pub(super) async fn recall_write(
    server: &ServerState,
    client: &Client,
    key: &str,
    headers: &HeaderMap,
    content: Content<'_>,
) -> Result<Option<Response>, Problem> {
    let Some(operation_id) = idempotency_key(headers)? else { return Ok(None) };
    let write = server.writer(client, key)?.write(operation_id, &[], conditions::of_write(headers)?, content);
    let write = write.map_err(|error| store_problem(&error))?;
    let Some(outcome) = write.recall().await.map_err(|error| store_problem(&error))? else { return Ok(None) };
    Ok(Some(outcome_response(server, client, headers, outcome).await))
}

async fn outcome_response(
    server: &ServerState,
    client: &Client,
    headers: &HeaderMap,
    outcome: WriteOutcome<'_>,
) -> Response {
    let problem = match outcome {
        WriteOutcome::Applied { version } => {
            return ([(header::ETAG, etag(version))], Json(Stored { version })).into_response();
        }
        WriteOutcome::Conflict { value, version, reserved, .. } => {
            if value.as_ref().is_none_or(|value| value.len() <= MAX_UNCOUNTED_BYTES) {
                return conflict(version, value, reserved);
            }
            // A small write may be running beside the heartbeats, which the encoding would delay.
            match server.workers.run(async move { conflict(version, value, reserved) }).await {
                Some(response) => return response,
                None => Problem::aborted(),
            }
        }
        WriteOutcome::Fenced { seen, .. } => fenced(server, client, headers, seen).await,
        WriteOutcome::Reused => update_problem(&UpdateError::KeyReused),
    };
    problem.into_response()
}

fn conflict(version: u64, value: Option<Vec<u8>>, reserved: bool) -> Response {
    let detail = match reserved {
        true => "a lock holder is updating this value: read it again, and write with a new Idempotency-Key",
        false => "the value was changed by another write: recompute it from the current value",
    };
    let problem = Problem::new(StatusCode::PRECONDITION_FAILED, "conflict", detail).with(|document| {
        document.version = Some(version);
        document.value = value.map(Blob::from);
        document.reason = reserved.then(|| "reserved".to_owned());
    });
    problem.into_response()
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&[u8]>, Problem> {
    single_header(headers, IDEMPOTENCY_KEY)?
        .map(checked_idempotency_key)
        .transpose()
        .map_err(Problem::invalid)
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
