//! Tools that claim tasks and end their claims: with `--tools tasks`.

use std::time::Duration;

use redfence::memory::recipes::{Claim, ClaimGuard, TaskError, TaskQueue};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::arguments::rejected;
use super::caller::REPEATED_CALL_WARNING;
use super::claims::{MAX_RENEWED, RenewedClaim};
use super::progress::{capped_wait, with_progress};
use super::recipes::{key_reused, update_refusal};
use super::result::Refusal;
use super::results::{CompleteCall, NewResult};
use super::session::Session;
use super::text::with_text;
use crate::service::claim_reads::{claim_id, parse_claim_id};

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
    /// Seconds to wait for a task, 0 to 30. A worker should pass 30.
    #[schemars(range(max = 30))]
    wait_s: Option<u64>,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

/// A task, by its claim or by its name.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Named {
    /// The `claim_id` from task_claim. It is enough to name the task.
    claim_id: Option<String>,
    /// Without `claim_id`: the name of the queue.
    queue: Option<String>,
    /// Without `claim_id`: the name of the task.
    task: Option<String>,
}

/// A task that you have claimed.
#[derive(Debug, Deserialize, JsonSchema)]
struct Claimed {
    #[serde(flatten)]
    named: Named,
    /// Without `claim_id`: the `number` from task_claim.
    number: Option<u32>,
}

/// The task to complete.
#[derive(Debug, Deserialize, JsonSchema)]
struct Complete {
    #[serde(flatten)]
    done: Done,
    /// Shared values that are written only if the task is completed.
    #[serde(default)]
    results: Vec<NewResult>,
    /// The `lock_id`, if you hold the lock that protects the results. Nothing is written once it is lost.
    #[serde(default)]
    lock_id: Option<String>,
}

enum ClaimEnd<'a> {
    Complete(CompleteCall<'a>),
    GiveBack(&'a GiveBack),
}

/// The claim to end.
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
    /// Seconds until the task can be claimed again. Without it, workers that wait back off for 1 to 60 s.
    #[serde(default)]
    delay_s: u32,
    /// Why you could not finish it, in a sentence. task_list shows this.
    error: Option<String>,
    /// Pass false with `delay_s` after a rate limit: the claim then does not count as an attempt.
    use_attempt: Option<bool>,
}

impl Named {
    /// The queue and the task.
    pub(super) fn task(&self) -> Result<(&str, String), Refusal> {
        self.claim(Some(0)).map(|(queue, claim)| (queue, claim.task))
    }

    /// The queue and the claim. If `queue`, `task` and `number` are all given, `claim_id` is ignored.
    fn claim(&self, number: Option<u32>) -> Result<(&str, Claim), Refusal> {
        let missing = match (&self.queue, &self.task, number, &self.claim_id) {
            (Some(queue), Some(task), Some(number), _) => {
                return Ok((queue, Claim { task: task.clone(), payload: Vec::new(), number }));
            }
            (.., Some(id)) => return parse_claim_id(id).ok_or_else(Refusal::malformed_claim_id),
            (None, ..) => "queue",
            (_, None, ..) => "task",
            _ => "number",
        };
        Err(rejected(missing, "is required without claim_id, so pass the claim_id from task_claim"))
    }
}

