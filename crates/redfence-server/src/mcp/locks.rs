//! Tools for locks.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::AcquireError;
use redfence::lock::{Label, LockState};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::Refusal;
use super::held::Handle;
use super::paths::lock_prefix;
use super::progress::{MAX_WAIT_S, limited, progress};
use super::session::{Session, not_held};
use crate::service::client::Right;
use crate::service::leases::{Renewal, Terms};
use crate::service::locks::{NotAcquired, Resource, agent_and_holder};

/// Most locks on one page of a listing.
const PAGE: usize = 100;

/// The lock to acquire.
#[derive(Debug, Deserialize, JsonSchema)]
struct Acquire {
    /// The lock name, such as "reports/2026". All agents must use the same name for the same resource.
    resource: String,
    /// What you will do, in a few words. Others see it while they wait.
    purpose: String,
    /// Seconds to wait if the lock is held, 0 to 30.
    #[serde(default)]
    #[schemars(range(max = 30))]
    wait_s: u64,
}

/// A lock that you hold.
#[derive(Debug, Deserialize, JsonSchema)]
struct Own {
    /// The `lock_id` from lock_acquire.
    lock_id: String,
}

/// The lock to inspect.
#[derive(Debug, Deserialize, JsonSchema)]
struct Status {
    /// The lock name.
    resource: String,
    /// Your `lock_id`, to check that you still hold the lock.
    lock_id: Option<String>,
}

/// The locks to list.
#[derive(Debug, Deserialize, JsonSchema)]
struct List {
    /// Only lock names that begin with this.
    #[serde(default)]
    prefix: String,
    /// The `next` of the previous page.
    after: Option<String>,
}

#[tool_router(router = lock_tools, vis = "pub(super)")]
impl Session {
    /// Acquire an exclusive lock before long-running or irreversible work. A quick change to a shared value
    /// needs no lock: use memory_update. Release the lock when you are done.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn lock_acquire(
        &self,
        Parameters(wanted): Parameters<Acquire>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let acquired = tokio::select! {
            biased;
            () = progress(&context, &wanted.resource) => Err(Refusal::cancelled()),
            acquired = self.acquire(&wanted) => acquired,
        };
        self.answer(acquired)
    }

    /// Release a lock as soon as the work under it is done.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn lock_release(&self, Parameters(Own { lock_id }): Parameters<Own>) -> CallToolResult {
        let released = self.release(&lock_id).await;
        self.answer(released.map(|outcome| json!({ "outcome": outcome })))
    }

    /// Keep a lock for longer. Call this before `released_by_itself_after_s` has passed, if you are still
    /// working.
    #[tool(annotations(read_only_hint = false, destructive_hint = false, idempotent_hint = true))]
    async fn lock_extend(&self, Parameters(Own { lock_id }): Parameters<Own>) -> CallToolResult {
        self.verify(Some(&lock_id)).await;
        let left = self.held().get(&lock_id).and_then(|handle| handle.hold.extend()).ok_or_else(not_held);
        self.answer(left.map(|left| json!({ "released_by_itself_after_s": left.as_secs() })))
    }

    /// Check whether a lock is held, without waiting for it.
    #[tool(annotations(read_only_hint = true))]
    async fn lock_status(&self, Parameters(wanted): Parameters<Status>) -> CallToolResult {
        let status = self.status(&wanted).await;
        self.answer(status)
    }

    /// List the locks that any agent or program holds, with their agents and purposes.
    #[tool(annotations(read_only_hint = true))]
    async fn lock_list(&self, Parameters(wanted): Parameters<List>) -> CallToolResult {
        let listed = self.list(&wanted).await;
        self.answer(listed)
    }
}

impl Session {
    async fn acquire(&self, wanted: &Acquire) -> Result<Value, Refusal> {
        let Acquire { resource, purpose, wait_s } = wanted;
        let lock = self.service.resource(&self.client, resource)?;
        self.verify_resource(resource).await;
        let request = self.held().request(&self.caller, resource);
        let identical = || self.held().identical(&self.caller, resource, purpose);
        let earlier = identical();
        // The lock enforces the total. A period of zero is passed on, to be rejected.
        let max_hold = if self.terms.max_hold.is_zero() { Duration::ZERO } else { self.total_hold };
        let holder = match self.caller.agent.as_str() {
            "" => purpose.clone(),
            agent => Label::of_agent(agent, purpose),
        };
        let terms = Terms { renewal: Renewal::Automatic, holder, ttl: self.terms.ttl, max_hold };
        let held = match lock.acquire(terms, limited(*wait_s)).await {
            Ok(held) => held,
            // A repetition by the holder looks exactly like a request of its twin.
            Err(_) if earlier.is_some() && earlier == identical() => {
                let hint = "An earlier call on this connection holds this lock for the same purpose. If that call \
                            was yours, use the lock_id that it returned. If you have no lock_id, another agent \
                            holds the lock: leave the resource alone, and try again with a longer wait_s.";
                let refusal = Refusal::new("already_held", hint).retry_after(5);
                return Err(refusal.with(json!({ "holder": purpose })));
            }
            Err(error) => return Err(Self::not_acquired(&lock, error).await),
        };
        let handle = Handle::new(Arc::clone(&self.service.leases), held, self.new_hold(), request);
        let id = self.held().insert(handle);
        Ok(json!({ "lock_id": id, "released_by_itself_after_s": self.terms.max_hold.as_secs() }))
    }

