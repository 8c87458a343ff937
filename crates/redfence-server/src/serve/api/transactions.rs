//! One conditional write of several keys.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use redfence::memory::{StoreError, UpdateError};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::conditions;
use super::history::kept;
use super::memory::{READ_VERSION_HEADER, idempotency_key, store_problem, update_problem};
use super::writes::{Submitted, conclusive, fenced, submit};
use crate::serve::blob::Blob;
use crate::serve::headers::{requested_wait, single_header};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{LEASE_HEADER, StateExtractor};
use crate::serve::turn::turn_name;
use crate::service::client::{Client, Right};
use crate::service::content::{Content, Kept};
use crate::service::keys::new_idempotency_key;
use crate::service::transactions::KeyChange;
use crate::service::write::WriteOutcome;

/// The versions that were read, and what to write if they are all current.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTransaction {
    /// The version of each of 1 to 1,000 keys; 0 if it was never written.
    expected: BTreeMap<String, u64>,
    /// New values for keys of `expected`. They keep their expiry, and by default their embeddings.
    #[serde(default)]
    set: BTreeMap<String, Blob>,
    /// New embeddings for keys of `set`.
    #[serde(default)]
    embeddings: BTreeMap<String, Vec<Vec<f32>>>,
    /// Keys of `expected` whose values are deleted.
    #[serde(default)]
    remove: BTreeSet<String>,
    /// Keeps what the new values erase in the histories of their keys.
    #[serde(default)]
    history: bool,
    /// A refusal holds for every copy of a request. Change this number to try a refused request again under the
    /// same idempotency key.
    #[serde(default)]
    attempt: u64,
}

/// The result of a successful transaction.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct StoredVersions {
    /// The new version of each key that was set or removed.
    versions: BTreeMap<String, u64>,
}

/// Writes several keys, all or nothing, if each has its expected version.
///
/// A key that is only in `expected` is checked, and stays as it is.
#[utoipa::path(post, path = "/v1/transactions", tag = "memory", operation_id = "commit_transaction",
    params(
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes; new for each write, and remembered for 10 minutes for this set of keys"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of a lock, of a claim, or both, separated by a comma. Every key is fenced with each"),
        ("redfence-turn" = Option<String>, Header, description = "The name of the turns in which the keys were read. The write ends them"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long the write waits for a reserved key; by default, and at most, 5,000"),
    ), request_body = NewTransaction, responses(
    (status = 200, description = "Written, by this request or an earlier one with the same idempotency key", body = StoredVersions),
    (status = 409, description = "`fenced`: the store has seen a newer fencing token at `key`. `contended`: another update has priority; send the request again", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: `key` has another `version`, or is reserved", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`unknown`: send it again with the same `Idempotency-Key`. `no_quorum`: the lease could not be verified", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn commit(
    State(server): StateExtractor,
    client: Client,
    headers: HeaderMap,
    Json(NewTransaction { expected, set, embeddings, remove, history, attempt }): Json<NewTransaction>,
) -> Result<Response, Problem> {
    conditions::refuse_all(&headers)?;
    if headers.contains_key(READ_VERSION_HEADER) {
        return Err(Problem::invalid("Redfence-Read-Version: give the versions in expected instead"));
    }
    expected.keys().try_for_each(|key| client.require(Right::Write, key))?;
    if let Some(key) = embeddings.keys().find(|key| !set.contains_key(*key)) {
        return Err(Problem::invalid(format_args!("set: give the value of {key:?} with its embeddings")));
    }
    let mut values: Vec<_> = remove.into_iter().map(|key| (key, None)).collect();
    for (key, value) in set {
        values.push((key, Some(Vec::try_from(value)?)));
    }
    let changes = changes(&expected, &values, &embeddings, kept(&server, history)?)?;
    let claimed = server.claim_memory(&client, &headers)?;
    let name = idempotency_key(&headers)?.map_or_else(|| new_idempotency_key().into_bytes(), <[u8]>::to_vec);
    let lease = single_header(&headers, LEASE_HEADER)?.unwrap_or_default();
    let write =
        server.transaction(claimed.as_ref(), &changes, &name, &[&attempt.to_be_bytes(), lease].concat());
    let mut write = write.map_err(|error| store_problem(&error))?;
    write.wait = requested_wait(&headers)?.unwrap_or(write.wait);
    write.turn = turn_name(&headers)?;
    let refusal = match submit(&server, &client, &headers, &write).await {
        Ok(Submitted::Answered(WriteOutcome::Applied { .. })) => {
            let versions = values.iter().map(|(key, _)| (key.clone(), expected[key] + 1)).collect();
            return Ok(conclusive(&server, Json(StoredVersions { versions }).into_response()));
        }
        Ok(Submitted::Answered(WriteOutcome::Conflict { key, version, reserved, .. })) => {
            conflict(key, version, reserved, expected.get(key) == Some(&version))
        }
        Ok(Submitted::Answered(WriteOutcome::Fenced { key, seen })) => {
            let problem = fenced(&server, &client, &headers, seen).await;
            problem.with(|document| document.key = Some(key.to_owned()))
        }
        Ok(Submitted::Answered(WriteOutcome::Reused)) => update_problem(&UpdateError::KeyReused),
        Ok(Submitted::Lost(problem)) => problem,
        Ok(Submitted::Inconclusive(problem)) => return Err(problem),
        // A stale claim is a conclusive answer, because the store refuses every copy of the request.
        Err(error @ StoreError::StaleClaim { .. }) => store_problem(&error),
        Err(error @ StoreError::Unknown { .. }) => {
            let name = String::from_utf8_lossy(&name).into_owned();
            return Err(store_problem(&error).with(|document| document.idempotency_key = Some(name)));
        }
        Err(error) => return Err(store_problem(&error)),
    };
    Ok(conclusive(&server, refusal.into_response()))
}

fn changes<'a>(
    expected: &'a BTreeMap<String, u64>,
    values: &'a [(String, Option<Vec<u8>>)],
    embeddings: &'a BTreeMap<String, Vec<Vec<f32>>>,
    kept: Kept<'a>,
) -> Result<BTreeMap<&'a str, KeyChange<'a>>, Problem> {
    let checks =
        expected.iter().map(|(key, &expected)| (key.as_str(), KeyChange { expected, content: None }));
    let mut changes: BTreeMap<_, _> = checks.collect();
    for (key, value) in values {
        let Some(change) = changes.get_mut(key.as_str()) else {
            return Err(Problem::invalid(format_args!("expected: give the version of {key:?} too")));
        };
        let embeddings = embeddings.get(key).map(Vec::as_slice);
        if change
            .content
            .replace(Content { value: value.as_deref(), embeddings, kept, ..Content::default() })
            .is_some()
        {
            return Err(Problem::invalid(format_args!("{key:?} is in both set and remove")));
        }
    }
    Ok(changes)
}

fn conflict(key: &str, version: u64, reserved: bool, is_unchanged: bool) -> Problem {
    let detail = match (reserved, is_unchanged) {
        (true, _) => {
            format!("a lock holder is updating {key:?}: read the keys again, and send another attempt")
        }
        (false, true) => "this attempt was refused before: read the keys again, and send another".to_owned(),
        (false, false) => {
            format!("{key:?} has version {version}: read the keys again, and recompute the values")
        }
    };
    Problem::new(StatusCode::PRECONDITION_FAILED, "conflict", detail).with(|document| {
        document.key = Some(key.to_owned());
        document.version = Some(version);
        document.reason = reserved.then(|| "reserved".to_owned());
    })
}