#[tool_router(router = task_tools, vis = "pub(super)")]
impl Session {
    /// Claim an available task from a queue. Pass its `claim_id` and your results to task_complete, or
    /// call task_give_back.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_claim(
        &self,
        Parameters(take): Parameters<Take>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let claimed = with_progress(&context, &take.queue, self.claim(&take, &context)).await;
        self.respond(match claimed {
            Ok(Some(claim)) => Ok(claim),
            Ok(None) => Ok(self.no_task(&take.queue).await),
            Err(refusal) => Err(refusal),
        })
    }

    /// Keep a claimed task for longer. Call this before `renewed_for_s` has passed, if you are still working.
    /// It also resumes a claim that has expired, unless another worker has the task.
    #[tool(annotations(read_only_hint = false, destructive_hint = false, idempotent_hint = true))]
    async fn task_extend(&self, Parameters(claimed): Parameters<Claimed>) -> CallToolResult {
        let left = self.extend_claim(&claimed).await;
        self.respond(left.map(|left| json!({ "renewed_for_s": left.as_secs() })))
    }

    /// Write the results of a claimed task and complete it, in one step. Prefer this to memory_update, after which
    /// the task can still run again. If the call is rejected as stale, discard your results. To replace an
    /// existing value, first call memory_read with your `claim_id`. To add to one, use memory_edit.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_complete(
        &self,
        Parameters(Complete { done, results, lock_id }): Parameters<Complete>,
    ) -> CallToolResult {
        let is_keyed = done.idempotency_key.is_some();
        let call = CompleteCall { results: &results, lock_id: lock_id.as_deref(), is_keyed };
        let completed = self.end_claim(&done, ClaimEnd::Complete(call)).await;
        self.respond(completed.map(|()| json!({ "completed": true })))
    }

    /// Give back a claimed task that you will not finish, so that it can be claimed again.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn task_give_back(&self, Parameters(back): Parameters<GiveBack>) -> CallToolResult {
        let given = self.end_claim(&back.done, ClaimEnd::GiveBack(&back)).await;
        self.respond(given.map(|()| json!({ "given_back": true })))
    }
}

impl Session {
    pub(super) fn queue_for_call(
        &self,
        queue: &str,
        idempotency_key: Option<&str>,
    ) -> Result<TaskQueue, Refusal> {
        let key = self.scoped_key(idempotency_key)?;
        Ok(self.service.queue_for_call(&self.client, queue, key.as_deref())?)
    }

    async fn claim(
        &self,
        take: &Take,
        context: &RequestContext<RoleServer>,
    ) -> Result<Option<Value>, Refusal> {
        let key = self.scoped_key(take.idempotency_key.as_deref())?;
        let mut queue = self.service.queue_for_claim(&self.client, &take.queue, key.as_deref())?;
        if let Some(wait_s) = take.wait_s {
            queue = queue.wait(capped_wait(wait_s)).stop_waiting_on(context.ct.clone());
        }
        let holder = if self.caller.agent.is_empty() { "model" } else { &self.caller.agent };
        let ttl = take.claim_s.map_or(self.terms.ttl, Duration::from_secs);
        let claim_json = |claim: &Claim, attempt: Option<u32>| {
            let id = claim_id(&take.queue, claim);
            let claimed =
                json!({ "task": claim.task, "number": claim.number, "attempt": attempt, "claim_id": id });
            with_text(claimed, "payload", Some(&claim.payload))
        };
        if !take.renew.unwrap_or(take.claim_s.is_none()) {
            let claimed = queue.claim_in_detail(holder, ttl).await.map_err(task_refusal)?;
            let Some(claimed) = claimed else { return Ok(None) };
            let claimed = claimed.with_payload().map_err(task_refusal)?;
            return Ok(Some(claim_json(&claimed.claim, claimed.attempt)));
        }
        let guard = match self.queue_for_renewal(queue)?.acquire(holder, ttl).await {
            // This process was paused, and another worker took the task before the model received it.
            Err(TaskError::Stale { .. }) if key.is_none() => None,
            other => other.map_err(task_refusal)?,
        };
        let Some(guard) = guard else { return Ok(None) };
        let mut claimed = claim_json(guard.claim(), guard.attempt());
        claimed["renewed_for_s"] = self.terms.max_hold.as_secs().into();
        // If the call was cancelled, drop the guard to give the task back. Keep the claim if the call has an
        // idempotency key, because a repetition must find it.
        if key.is_none() && context.ct.is_cancelled() {
            return Err(Refusal::cancelled());
        }
        if !self.renew(&take.queue, guard) {
            claimed["hint"] = REPEATED_CALL_WARNING.into();
        }
        Ok(Some(claimed))
    }

