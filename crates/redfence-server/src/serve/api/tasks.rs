//! Task queue routes. A worker claims a task for a limited time, and completes it with the claim number.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use redfence::memory::recipes::{self, TaskError};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::durations::millis;
use super::memory;
use super::recipes::{MutationHeaders, Unconditional, admitted_wait, key_reused};
use crate::serve::blob::Blob;
use crate::serve::buffers::MAX_UNCOUNTED_BYTES;
use crate::serve::claim::ClaimId;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::{Client, Right};

/// A task to add.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct NewTask {
    /// The task's name, unique within the queue. It can be reused only after the task is purged.
    task: String,
    /// Data for the worker.
    payload: Blob,
    /// The task is dead after this many claims have expired or were given back. Default: no limit.
    #[schema(value_type = Option<u32>, minimum = 1)]
    max_attempts: Option<NonZeroU32>,
    /// Milliseconds until the task can be claimed.
    #[serde(default)]
    delay_ms: u64,
}

/// Whether a task is new.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Added {
    /// False if a task with this name already exists, even a completed one.
    added: bool,
}

/// The task counts of a queue.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Count {
    /// Tasks that are waiting or claimed.
    open: usize,
    /// Tasks that have exhausted their attempts.
    dead: usize,
}

/// A request to claim a task.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Wanted {
    /// Name of the worker.
    holder: String,
    /// Milliseconds until the claim expires and other workers can claim the task.
    claim_ms: u64,
    /// Also returns a `lease_id`.
    #[serde(default)]
    lease: bool,
    /// The longest time to wait for a task, in milliseconds. If this is present, even as 0, a claim that finds
    /// no task is not recorded under its idempotency key. If too many clients are waiting, the server answers
    /// at once; pause before you repeat the request.
    #[schema(maximum = 60_000)]
    wait_ms: Option<u64>,
    /// Passes over tasks that are backing off even without a wait.
    #[serde(default)]
    respect_backoff: bool,
}

/// A claimed task.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Claimed {
    task: String,
    /// Absent only if the call repeats a claim that has ended, and the task no longer has that payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Blob>,
    /// The claim number, which increases with each claim of this task's name, also after a purge. Pass it as a
    /// fencing token to the stores that the work writes to.
    number: u32,
    /// Which attempt of the task this is, from 1. Absent only if the call repeats one that an earlier release has
    /// answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<u32>,
    /// Present if `lease` was true. Heartbeats under this id renew the claim for `claim_ms`, and
    /// `Redfence-Lease` fences shared memory with it. Opaque and URL-safe.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_id: Option<String>,
    /// Present with `wait_ms`: how long the request waited before `claim_ms` began.
    #[serde(skip_serializing_if = "Option::is_none")]
    elapsed_ms: Option<u64>,
}

/// Identifies a claim by its task name and claim number.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Claim {
    task: String,
    number: u32,
    #[serde(default)]
    #[schema(ignore, value_type = Object)]
    results: serde_json::Value,
}

/// A claim to end without completing its task.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct GiveBack {
    task: String,
    number: u32,
    /// Milliseconds until the task can be claimed again.
    #[serde(default)]
    delay_ms: u64,
    /// Without a delay: the work has failed, so claims that wait pass the task over for 1 to 60 s.
    #[serde(default)]
    back_off: bool,
    /// Why the work has failed. The listings show its first 500 characters.
    error: Option<String>,
    /// The worker is shutting down, so the claim does not count as an attempt. The other options are ignored.
    #[serde(default)]
    interrupted: bool,
    /// If false, as after a rate limit, the claim does not count as an attempt. `delay_ms` and `error` apply.
    use_attempt: Option<bool>,
    /// No further attempt can succeed, so the task is dead at once. It needs `error`.
    #[serde(default)]
    permanent: bool,
}

/// A request to extend a claim.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Extension {
    task: String,
    number: u32,
    /// Milliseconds from now until the claim expires.
    claim_ms: u64,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Paging {
    /// `next` of the previous page.
    after: Option<String>,
    /// Maximum number of tasks to return, 1 to 1000. Default: 100.
    limit: Option<usize>,
}

/// One page of open tasks, in the byte order of their names.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct OpenTasks {
    tasks: Vec<OpenTask>,
    /// Present if there may be more, even after an empty page: pass it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A task that is waiting or claimed.
