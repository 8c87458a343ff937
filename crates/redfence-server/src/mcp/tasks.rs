//! Tools for tasks that are each done once: with `--tools tasks`.

use std::num::NonZeroU32;
use std::time::Duration;

use redfence::memory::recipes::{Claim, ClaimGuard, TaskError, TaskQueue};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::{CallToolResult, RequestId};
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::Refusal;
use super::arguments::rejected;
use super::caller::REPEATED;
use super::claims::{MAX_RENEWED, Renewed, claim_id};
use super::recipes::{failed, key_reused};
use super::session::Session;
use crate::service::client::Right;

/// Most tasks on one page of a listing: a model reads them all.
const PAGE: usize = 20;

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

/// The queue to claim a task from.
#[derive(Debug, Deserialize, JsonSchema)]
struct Take {
    /// The name of the queue.
    queue: String,
    /// Omit this, and the server renews your claim while you work. Otherwise, the seconds until the claim
    /// expires and other workers can claim the task.
    claim_s: Option<u64>,
    /// Whether the server renews the claim. By default it does unless `claim_s` is given.
    renew: Option<bool>,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

/// A task that you have claimed.
#[derive(Debug, Deserialize, JsonSchema)]
struct Claimed {
    /// The name of the queue.
    queue: String,
    /// The `task` from task_claim.
    task: String,
    /// The `number` from task_claim.
    number: u32,
}

/// The task to complete.
#[derive(Debug, Deserialize, JsonSchema)]
struct Done {
    #[serde(flatten)]
    claimed: Claimed,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

/// The task to give back.
#[derive(Debug, Deserialize, JsonSchema)]
struct GiveBack {
    #[serde(flatten)]
    done: Done,
    /// Seconds until the task can be claimed again.
    #[serde(default)]
    delay_s: u32,
}

/// The queue to list.
#[derive(Debug, Deserialize, JsonSchema)]
struct List {
    /// The name of the queue.
    queue: String,
    /// The `next` of the previous page. Continue until it is null, even after an empty page.
    after: Option<String>,
}

impl Claimed {
    fn claim(&self) -> Claim {
        Claim { task: self.task.clone(), payload: Vec::new(), number: self.number }
    }
}

#[tool_router(router = task_tools, vis = "pub(super)")]
impl Session {
    /// Add a task to a queue. `added` is false if the queue has or had a task of this name.
    #[tool(annotations(read_only_hint = false, destructive_hint = false, idempotent_hint = true))]
    async fn task_add(&self, Parameters(add): Parameters<Add>) -> CallToolResult {
        let added = async {
            let mut queue = self.queue_call(&add.queue, add.idempotency_key.as_deref())?;
            // The library and the HTTP route accept an empty name, as their releases did.
            if add.task.is_empty() {
                return Err(rejected("task", "must not be empty"));
            }
            if let Some(attempts) = add.max_attempts {
                queue = queue.max_attempts(attempts.get());
            }
            let delay = Duration::from_secs(add.delay_s.into());
            queue.add_after(&add.task, add.payload.as_bytes(), delay).await.map_err(refused)
        };
        self.answer(added.await.map(|added| json!({ "added": added })))
    }

    /// Claim an available task from a queue. Pass its `claim_id` to memory_update, and end with task_complete
    /// or task_give_back.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_claim(
        &self,
        Parameters(take): Parameters<Take>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let claimed = self.claim(&take, &context.id).await;
        if context.ct.is_cancelled() {
            self.cancel(&context.id);
        }
        self.answer(
            claimed.map(|claim| {
                claim.unwrap_or_else(|| json!({ "task": null, "hint": "No task is free now." }))
            }),
        )
    }

    /// Keep a claimed task for longer. Call this before `renewed_for_s` has passed, if you are still working.
    /// It also resumes a claim that has expired, unless another worker has the task.
    #[tool(annotations(read_only_hint = false, destructive_hint = false, idempotent_hint = true))]
    async fn task_extend(&self, Parameters(claimed): Parameters<Claimed>) -> CallToolResult {
        let left = self.extend_claim(&claimed).await;
        self.answer(left.map(|left| json!({ "renewed_for_s": left.as_secs() })))
    }

    /// Mark a claimed task as completed. If the call is rejected as stale, discard your result.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_complete(&self, Parameters(done): Parameters<Done>) -> CallToolResult {
        let completed = self.end_claim(&done, None).await;
        self.answer(completed.map(|()| json!({ "completed": true })))
    }

    /// Give back a claimed task that you will not finish, so that it can be claimed again.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_give_back(&self, Parameters(back): Parameters<GiveBack>) -> CallToolResult {
        let given = self.end_claim(&back.done, Some(Duration::from_secs(back.delay_s.into()))).await;
        self.answer(given.map(|()| json!({ "given_back": true })))
    }

    /// List the tasks of a queue that are waiting, delayed or claimed.
    #[tool(annotations(read_only_hint = true))]
    async fn task_list(&self, Parameters(List { queue, after }): Parameters<List>) -> CallToolResult {
        let listed = async {
            let queue = self.service.queue(&self.client, Right::Read, &queue)?;
            queue.list_open(after.as_deref(), PAGE).await.map_err(refused)
        };
        self.answer(listed.await.map(|page| {
            let tasks = page.tasks.iter().map(|open| {
                let state = match (open.claimed, open.delayed_until) {
                    (true, _) => "claimed",
                    (false, Some(_)) => "delayed",
                    (false, None) => "waiting",
                };
                let (payload, holder) =
                    (String::from_utf8_lossy(&open.payload), open.holder.as_ref().filter(|_| open.claimed));
                json!({ "task": open.task, "payload": payload, "state": state, "holder": holder })
            });
            json!({ "tasks": tasks.collect::<Vec<_>>(), "next": page.next })
        }))
    }
}

