//! Tools for tasks that are each done once: with `--tools tasks`.

use std::time::Duration;

use redfence::memory::recipes::{Claim, TaskError};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::json;

use super::answer::Refusal;
use super::recipes::{failed, key_reused};
use super::session::Session;

/// The queue to claim a task from.
#[derive(Debug, Deserialize, JsonSchema)]
struct Take {
    /// The name of the queue.
    queue: String,
    /// Seconds until the claim expires and other workers can claim the task. Allow more time than you need.
    claim_s: u64,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

/// The task to complete.
#[derive(Debug, Deserialize, JsonSchema)]
struct Done {
    /// The name of the queue.
    queue: String,
    /// The `task` from task_claim.
    task: String,
    /// The `number` from task_claim.
    number: u32,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

#[tool_router(router = task_tools, vis = "pub(super)")]
impl Session {
    /// Claim an available task from a queue.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_claim(
        &self,
        Parameters(Take { queue, claim_s, idempotency_key }): Parameters<Take>,
    ) -> CallToolResult {
        let claimed = async {
            let key = self.scoped_key(idempotency_key.as_deref())?;
            let queue = self.service.claim_call(&self.client, &queue, key.as_deref())?;
            queue.claim("model", Duration::from_secs(claim_s)).await.map_err(refused)
        };
        self.answer(claimed.await.map(|claim| match claim {
            None => json!({ "task": null, "hint": "No task is free now." }),
            Some(Claim { task, payload, number }) => {
                json!({ "task": task, "payload": String::from_utf8_lossy(&payload), "number": number })
            }
        }))
    }

    /// Mark a claimed task as completed. If the call is rejected as stale, discard your result.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_complete(
        &self,
        Parameters(Done { queue, task, number, idempotency_key }): Parameters<Done>,
    ) -> CallToolResult {
        let claim = Claim { task, payload: Vec::new(), number };
        let completed = async {
            let key = self.scoped_key(idempotency_key.as_deref())?;
            let queue = self.service.queue_call(&self.client, &queue, key.as_deref())?;
            queue.complete(&claim).await.map_err(refused)
        };
        self.answer(completed.await.map(|()| json!({ "completed": true })))
    }
}

fn refused(error: TaskError) -> Refusal {
    match error {
        TaskError::Stale { .. } => {
            let hint = "Your claim on this task expired, and another worker claimed it. Do not use your \
                        result; claim another task.";
            Refusal::new("stale", hint)
        }
        TaskError::Memory(error) => failed(*error),
        TaskError::KeyReused => key_reused(),
        error => Refusal::new("rejected", format!("{error}. This key is not a task queue.")),
    }
}