#[derive(Debug, Serialize, ToSchema)]
struct OpenTask {
    task: String,
    payload: Blob,
    /// Number of times that the task was claimed, apart from interrupted claims.
    claims: u32,
    /// Why its latest failed attempt failed, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Whether the latest claim is still in force.
    claimed: bool,
    /// The holder of the latest claim, even an expired one. Absent if it was given back.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<String>,
    /// When the claim of `holder` expires or expired, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    claimed_until_ms: Option<u64>,
    /// When the task can be claimed, in Unix milliseconds, if its delay has not passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed_until_ms: Option<u64>,
}

/// One page of dead tasks, oldest first.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct DeadTasks {
    tasks: Vec<DeadTask>,
    /// Present if there are more: pass it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A task that has exhausted its attempts.
#[derive(Debug, Serialize, ToSchema)]
struct DeadTask {
    task: String,
    payload: Blob,
    /// Number of times that the task was claimed, apart from interrupted claims.
    attempts: u32,
    /// Why its last attempt failed, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The dead task to requeue.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Retry {
    task: String,
}

/// The result of a retry.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Retried {
    /// False if the task is not dead.
    retried: bool,
}

/// The task to cancel.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Cancel {
    task: String,
}

/// The result of a cancellation.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Cancelled {
    /// False if there is no such task, or it is completed.
    cancelled: bool,
}

/// Which tasks to delete.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Purge {
    /// Only tasks that ended at least this many milliseconds ago.
    age_ms: u64,
    /// Delete dead tasks instead of completed ones.
    #[serde(default)]
    dead: bool,
}

/// The result of a purge.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Purged {
    /// How many tasks were deleted.
    purged: usize,
    /// Whether another call may delete more.
    more: bool,
}

pub(super) fn claim_of(task: String, number: u32) -> recipes::Claim {
    recipes::Claim { task, payload: Vec::new(), number }
}

pub(super) fn page_size(limit: Option<usize>) -> Result<usize, Problem> {
    let limit @ 1..=1000 = limit.unwrap_or(100) else { return Err(Problem::invalid("limit: use 1 to 1000")) };
    Ok(limit)
}

pub(super) fn task_problem(error: TaskError) -> Problem {
    match &error {
        TaskError::Stale { .. } => Problem::new(StatusCode::CONFLICT, "stale", error),
        TaskError::KeyReused => key_reused(error),
        TaskError::Memory(error) => memory::update_problem(error),
        TaskError::ReplacesBudget { key } => Problem::invalid(&error).with(|document| {
            document.key = Some(key.clone());
            document.reason = Some("budget".to_owned());
        }),
        _ => Problem::invalid(error),
    }
}

/// Adds a task.
#[utoipa::path(post, path = "/v1/tasks/{queue}", tag = "tasks", operation_id = "add_task", params(("queue" = String, Path), MutationHeaders),
    request_body = NewTask, responses((status = 200, description = "The task is in the queue, or was added earlier", body = Added)))]
pub(super) async fn add(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(NewTask { task, payload, max_attempts, delay_ms }): Json<NewTask>,
) -> Result<Json<Added>, Problem> {
    let mut queue = server.queue_for_call(&client, &name, call.key())?;
    if let Some(limit) = max_attempts {
        queue = queue.max_attempts(limit.get());
    }
    let delay = Duration::from_millis(delay_ms);
    let added = queue.add_after(&task, &Vec::try_from(payload)?, delay).await.map_err(task_problem)?;
    Ok(Json(Added { added }))
}

/// Counts the open and the dead tasks.
#[utoipa::path(get, path = "/v1/tasks/{queue}", tag = "tasks", operation_id = "count_tasks", params(("queue" = String, Path)),
    responses((status = 200, description = "The task counts", body = Count)))]
pub(super) async fn count(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    _: Unconditional,
) -> Result<Json<Count>, Problem> {
    let queue = server.queue(&client, Right::Read, &name)?;
    let recipes::TaskCounts { open, dead, .. } = queue.counts().await.map_err(task_problem)?;
    Ok(Json(Count { open, dead }))
}

