//! Tools for locks.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use redfence::lock::error::AcquireError;
use redfence::lock::{Label, LockState, Overview};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::held::{LockHandle, MAX_LOCKS, SessionLease};
use super::lock_ids::{new_lock_id, outlasts_sessions};
use super::paths::{existing_file, lock_prefix};
use super::progress::{MAX_WAIT_S, capped_wait, progress};
use super::result::Refusal;
use super::session::Session;
use crate::service::client::Right;
use crate::service::leases::{LeaseOptions, Renewal};
use crate::service::locks::{LockTarget, MAX_LABEL_BYTES, NotAcquired, agent_and_holder};

/// The maximum number of locks on one page of a listing.
const PAGE_SIZE: usize = 100;

const BUSY_HINT: &str = "Somebody else works on this. Do something else first and try again, with a longer wait_s. Do \
                         not change it without the lock.";

const ONE_SESSION_HINT: &str = "With this lock service, the lock ends with this MCP session. If your client opens a \
                                session for each call, it is released already and protects nothing, and acquiring it \
                                again does not help: work without a lock_id, or ask your operator for a lasting session.";

const EXACT_NAME_HINT: &str = "A lock covers only this exact name. Others can still lock the files that a pattern \
                               matches or a directory contains, so lock each file that you change.";

/// The lock to acquire.
#[derive(Debug, Deserialize, JsonSchema)]
struct Acquire {
    /// The lock name, such as a value's key or a file's path. All agents must use the same one.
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
    /// Acquire an exclusive lock before long or irreversible work, and release it afterwards. A quick change to a
    /// shared value needs none: use memory_edit.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn lock_acquire(
        &self,
        Parameters(arguments): Parameters<Acquire>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let acquired = tokio::select! {
            biased;
            () = progress(&context, &arguments.resource) => Err(Refusal::cancelled()),
            acquired = self.acquire(&arguments) => acquired,
        };
        self.respond(acquired)
    }

    /// Release a lock as soon as the work under it is done.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn lock_release(&self, Parameters(Own { lock_id }): Parameters<Own>) -> CallToolResult {
        let released = self.release(&lock_id).await;
        self.respond(released.map(|outcome| json!({ "outcome": outcome })))
    }

    /// Keep a lock for longer. Call this before `released_by_itself_after_s` has passed, if you are still
    /// working.
    #[tool(annotations(read_only_hint = false, destructive_hint = false, idempotent_hint = true))]
    async fn lock_extend(&self, Parameters(Own { lock_id }): Parameters<Own>) -> CallToolResult {
        let left = self.extend(&lock_id).await;
        self.respond(left.map(|left| json!({ "released_by_itself_after_s": left.as_secs() })))
    }

    /// Check whether a lock is held, without waiting for it.
    #[tool(annotations(read_only_hint = true))]
    async fn lock_status(&self, Parameters(arguments): Parameters<Status>) -> CallToolResult {
        let status = self.status(&arguments).await;
        self.respond(status)
    }

    /// List the locks that any agent or program holds, with their agents and purposes.
    #[tool(annotations(read_only_hint = true))]
    async fn lock_list(&self, Parameters(arguments): Parameters<List>) -> CallToolResult {
        let listed = self.list(&arguments).await;
        self.respond(listed)
    }
}

