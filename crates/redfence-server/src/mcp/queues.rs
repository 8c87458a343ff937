//! Tools that add, list, retry and cancel tasks: with `--tools tasks`.

use std::num::NonZeroU32;
use std::time::Duration;

use redfence::memory::recipes::{DeadTask, OpenTask, TaskQueue};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::arguments::rejected;
use super::excerpts::{Part, fit_page};
use super::progress::wait_for;
use super::result::Refusal;
use super::session::Session;
use super::tasks::{Named, task_refusal};
use super::text::with_text;
use crate::service::client::Right;

/// The maximum number of tasks on one page. It is small because they all enter the model's context.
const PAGE_SIZE: usize = 20;

/// The task to add.
#[derive(Debug, Deserialize, JsonSchema)]
struct Add {
    /// The name of the queue.
    queue: String,
    /// A name for the task that is unique in its queue.
    task: String,
    /// What the worker needs to know, as text.
    #[serde(default)]
    payload: String,
    /// Seconds until the task can be claimed.
    #[serde(default)]
    delay_s: u32,
    /// How often the task may be claimed, at least once. Omit it for no limit.
    max_attempts: Option<NonZeroU32>,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

/// The queue to list.
#[derive(Debug, Deserialize, JsonSchema)]
struct List {
    /// The name of the queue.
    queue: String,
    /// The `next` of the previous page. Continue until it is null, even after an empty page.
    after: Option<String>,
    /// List the tasks that have used up their attempts instead.
    #[serde(default)]
    dead: bool,
    /// The most bytes of all payloads together. Default: 32768.
    max_bytes: Option<u32>,
}

/// The payload to read.
#[derive(Debug, Deserialize, JsonSchema)]
struct ReadPayload {
    #[serde(flatten)]
    named: Named,
    /// Seconds to wait, at most 30, until the task is completed or dead.
    #[serde(default)]
    wait_s: u64,
    #[serde(flatten)]
    part: Part,
}

/// The task to cancel. It takes no `claim_id`, because a stale one would name the task of another worker.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(description = "The task to cancel.")]
struct Cancel {
    /// The name of the queue.
    queue: String,
    /// The name of the task.
    task: String,
}

#[tool_router(router = queue_tools, vis = "pub(super)")]
impl Session {
    /// Add a task to a queue. `added` is false if the queue has or had a task of this name.
    #[tool(annotations(read_only_hint = false, destructive_hint = false, idempotent_hint = true))]
    async fn task_add(&self, Parameters(add): Parameters<Add>) -> CallToolResult {
        let added = async {
            let mut queue = self.queue_for_call(&add.queue, add.idempotency_key.as_deref())?;
            // Only this tool rejects an empty name. The library and the HTTP route accept it.
            if add.task.is_empty() {
                return Err(rejected("task", "must not be empty"));
            }
            if let Some(attempts) = add.max_attempts {
                queue = queue.max_attempts(attempts.get());
            }
            let delay = Duration::from_secs(add.delay_s.into());
            queue.add_after(&add.task, add.payload.as_bytes(), delay).await.map_err(task_refusal)
        };
        self.respond(added.await.map(|added| json!({ "added": added })))
    }

    /// List the tasks of a queue that are waiting, delayed or claimed, or its dead tasks.
    #[tool(annotations(read_only_hint = true))]
    async fn task_list(&self, Parameters(list): Parameters<List>) -> CallToolResult {
        let listed = self.list_tasks(&list).await;
        self.respond(listed)
    }

    /// Read a task's state, attempts and last error, and its payload unless it is completed. This does not claim it.
    #[tool(annotations(read_only_hint = true))]
    async fn task_read(
        &self,
        Parameters(read): Parameters<ReadPayload>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let task = self.read_task(&read, &context).await;
        self.respond(task.map(|task| read.part.of(task, "payload")))
    }

    /// Give a dead task its attempts again. `retried` is false if the task is not dead.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_retry(&self, Parameters(named): Parameters<Named>) -> CallToolResult {
        let retried = async {
            let (queue, task) = named.task()?;
            self.queue_for_call(queue, None)?.retry(&task).await.map_err(task_refusal)
        };
        self.respond(retried.await.map(|retried| json!({ "retried": retried })))
    }