    /// Says why a claim has found no task.
    async fn no_task(&self, queue: &str) -> Value {
        let is_empty = match self.queue_for_call(queue, None) {
            Ok(queue) => queue.open_tasks().await.is_ok_and(|open| open == 0),
            Err(_) => false,
        };
        let advice =
            if is_empty { " The queue has no open task; if you expected one, check its name." } else { "" };
        json!({ "task": null, "hint": format!("No task is free now.{advice}") })
    }

    async fn extend_claim(&self, claimed: &Claimed) -> Result<Duration, Refusal> {
        let (name, claim) = claimed.named.claim(claimed.number)?;
        let queue = self.queue_for_call(name, None)?;
        if let Some(left) = self.claims().extend(&claim_id(name, &claim)) {
            return Ok(left);
        }
        let guard = self.queue_for_renewal(queue)?.hold(claim, self.terms.ttl).await.map_err(task_refusal)?;
        self.renew(name, guard);
        Ok(self.terms.max_hold)
    }

    /// The renewal continues if the store fails, or rejects a result.
    async fn end_claim(&self, done: &Done, ending: ClaimEnd<'_>) -> Result<(), Refusal> {
        let (name, claim) = done.claimed.named.claim(done.claimed.number)?;
        let queue = self.queue_for_call(name, done.idempotency_key.as_deref())?;
        let id = claim_id(name, &claim);
        // Remove the claim from the session first. Its renewal may notice that this call has ended it, which
        // must not be reported as a loss.
        let renewed = self.claims().remove(&id);
        let ended = match ending {
            ClaimEnd::Complete(call) => Box::pin(self.complete(name, &queue, &claim, call)).await,
            ClaimEnd::GiveBack(back) => {
                let delay = Duration::from_secs(back.delay_s.into());
                match (back.error.as_deref(), back.delay_s) {
                    (error, _) if back.use_attempt == Some(false) => {
                        queue.postpone(&claim, delay, error).await
                    }
                    (None, 0) => queue.back_off(&claim).await,
                    (None, _) => queue.give_back_after(&claim, delay).await,
                    (Some(error), 0) => queue.fail(&claim, error).await,
                    (Some(error), _) => queue.fail_after(&claim, error, delay).await,
                }
                .map(Ok)
            }
        };
        if matches!(ended, Ok(Ok(())) | Err(TaskError::Stale { .. })) {
            renewed.into_iter().for_each(RenewedClaim::stop);
            self.service.forget_claim(name, &claim).await;
        } else if let Some(renewed) = renewed {
            self.claims().insert(id, renewed);
        }
        ended.map_err(task_refusal)?
    }

    /// The queue, if this session may have another claim renewed.
    fn queue_for_renewal(&self, queue: TaskQueue) -> Result<TaskQueue, Refusal> {
        if self.claims().is_full() {
            let hint =
                format!("This connection holds {MAX_RENEWED} tasks. Complete or give back some first.");
            return Err(Refusal::new("busy", hint).retry_after(30));
        }
        Ok(queue.max_hold(self.total_hold))
    }

    /// Returns false if this session was already renewing the claim.
    fn renew(&self, queue: &str, guard: ClaimGuard) -> bool {
        let id = claim_id(queue, guard.claim());
        let agent = self.caller.agent.clone();
        let renewed = RenewedClaim::new(guard, self.new_hold(), agent, self.service.stop.clone());
        self.claims().insert(id, renewed)
    }
}

pub(super) fn task_refusal(error: TaskError) -> Refusal {
    match error {
        TaskError::Stale { .. } => Refusal::stale(),
        TaskError::Lost { .. } => {
            let hint = "The claim expired before the store confirmed it. Try again later.";
            Refusal::new("unavailable", hint).retry_after(5)
        }
        TaskError::Memory(error) => update_refusal(*error),
        TaskError::KeyReused => key_reused(),
        TaskError::ReplacesBudget { .. } => {
            Refusal::new("rejected", format!("{error}. You still have the task."))
        }
        error => Refusal::new("rejected", format!("{error}. This key is not a task queue.")),
    }
}