impl Session {
    async fn acquire(&self, arguments: &Acquire) -> Result<Value, Refusal> {
        let Acquire { resource, purpose, wait_s } = arguments;
        let lock = self.service.lock_target(&self.client, resource)?;
        self.verify_by_name(resource).await;
        if self.held().is_full() {
            return Err(too_many_locks());
        }
        let request = self.held().request(&self.caller, resource);
        let identical = || self.held().identical(&self.caller, resource, purpose);
        let earlier = identical();
        // Pass the limit on the lock's total time to the library, which enforces it; `HoldDeadline` enforces
        // each hold. If the hold is zero, pass zero instead, so that the library rejects it.
        let max_hold = if self.terms.max_hold.is_zero() { Duration::ZERO } else { self.total_hold };
        let holder = match self.caller.agent.as_str() {
            "" => purpose.clone(),
            agent => Label::of_agent(agent, purpose),
        };
        let options = LeaseOptions { renewal: Renewal::Automatic, holder, ttl: self.terms.ttl, max_hold };
        let wait = capped_wait(*wait_s);
        let started = self.service.clock.now();
        let held = match lock.acquire(options.clone(), wait).await {
            Ok(held) => SessionLease::new(&self.service.leases, held),
            // The holder's repeated call cannot be distinguished from an identical call of another agent.
            Err(_) if earlier.is_some() && earlier == identical() => {
                let hint = "An earlier call on this connection holds this lock for the same purpose. If that call \
                            was yours, use the lock_id that it returned. If you have no lock_id, another agent \
                            holds the lock: leave the resource alone, and try again with a longer wait_s.";
                let refusal = Refusal::new("already_held", hint).retry_after(5);
                return Err(refusal.with(json!({ "holder": purpose })));
            }
            Err(error) => return Err(Self::not_acquired(&lock, error, BUSY_HINT).await),
        };
        let wait_left = wait.saturating_sub(self.service.clock.now().since(started));
        let file_lock = self.acquire_file_lock(resource, options, wait_left).await?;
        let handle = LockHandle::new(held, file_lock, self.new_hold(), request, self.service.locks.clone());
        let id = new_lock_id(&self.service, &self.client, &handle.leases(), self.terms.ttl, self.total_hold);
        // Parallel calls may have filled the session meanwhile.
        if !self.held().insert(&id, handle) {
            return Err(too_many_locks());
        }
        let mut granted =
            json!({ "lock_id": id, "released_by_itself_after_s": self.terms.max_hold.as_secs() });
        let mut hints = Vec::new();
        if !outlasts_sessions(&self.service) {
            hints.push(ONE_SESSION_HINT);
        }
        if self
            .project
            .as_ref()
            .is_some_and(|project| resource.contains('*') || project.directory.join(resource).is_dir())
        {
            hints.push(EXACT_NAME_HINT);
        }
        if !hints.is_empty() {
            granted["hint"] = hints.join(" ").into();
        }
        Ok(granted)
    }

    /// Every agent takes it after the relative name, as the file tools do, so no two wait for each other.
    async fn acquire_file_lock(
        &self,
        resource: &str,
        options: LeaseOptions,
        wait: Duration,
    ) -> Result<Option<SessionLease>, Refusal> {
        let Some(name) = self.file_lock_name(resource) else { return Ok(None) };
        let lock = self.service.lock_target(&self.client, &name)?;
        match lock.acquire(options, wait).await {
            Ok(held) => Ok(Some(SessionLease::new(&self.service.leases, held))),
            Err(error) => Err(Self::not_acquired(&lock, error, BUSY_HINT).await),
        }
    }

    /// The lock that programs take to update the file to which this name leads, unless it has the same name.
    fn file_lock_name(&self, resource: &str) -> Option<String> {
        // The server's files are not those of a client over HTTP.
        if self.is_over_http {
            return None;
        }
        let file = match &self.project {
            Some(project) => project.locked_file(resource)?,
            None => existing_file(Path::new(resource))?,
        };
        Some(file.to_string_lossy().into_owned()).filter(|name| name != resource)
    }

    async fn inspect(&self, name: &str) -> Result<Overview, Refusal> {
        let inspected = self.service.lock_target(&self.client, name)?.inspect().await;
        inspected.map(|(overview, _)| overview).map_err(|error| Refusal::new("rejected", error.to_string()))
    }

