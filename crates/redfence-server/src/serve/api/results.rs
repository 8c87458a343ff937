//! Completes a task with its results.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use redfence::memory::recipes::TaskError;
use serde::Deserialize;
use utoipa::ToSchema;

use super::conditions;
use super::memory::{READ_VERSION_HEADER, idempotency_key};
use super::tasks::{claim_of, task_problem};
use super::writes::{Submitted, attempt_of, conclusive, fenced, submit};
use crate::serve::blob::Blob;
use crate::serve::headers::requested_wait;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{LeaseHeader, StateExtractor};
use crate::serve::turn::turn_name;
use crate::service::client::Client;
use crate::service::results::TaskResult;
use crate::service::write::WriteOutcome;

/// A claim, and the results of its task.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Completion {
    task: String,
    number: u32,
    /// At most 1,000, with distinct keys.
    results: Vec<NewResult>,
}

/// A value to write to shared memory.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewResult {
    key: String,
    value: Blob,
    /// The version that the value was computed from. Without it, a lease or a read under the claim, any current
    /// value is replaced.
    expected_version: Option<u64>,
    /// As the header `Redfence-Read-Version` of a single write.
    read_version: Option<u64>,
}

/// Writes the results of a task and completes it, in one transaction.
///
/// With `Redfence-Lease`, each result is fenced like a single write under that lease.
#[utoipa::path(post, path = "/v1/tasks/{queue}/results", tag = "tasks", operation_id = "complete_task_with_results",
    params(
        ("queue" = String, Path),
        ("idempotency-key" = Option<String>, Header, description = "1 to 255 bytes, new for each call. For 10 minutes, repeating the request returns its first result, and a different request fails with `idempotency_key_reused`, unless the first was refused"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` of the lock under which the results' keys were read"),
        ("redfence-turn" = Option<String>, Header, description = "The name of the turns in which the results' keys were read. With `Idempotency-Key`, the request then waits for a reserved key"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long it waits; by default, and at most, 5,000"),
    ), request_body = Completion, responses(
    (status = 204, description = "The results are written, and the task is completed"),
    (status = 409, description = "`stale`: the claim is no longer current. `fenced`: the store has rejected the lease's token at `key`. Nothing was written", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: the lease has ended. Nothing was written", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: `key` has changed or is reserved. Nothing was written, and the claim continues", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn complete(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    headers: HeaderMap,
    Json(Completion { task, number, results }): Json<Completion>,
) -> Result<Response, Problem> {
    conditions::refuse_all(&headers)?;
    if headers.contains_key(READ_VERSION_HEADER) {
        return Err(Problem::invalid("Redfence-Read-Version: give each result its read_version instead"));
    }
    let claim = claim_of(task, number);
    if LeaseHeader::parse(&headers)?.claim.is_some_and(|named| named.queue != name || named.claim != claim) {
        return Err(Problem::invalid(
            "Redfence-Lease: this is the ID of another claim than the one to complete",
        ));
    }
    let queue = server.queue_for_call(&client, &name, idempotency_key(&headers)?)?;
    let mut allowed = Vec::new();
    for NewResult { key, value, expected_version, read_version } in results {
        if expected_version.and(read_version).is_some() {
            return Err(Problem::invalid(
                "results: give a result expected_version or read_version, not both",
            ));
        }
        let result = TaskResult::new(&client, key, value.try_into()?, expected_version)?;
        allowed.push(TaskResult { read_version, ..result });
    }
    let attempt = attempt_of(&headers, allowed.iter().filter_map(|result| result.read_version))?;
    let is_keyed = idempotency_key(&headers)?.is_some();
    let write = server.completion((&name, &queue), &claim, &allowed, &attempt, is_keyed);
    let mut write = write.map_err(task_problem)?;
    write.turn = turn_name(&headers)?;
    write.waits_if_reserved = write.turn.is_some();
    write.wait = requested_wait(&headers)?.map_or(write.wait, |requested| requested.min(write.wait));
    let response = match submit(&server, &client, &headers, &write).await.map_err(task_problem)? {
        Submitted::Answered(WriteOutcome::Applied { .. }) => StatusCode::NO_CONTENT.into_response(),
        Submitted::Answered(WriteOutcome::Conflict { key, version, reserved, .. }) => {
            conflict(key, version, reserved).into_response()
        }
        Submitted::Answered(WriteOutcome::Fenced { key, seen }) => {
            let problem = fenced(&server, &client, &headers, seen).await;
            problem.with(|document| document.key = Some(key.to_owned())).into_response()
        }
        Submitted::Answered(WriteOutcome::Reused) => return Err(task_problem(TaskError::KeyReused)),
        Submitted::Lost(problem) => problem.into_response(),
        Submitted::Inconclusive(problem) => return Err(problem),
    };
    Ok(conclusive(&server, response))
}

fn conflict(key: &str, version: u64, reserved: bool) -> Problem {
    let detail = match reserved {
        true => format!(
            "{}; repeat the call with a new Idempotency-Key",
            TaskError::Reserved { key: key.to_owned() }
        ),
        false => TaskError::Conflict { key: key.to_owned(), version }.to_string(),
    };
    Problem::new(StatusCode::PRECONDITION_FAILED, "conflict", detail).with(|document| {
        document.key = Some(key.to_owned());
        document.version = Some(version);
        document.reason = reserved.then(|| "reserved".to_owned());
    })
}