    /// Delete a task that is no longer wanted, even if it is claimed. `cancelled` is false if it is unknown or
    /// completed.
    #[tool(annotations(read_only_hint = false, destructive_hint = true))]
    async fn task_cancel(&self, Parameters(cancel): Parameters<Cancel>) -> CallToolResult {
        let cancelled = async {
            self.queue_for_call(&cancel.queue, None)?.cancel(&cancel.task).await.map_err(task_refusal)
        };
        self.respond(cancelled.await.map(|cancelled| json!({ "cancelled": cancelled })))
    }
}

impl Session {
    async fn read_task(
        &self,
        read: &ReadPayload,
        context: &RequestContext<RoleServer>,
    ) -> Result<Value, Refusal> {
        let (name, task) = read.named.task()?;
        let queue = self.service.queue(&self.client, Right::Read, name)?;
        if read.wait_s > 0 {
            wait_for(context, &task, read.wait_s, queue.ended(&task))
                .await
                .transpose()
                .map_err(task_refusal)?;
        }
        let payload = queue.payload(&task).await.map_err(task_refusal)?;
        let mut read = with_text(json!({ "task": task, "state": "unknown" }), "payload", payload.as_deref());
        let Some(status) = queue.status(&task).await.map_err(task_refusal)? else { return Ok(read) };
        read["state"] = status.state.to_string().into();
        read["attempts"] = status.attempts.into();
        Ok(with_error(read, status.error.as_deref()))
    }

    async fn list_tasks(&self, list: &List) -> Result<Value, Refusal> {
        let queue = self.service.queue(&self.client, Right::Read, &list.queue)?;
        let after = list.after.as_deref();
        let (mut tasks, mut next) = page_of_tasks(&queue, list.dead, after, PAGE_SIZE).await?;
        let listed = tasks.len();
        let mut is_truncated = fit_page(&mut tasks, "payload", list.max_bytes);
        let mut hints = Vec::new();
        if tasks.len() < listed {
            hints.push("More tasks did not fit into max_bytes. Raise it, or pass next as after.");
            // Only the queue knows the cursor of the shorter page.
            (tasks, next) = page_of_tasks(&queue, list.dead, after, tasks.len()).await?;
            is_truncated = tasks.len() == 1 && fit_page(&mut tasks, "payload", list.max_bytes);
        }
        let mut listed = json!({ "tasks": tasks, "next": next });
        if is_truncated {
            hints.push("Truncated payloads are excerpts; task_read returns a whole one.");
        }
        if !hints.is_empty() {
            listed["hint"] = hints.join(" ").into();
        }
        if let dead @ 1.. = queue.counts().await.map_err(task_refusal)?.dead {
            listed["dead"] = dead.into();
        }
        Ok(listed)
    }
}

async fn page_of_tasks(
    queue: &TaskQueue,
    dead: bool,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<Value>, Option<String>), Refusal> {
    Ok(if dead {
        let page = queue.dead_tasks(after, limit).await.map_err(task_refusal)?;
        (page.tasks.iter().map(dead_task_json).collect(), page.next)
    } else {
        let page = queue.list_open(after, limit).await.map_err(task_refusal)?;
        (page.tasks.iter().map(open_task_json).collect(), page.next)
    })
}

fn open_task_json(task: &OpenTask) -> Value {
    let state = task.state().to_string();
    let holder = if task.claimed { task.holder.as_ref() } else { None };
    let listed = json!({ "task": task.task, "state": state, "holder": holder });
    with_error(with_text(listed, "payload", Some(&task.payload)), task.error.as_deref())
}

fn dead_task_json(task: &DeadTask) -> Value {
    let listed = json!({ "task": task.task, "state": "dead", "attempts": task.attempts });
    with_error(with_text(listed, "payload", Some(&task.payload)), task.error.as_deref())
}

fn with_error(mut task: Value, error: Option<&str>) -> Value {
    if let Some(error) = error {
        task["error"] = error.into();
    }
    task
}
