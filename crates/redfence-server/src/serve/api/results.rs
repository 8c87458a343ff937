//! Completes a task with its results. This is a separate route, because a server of 0.4.0 would ignore a new
//! field of `/complete`, and lose the results.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use redfence::memory::recipes::TaskError;
use serde::Deserialize;
use utoipa::ToSchema;

use super::recipes::MutationHeaders;
use super::tasks::{claim_of, task_problem};
use crate::serve::blob::Blob;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::Client;
use crate::service::results::TaskResult;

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
    /// The version that the value was computed from. Without it, any current value is replaced.
    expected_version: Option<u64>,
}

/// Writes the results of a task and completes it, in one transaction.
#[utoipa::path(post, path = "/v1/tasks/{queue}/results", tag = "tasks", operation_id = "complete_task_with_results",
    params(("queue" = String, Path), MutationHeaders), request_body = Completion, responses(
    (status = 204, description = "The results are written, and the task is completed"),
    (status = 409, description = "`stale`: the claim is no longer current. Nothing was written", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 412, description = "`conflict`: `key` has changed or is reserved. Nothing was written, and the claim continues", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn complete(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Completion { task, number, results }): Json<Completion>,
) -> Result<StatusCode, Problem> {
    let queue = server.queue_for_call(&client, &name, call.key())?;
    let mut allowed = Vec::new();
    for NewResult { key, value, expected_version } in results {
        allowed.push(TaskResult::new(&client, key, value.try_into()?, expected_version)?);
    }
    let Err(error) = server.complete(&queue, &claim_of(task, number), &allowed).await else {
        return Ok(StatusCode::NO_CONTENT);
    };
    let details = match &error {
        TaskError::Conflict { key, version } => (Some(key.clone()), Some(*version), None),
        TaskError::Reserved { key } => (Some(key.clone()), None, Some("reserved".to_owned())),
        _ => return Err(task_problem(error)),
    };
    Err(Problem::new(StatusCode::PRECONDITION_FAILED, "conflict", error)
        .with(|document| (document.key, document.version, document.reason) = details))
}