/// Claims a task, if one is available.
#[utoipa::path(post, path = "/v1/tasks/{queue}/claim", tag = "tasks", operation_id = "claim_task", params(("queue" = String, Path), MutationHeaders),
    request_body = Wanted, responses(
    (status = 200, description = "The claimed task", body = Claimed),
    (status = 204, description = "No task is available"),
))]
pub(super) async fn claim(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Wanted { holder, claim_ms, lease, wait_ms, respect_backoff }): Json<Wanted>,
) -> Result<Response, Problem> {
    let mut queue = server.queue_for_claim(&client, &name, call.key())?;
    let (wait, _permit) = admitted_wait(&server, wait_ms.unwrap_or(0))?;
    if wait_ms.is_some() {
        queue = queue.wait(wait);
    }
    if !wait.is_zero() {
        queue = queue.stop_waiting_on(server.stop.clone());
    }
    if respect_backoff || wait_ms > Some(0) {
        queue = queue.respect_backoff();
    }
    let claimed =
        queue.claim_in_detail(&holder, Duration::from_millis(claim_ms)).await.map_err(task_problem)?;
    Ok(match claimed {
        Some(recipes::Claimed { claim, attempt, waited, is_payload_gone, .. }) => {
            let recipes::Claim { task, payload, number } = claim;
            let is_small = payload.len() <= MAX_UNCOUNTED_BYTES;
            let elapsed_ms = wait_ms.map(|_| millis(waited));
            let lease_id = lease.then(|| ClaimId::new(&name, &task, number, claim_ms).encode());
            let encode = move || {
                let payload = if is_payload_gone { None } else { Some(payload.into()) };
                Json(Claimed { task, payload, number, attempt, lease_id, elapsed_ms }).into_response()
            };
            if is_small {
                return Ok(encode());
            }
            // This call may be running beside the heartbeats, which the encoding would delay.
            server.workers.run(async move { encode() }).await.ok_or_else(Problem::aborted)?
        }
        None => StatusCode::NO_CONTENT.into_response(),
    })
}

/// Marks a claimed task as completed. To write its results too, use `/results` instead.
#[utoipa::path(post, path = "/v1/tasks/{queue}/complete", tag = "tasks", operation_id = "complete_task", params(("queue" = String, Path), MutationHeaders),
    request_body = Claim, responses(
    (status = 204, description = "The task is completed"),
    (status = 409, description = "`stale`: the claim is no longer current. Discard the result", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn complete(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Claim { task, number, results }): Json<Claim>,
) -> Result<StatusCode, Problem> {
    if results[0].get("key").is_some() {
        return Err(Problem::invalid("results: send them to /results instead of /complete"));
    }
    let queue = server.queue_for_call(&client, &name, call.key())?;
    let claim = claim_of(task, number);
    queue.complete(&claim).await.map_err(task_problem)?;
    server.forget_claim(&name, &claim).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Extends a claim.
#[utoipa::path(post, path = "/v1/tasks/{queue}/extend", tag = "tasks", operation_id = "extend_claim", params(("queue" = String, Path), MutationHeaders),
    request_body = Extension, responses(
    (status = 204, description = "The claim was extended"),
    (status = 409, description = "`stale`: the claim is no longer current", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn extend(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Extension { task, number, claim_ms }): Json<Extension>,
) -> Result<StatusCode, Problem> {
    let queue = server.queue_for_call(&client, &name, call.key())?;
    let lease = Duration::from_millis(claim_ms);
    queue.extend(&claim_of(task, number), lease).await.map_err(task_problem)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Releases a claim. The task moves to the end of the queue, or becomes dead if it has no attempts left.
#[utoipa::path(post, path = "/v1/tasks/{queue}/give-back", tag = "tasks", operation_id = "give_task_back", params(("queue" = String, Path), MutationHeaders),
    request_body = GiveBack, responses(
    (status = 204, description = "The claim was released"),
    (status = 409, description = "`stale`: the claim is no longer current", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn give_back(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(GiveBack { task, number, delay_ms, back_off, error, interrupted, use_attempt, permanent }): Json<
        GiveBack,
    >,
) -> Result<StatusCode, Problem> {
    let queue = server.queue_for_call(&client, &name, call.key())?;
    let claim = claim_of(task, number);
    let delay = Duration::from_millis(delay_ms);
    let given = match (error, back_off && delay.is_zero()) {
        _ if interrupted => queue.interrupt(&claim).await,
        (Some(error), _) if permanent && use_attempt != Some(false) => {
            queue.fail_permanently(&claim, &error).await
        }
        _ if permanent => return Err(Problem::invalid("permanent: give an error, and omit use_attempt")),
        (error, _) if use_attempt == Some(false) => queue.postpone(&claim, delay, error.as_deref()).await,
        (Some(error), true) => queue.fail(&claim, &error).await,
        (Some(error), false) => queue.fail_after(&claim, &error, delay).await,
        (None, true) => queue.back_off(&claim).await,
        (None, false) => queue.give_back_after(&claim, delay).await,
    };
    given.map_err(task_problem)?;
    server.forget_claim(&name, &claim).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists the tasks that are waiting or claimed, without claiming them.
///
/// `after` is a task name. A page ends at 4 MiB of payloads, or after examining 10,000 tasks, including
/// completed ones that were not purged.
#[utoipa::path(get, path = "/v1/tasks/{queue}/open", tag = "tasks", operation_id = "list_open_tasks", params(("queue" = String, Path), Paging),
    responses((status = 200, description = "One page", body = OpenTasks)))]
pub(super) async fn open(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    _: Unconditional,
    Query(Paging { after, limit }): Query<Paging>,
) -> Result<Json<OpenTasks>, Problem> {
    let queue = server.queue(&client, Right::Read, &name)?;
    let page = queue.list_open(after.as_deref(), page_size(limit)?).await.map_err(task_problem)?;
    let unix = |time: SystemTime| millis(time.duration_since(UNIX_EPOCH).unwrap_or_default());
    let item = |open: recipes::OpenTask| OpenTask {
        task: open.task,
        payload: open.payload.into(),
        claims: open.claims,
        error: open.error,
        claimed: open.claimed,
        holder: open.holder,
        claimed_until_ms: open.claimed_until.map(unix),
        delayed_until_ms: open.delayed_until.map(unix),
    };
    Ok(Json(OpenTasks { tasks: page.tasks.into_iter().map(item).collect(), next: page.next }))
}

/// Lists the tasks that have exhausted their attempts.
#[utoipa::path(get, path = "/v1/tasks/{queue}/dead", tag = "tasks", operation_id = "list_dead_tasks", params(("queue" = String, Path), Paging),
    responses((status = 200, description = "One page", body = DeadTasks)))]
pub(super) async fn dead(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    _: Unconditional,
    Query(Paging { after, limit }): Query<Paging>,
) -> Result<Json<DeadTasks>, Problem> {
    let queue = server.queue(&client, Right::Read, &name)?;
    let page = queue.dead_tasks(after.as_deref(), page_size(limit)?).await.map_err(task_problem)?;
    let item = |dead: recipes::DeadTask| DeadTask {
        task: dead.task,
        payload: dead.payload.into(),
        attempts: dead.attempts,
        error: dead.error,
    };
    Ok(Json(DeadTasks { tasks: page.tasks.into_iter().map(item).collect(), next: page.next }))
}

/// Requeues a dead task with its original number of attempts.
#[utoipa::path(post, path = "/v1/tasks/{queue}/retry", tag = "tasks", operation_id = "retry_task", params(("queue" = String, Path), MutationHeaders),
    request_body = Retry, responses((status = 200, description = "Whether the task was requeued", body = Retried)))]
pub(super) async fn retry(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Retry { task }): Json<Retry>,
) -> Result<Json<Retried>, Problem> {
    let queue = server.queue_for_call(&client, &name, call.key())?;
    Ok(Json(Retried { retried: queue.retry(&task).await.map_err(task_problem)? }))
}