    async fn status(&self, Status { resource, lock_id }: &Status) -> Result<Value, Refusal> {
        let lock = self.service.resource(&self.client, resource)?;
        let seen = lock.inspect().await;
        let (seen, _) = seen.map_err(|error| Refusal::new("rejected", error.to_string()))?;
        self.verify_resource(resource).await;
        let readers = self.service.readers(resource, &seen).await;
        let holder = self.service.leases.label(resource, &seen);
        let mut status = held_by(holder, json!({ "resource": resource, "state": seen.state.to_string() }));
        if !readers.is_empty() {
            status["readers"] = readers.into();
        }
        let held = self.held();
        status["yours"] = match (lock_id, held.is_own(&self.caller, resource)) {
            (Some(id), _) => held.get(id).is_some_and(|handle| handle.held.lease.resource() == resource),
            (None, None) => false,
            (None, Some(own)) => {
                status["hint"] = "An agent on this connection holds this lock. It is yours only if your own \
                                  lock_acquire returned a lock_id; pass that to check."
                    .into();
                own
            }
        }
        .into();
        Ok(status)
    }

    async fn verify_resource(&self, resource: &str) {
        let id = self.held().id_of(resource);
        self.verify(id.as_deref()).await;
    }

    async fn list(&self, List { prefix, after }: &List) -> Result<Value, Refusal> {
        let prefix =
            &self.project.as_ref().map_or_else(|| prefix.clone(), |project| lock_prefix(project, prefix));
        self.client.may(Right::Lock, prefix)?;
        let listing = self.service.locks.list().await;
        if listing.failed.len() > self.service.locks.quorum().spare() {
            let hint = "The lock service does not answer. Try again later.";
            return Err(Refusal::new("unavailable", hint).retry_after(5));
        }
        let mut wanted = listing.locks.iter().filter(|&(name, lock)| {
            name.starts_with(prefix) && Some(name) > after.as_ref() && lock.state != LockState::Free
        });
        let page = wanted.by_ref().take(PAGE).map(|(name, lock)| {
            let (state, holder) = (lock.state.to_string(), self.service.leases.label(name, lock));
            held_by(holder, json!({ "resource": name, "state": state }))
        });
        let page: Vec<_> = page.collect();
        let next = wanted.next().and(page.last()).map(|last| &last["resource"]);
        Ok(json!({ "locks": page, "next": next }))
    }

    async fn not_acquired(lock: &Resource<'_>, error: NotAcquired) -> Refusal {
        match error {
            NotAcquired::Full => {
                Refusal::new("busy", "This server has reached its limit of held locks. Try again later.")
                    .retry_after(30)
            }
            NotAcquired::LongNote => {
                Refusal::new("rejected", "The purpose is too long. Say it in a few words.")
            }
            NotAcquired::Stopping => {
                Refusal::new("unavailable", "The server is shutting down. Try again later.").retry_after(5)
            }
            NotAcquired::Lock(AcquireError::Contended { .. }) => {
                let seen = lock.inspect().await.ok().map(|(seen, _)| seen);
                let left = seen.as_ref().and_then(|seen| seen.remaining).unwrap_or_default().as_secs() + 1;
                let holder = seen.and_then(|seen| lock.service.leases.label(lock.name, &seen));
                let hint = "Somebody else works on this. Do something else first and try again, with a longer wait_s. Do \
                            not change it without the lock.";
                Refusal::new("busy", hint).retry_after(left.min(MAX_WAIT_S)).with(held_by(holder, json!({})))
            }
            NotAcquired::Lock(error) if error.is_retryable() => {
                let hint = format!("The lock service does not answer ({error}). Try again later.");
                Refusal::new("unavailable", hint).retry_after(5)
            }
            NotAcquired::Lock(error) => {
                Refusal::new("rejected", format!("{error}. Trying again does not help."))
            }
        }
    }
}

fn held_by(label: Option<String>, mut lock: Value) -> Value {
    let (agent, holder) = agent_and_holder(label.as_deref());
    lock["holder"] = holder.into();
    if let Some(agent) = agent {
        lock["agent"] = agent.into();
    }
    lock
}