    async fn status(&self, Status { resource, lock_id }: &Status) -> Result<Value, Refusal> {
        let mut overview = self.inspect(resource).await?;
        if let Some(name) = self.file_lock_name(resource)
            && overview.state == LockState::Free
        {
            overview = self.inspect(&name).await?;
        }
        self.verify_by_name(resource).await;
        let readers = self.service.readers(resource, &overview).await;
        let holder = self.service.leases.label(resource, &overview);
        let mut status =
            with_holder(holder, json!({ "resource": resource, "state": overview.state.to_string() }));
        if !readers.is_empty() {
            status["readers"] = readers.into();
        }
        let is_own = self.held().is_own(&self.caller, resource);
        status["yours"] = match (lock_id, is_own) {
            (Some(id), _) => self.lease(id).is_ok_and(|lease| lease.resource() == resource),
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

    async fn verify_by_name(&self, resource: &str) {
        let id = self.held().id_of(resource);
        self.verify(id.as_deref()).await;
    }

    async fn list(&self, List { prefix, after }: &List) -> Result<Value, Refusal> {
        let prefix = &self
            .project
            .as_ref()
            .map_or_else(|| prefix.clone(), |project| lock_prefix(&project.directory, prefix));
        self.client.require(Right::Lock, prefix)?;
        let mut listing = self.service.locks.list_indexed().await;
        for lock in listing.locks.values_mut() {
            self.service.heirs.name_holder(lock);
        }
        if listing.failed.len() > self.service.locks.quorum().spare() {
            let hint = "The lock service does not answer. Try again later.";
            return Err(Refusal::new("unavailable", hint).retry_after(5));
        }
        let held = || {
            listing
                .locks
                .iter()
                .filter(|(name, lock)| lock.state != LockState::Free && name.starts_with(prefix))
        };
        // A file that is locked under both of its names is listed once.
        let file_locks: HashSet<_> = held().filter_map(|(name, _)| self.file_lock_name(name)).collect();
        let mut matching =
            held().filter(|&(name, _)| Some(name) > after.as_ref() && !file_locks.contains(name));
        let page = matching.by_ref().take(PAGE_SIZE).map(|(name, lock)| {
            let state = lock.state.to_string();
            let holder = self.service.leases.label(name, lock);
            with_holder(holder, json!({ "resource": name, "state": state }))
        });
        let page: Vec<_> = page.collect();
        let next = matching.next().and(page.last()).map(|last| &last["resource"]);
        let mut listed = json!({ "locks": page, "next": next });
        if listing.may_omit_classic {
            let hint =
                "Locks of clients in classic mode may be omitted. lock_status shows any lock by its name.";
            listed["hint"] = hint.into();
        }
        Ok(listed)
    }

    pub(super) async fn not_acquired(lock: &LockTarget<'_>, error: NotAcquired, busy_hint: &str) -> Refusal {
        match error {
            NotAcquired::TooManyLeases => {
                Refusal::new("busy", "This server has reached its limit of held locks. Try again later.")
                    .retry_after(30)
            }
            NotAcquired::LabelTooLong => {
                let hint = format!(
                    "The purpose is too long; the maximum is {MAX_LABEL_BYTES} bytes. Say it in a few words."
                );
                Refusal::new("rejected", hint)
            }
            NotAcquired::Stopping => {
                Refusal::new("unavailable", "The server is shutting down. Try again later.").retry_after(5)
            }
            NotAcquired::Lock(AcquireError::Contended { .. }) => {
                let overview = lock.inspect().await.ok().map(|(overview, _)| overview);
                let left =
                    overview.as_ref().and_then(|overview| overview.remaining).unwrap_or_default().as_secs()
                        + 1;
                let holder = overview.and_then(|overview| lock.service.leases.label(lock.name, &overview));
                Refusal::new("busy", busy_hint)
                    .retry_after(left.min(MAX_WAIT_S))
                    .with(with_holder(holder, json!({})))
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

fn too_many_locks() -> Refusal {
    let hint = format!(
        "This connection holds {MAX_LOCKS} locks, which is the most. Call lock_release for some first."
    );
    Refusal::new("busy", hint).retry_after(30)
}

fn with_holder(label: Option<String>, mut lock: Value) -> Value {
    let (agent, holder) = agent_and_holder(label.as_deref());
    lock["holder"] = holder.into();
    if let Some(agent) = agent {
        lock["agent"] = agent.into();
    }
    lock
}