impl Session {
    fn queue_call(&self, queue: &str, idempotency_key: Option<&str>) -> Result<TaskQueue, Refusal> {
        let key = self.scoped_key(idempotency_key)?;
        Ok(self.service.queue_call(&self.client, queue, key.as_deref())?)
    }

    async fn claim(&self, take: &Take, request: &RequestId) -> Result<Option<Value>, Refusal> {
        let key = self.scoped_key(take.idempotency_key.as_deref())?;
        let queue = self.service.claim_call(&self.client, &take.queue, key.as_deref())?;
        let holder = if self.caller.agent.is_empty() { "model" } else { &self.caller.agent };
        let ttl = take.claim_s.map_or(self.terms.ttl, Duration::from_secs);
        let described = |claim: &Claim| {
            let (payload, id) = (String::from_utf8_lossy(&claim.payload), claim_id(&take.queue, claim));
            json!({ "task": claim.task, "payload": payload, "number": claim.number, "claim_id": id })
        };
        if !take.renew.unwrap_or(take.claim_s.is_none()) {
            return Ok(queue.claim(holder, ttl).await.map_err(refused)?.as_ref().map(described));
        }
        let Some(guard) = self.renewing(queue)?.acquire(holder, ttl).await.map_err(refused)? else {
            return Ok(None);
        };
        let mut claimed = described(guard.claim());
        claimed["renewed_for_s"] = self.terms.max_hold.as_secs().into();
        // A cancelled call with a key may be repeated, and must then find its claim.
        if !self.renew(&take.queue, guard, key.is_none().then(|| request.clone())) {
            claimed["hint"] = REPEATED.into();
        }
        Ok(Some(claimed))
    }

    async fn extend_claim(&self, claimed: &Claimed) -> Result<Duration, Refusal> {
        let (queue, claim) = (self.queue_call(&claimed.queue, None)?, claimed.claim());
        if let Some(left) = self.claims().extend(&claim_id(&claimed.queue, &claim)) {
            return Ok(left);
        }
        let guard = self.renewing(queue)?.hold(claim, self.terms.ttl).await.map_err(refused)?;
        self.renew(&claimed.queue, guard, None);
        Ok(self.terms.max_hold)
    }

    /// Completes a task, or gives it back with a delay. The renewal continues if the store fails.
    async fn end_claim(&self, done: &Done, give_back: Option<Duration>) -> Result<(), Refusal> {
        let queue = self.queue_call(&done.claimed.queue, done.idempotency_key.as_deref())?;
        let claim = done.claimed.claim();
        let id = claim_id(&done.claimed.queue, &claim);
        // Meanwhile the renewal may see the end of the claim, which must not be reported as a loss.
        let renewed = self.claims().remove(&id);
        let ended = match give_back {
            None => queue.complete(&claim).await,
            Some(delay) => queue.give_back_after(&claim, delay).await,
        };
        match (renewed, &ended) {
            (None, _) => {}
            (Some(renewed), Ok(()) | Err(TaskError::Stale { .. })) => renewed.stop(),
            (Some(renewed), Err(_)) => {
                self.claims().insert(id, renewed);
            }
        }
        ended.map_err(refused)
    }

    /// The queue, if this session may have another claim renewed.
    fn renewing(&self, queue: TaskQueue) -> Result<TaskQueue, Refusal> {
        if self.claims().is_full() {
            let hint =
                format!("This connection holds {MAX_RENEWED} tasks. Complete or give back some first.");
            return Err(Refusal::new("busy", hint).retry_after(30));
        }
        Ok(queue.max_hold(self.total_hold))
    }

    /// Returns false if this session was already renewing the claim.
    fn renew(&self, queue: &str, guard: ClaimGuard, request: Option<RequestId>) -> bool {
        let (id, agent) = (claim_id(queue, guard.claim()), self.caller.agent.clone());
        let renewed = Renewed::new(guard, self.new_hold(), agent, request, self.service.stop.clone());
        self.claims().insert(id, renewed)
    }
}

fn refused(error: TaskError) -> Refusal {
    match error {
        TaskError::Stale { .. } => Refusal::stale(),
        TaskError::Lost { .. } => {
            let hint = "The claim expired before the store confirmed it. Try again later.";
            Refusal::new("unavailable", hint).retry_after(5)
        }
        TaskError::Memory(error) => failed(*error),
        TaskError::KeyReused => key_reused(),
        error => Refusal::new("rejected", format!("{error}. This key is not a task queue.")),
    }
}
