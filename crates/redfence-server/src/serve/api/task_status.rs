//! The route that reports one task.

use std::time::UNIX_EPOCH;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::durations::millis;
use super::recipes::Unconditional;
use super::tasks::task_problem;
use crate::serve::problem::Problem;
use crate::serve::state::StateExtractor;
use crate::service::client::{Client, Right};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct NamedTask {
    /// The task's name.
    task: String,
}

/// Where a task stands.
#[derive(Debug, Serialize, ToSchema)]
struct TaskStatus {
    /// `waiting`, `delayed`, `claimed`, `completed` or `dead`.
    state: String,
    /// Number of claims that have used an attempt.
    attempts: u32,
    /// Why its latest failed attempt failed, if that is known. A completed task has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// When it entered this state, in Unix milliseconds, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    since_ms: Option<u64>,
}

/// Reads a task's state, attempts and last error.
#[utoipa::path(get, path = "/v1/tasks/{queue}/status", tag = "tasks", operation_id = "read_task_status", params(("queue" = String, Path), NamedTask),
    responses(
    (status = 200, description = "The task's status", body = TaskStatus),
    (status = 204, description = "The task was never added, or was cancelled or purged"),
))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    _: Unconditional,
    Query(NamedTask { task }): Query<NamedTask>,
) -> Result<Response, Problem> {
    let queue = server.queue(&client, Right::Read, &name)?;
    let Some(status) = queue.status(&task).await.map_err(task_problem)? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let since_ms = status.since.map(|since| millis(since.duration_since(UNIX_EPOCH).unwrap_or_default()));
    let state = status.state.to_string();
    Ok(Json(TaskStatus { state, attempts: status.attempts, error: status.error, since_ms }).into_response())
}