/// Deletes a task that is waiting, claimed or dead. Its claim becomes stale, and its name can be added again.
#[utoipa::path(post, path = "/v1/tasks/{queue}/cancel", tag = "tasks", operation_id = "cancel_task", params(("queue" = String, Path), MutationHeaders),
    request_body = Cancel, responses((status = 200, description = "Whether the task was deleted", body = Cancelled)))]
pub(super) async fn cancel(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Cancel { task }): Json<Cancel>,
) -> Result<Json<Cancelled>, Problem> {
    let queue = server.queue_for_call(&client, &name, call.key())?;
    Ok(Json(Cancelled { cancelled: queue.cancel(&task).await.map_err(task_problem)? }))
}

/// Deletes up to 100 completed or dead tasks. Their names can then be added again.
#[utoipa::path(post, path = "/v1/tasks/{queue}/purge", tag = "tasks", operation_id = "purge_tasks", params(("queue" = String, Path), MutationHeaders),
    request_body = Purge, responses((status = 200, description = "Repeat with a new idempotency key while `more` is true", body = Purged)))]
pub(super) async fn purge(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Purge { age_ms, dead }): Json<Purge>,
) -> Result<Json<Purged>, Problem> {
    let queue = server.queue_for_call(&client, &name, call.key())?;
    let age = Duration::from_millis(age_ms);
    let result = if dead { queue.purge_dead(age).await } else { queue.purge(age).await };
    let recipes::Purged { purged, more, .. } = result.map_err(task_problem)?;
    Ok(Json(Purged { purged, more }))
}
