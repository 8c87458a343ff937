//! Routes that list, inspect and break the locks of all clients. No response contains the owner value,
//! because it can release the lock.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::{Path, Query, State};
use redfence::FencingToken;
use redfence::lock::report::{NodeError, NodeReport};
use redfence::lock::{Inspection, LockState, Overview};
use redfence_proto::primitives::rwlock::parse_reader;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::durations::millis;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::{Client, Right};
use crate::service::locks::{MAX_LABEL_BYTES, agent_and_holder};
use crate::service::waiters::AllWaiters;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// Only locks whose names begin with this.
    #[serde(default)]
    prefix: String,
    /// `next` of the previous page.
    #[serde(default)]
    after: String,
    /// Maximum number of locks to return, 1 to 50000, which is the default.
    limit: Option<usize>,
}

const MAX_LISTED: usize = 50_000;

/// The locks that the nodes report.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Locks {
    locks: Vec<Lock>,
    /// Number of nodes that failed to list their locks.
    silent_nodes: usize,
    /// Present if there are more: pass it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// The state of a lock, combined from all nodes.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Lock {
    resource: String,
    /// `held`, `free`, `not a lock` or `unknown`. Readers do not count; see `readers`.
    state: String,
    /// The holder's label, if it set one.
    holder: Option<String>,
    /// The name of an MCP agent, if it gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<String>,
    /// When the lock was acquired, in Unix milliseconds on the holder's clock.
    since_unix_ms: Option<u64>,
    /// Milliseconds until the lock expires, unless it is extended.
    ms_left: Option<u64>,
    /// Number of nodes that have the holder's key.
    held_on: usize,
    /// The lock of each current reader. Omitted if there are none, and in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    readers: Vec<String>,
    /// For the lock of a reader, the name of the read-write lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    reader_of: Option<String>,
    /// The state on each node. Omitted in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeKnows>,
    /// The waiters: first those in the wait list of Redis nodes, in order, and then the other clients of servers. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiters: Option<Vec<Waiter>>,
}

/// An entry in the wait list of a lock.
#[derive(Debug, Serialize, ToSchema)]
struct Waiter {
    /// The waiter's label, if it set one.
    label: Option<String>,
    /// The name of an MCP agent, if it gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<String>,
    /// When the wait began, in Unix milliseconds on the waiter's clock.
    since_unix_ms: Option<u64>,
}

impl From<(String, SystemTime)> for Waiter {
    fn from((label, since): (String, SystemTime)) -> Self {
        let (agent, label) = agent_and_holder(Some(&label));
        Self {
            label: label.filter(|text| !text.is_empty()),
            agent,
            since_unix_ms: since.duration_since(UNIX_EPOCH).ok().map(millis),
        }
    }
}

/// The state of a lock on one node.
#[derive(Debug, Serialize, ToSchema)]
struct NodeKnows {
    /// The node's address, without credentials.
    node: String,
    /// Whether the node has a key for the lock; `null` if the request to it failed.
    held: Option<bool>,
    /// Remaining TTL of the key, in milliseconds.
    ms_left: Option<u64>,
    /// Why the request to the node failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Lock {
    fn of(resource: &str, overview: &Overview, nodes: Vec<NodeKnows>) -> Self {
        let since = overview.label.as_ref().and_then(|label| label.since.duration_since(UNIX_EPOCH).ok());
        let (agent, holder) = agent_and_holder(overview.label.as_ref().map(|label| &*label.text));
        Self {
            resource: resource.to_owned(),
            state: overview.state.to_string(),
            holder,
            agent,
            since_unix_ms: since.map(millis),
            ms_left: overview.remaining.map(millis),
            held_on: overview.held_on,
            readers: Vec::new(),
            reader_of: parse_reader(resource).map(|(lock, _)| lock.to_owned()),
            waiters: None,
            nodes,
        }
    }
}

impl From<NodeReport<Result<Inspection, NodeError>>> for NodeKnows {
    fn from(report: NodeReport<Result<Inspection, NodeError>>) -> Self {
        let node = report.address;
        match report.answer {
            Ok(inspection) => {
                let held = Some(inspection.holder.is_some());
                Self { node, held, ms_left: inspection.remaining.map(millis), error: None }
            }
            Err(error) => Self { node, held: None, ms_left: None, error: Some(error.to_string()) },
        }
    }
}

/// Lists held locks, including those of other servers' clients.
///
/// This is slow on nodes that store many other keys.
#[utoipa::path(get, path = "/v1/locks", tag = "locks", operation_id = "list_locks", params(ListQuery),
    responses((status = 200, description = "The locks", body = Locks)))]
pub(super) async fn list(
    State(server): StateExtractor,
    client: Client,
    Query(ListQuery { prefix, after, limit }): Query<ListQuery>,
) -> Result<Json<Locks>, Problem> {
    client.require(Right::Lock, &prefix)?;
    let limit = limit.unwrap_or(MAX_LISTED);
    if !(1..=MAX_LISTED).contains(&limit) {
        return Err(Problem::invalid(format_args!("limit: use 1 to {MAX_LISTED}, not {limit}")));
    }
    let mut listing = server.locks.list().await;
    for lock in listing.locks.values_mut() {
        server.heirs.name_holder(lock);
    }
    let mut matching =
        listing.locks.iter().filter(|(resource, _)| resource.starts_with(&prefix) && **resource > after);
    let page = matching.by_ref().take(limit);
    let locks: Vec<_> = page.map(|(resource, overview)| Lock::of(resource, overview, Vec::new())).collect();
    let next = matching.next().and(locks.last()).map(|lock| lock.resource.clone());
    Ok(Json(Locks { locks, silent_nodes: listing.failed.len(), next }))
}

/// Returns a lock's holder, its readers, its waiters and its state on each node.
#[utoipa::path(get, path = "/v1/locks/{resource}", tag = "locks", operation_id = "read_lock",
    params(("resource" = String, Path, description = "Name of the lock")),
    responses((status = 200, description = "The lock", body = Lock)))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Path(resource): Path<String>,
) -> Result<Json<Lock>, Problem> {
    let target = server.lock_target(&client, &resource)?;
    server.releases.await_begun(|lock_name| lock_name == resource).await;
    let (overview, nodes) = target.inspect().await.map_err(Problem::invalid)?;
    let lock = Lock::of(&resource, &overview, nodes.into_iter().map(NodeKnows::from).collect());
    let (agent, holder) = agent_and_holder(server.leases.label(&resource, &overview).as_deref());
    let mut all_waiters = AllWaiters::default();
    if overview.state == LockState::Held {
        all_waiters = AllWaiters::read(&server.locks, Some(&server.waiters)).await;
    }
    let waiters = Some(all_waiters.of(&resource, &overview).into_iter().map(Waiter::from).collect());
    Ok(Json(Lock { holder, agent, waiters, readers: server.readers(&resource, &overview).await, ..lock }))
}

/// The reason for breaking a lock.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Reason {
    /// Logged, and kept on Redis nodes for a week.
    reason: String,
}

/// The result of breaking a lock.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Broken {
    /// False if the lock was not held.
    broken: bool,
    /// The previous holder's label, if it set one.
    holder: Option<String>,
    /// A newer fencing token; pass it to stores so that they reject the previous holder. `null` if the lock
    /// was not held or no token could be issued, usually because another client has already acquired the
    /// lock.
    token: Option<u64>,
    /// The lock of each current reader. They were not broken. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    readers: Vec<String>,
}

/// Frees a lock whose holder is stuck. Requires the `admin` right.
///
/// The previous holder is not stopped; it detects the loss at its next heartbeat.
#[utoipa::path(post, path = "/v1/locks/{resource}/break", tag = "locks", operation_id = "break_lock",
    params(("resource" = String, Path, description = "Name of the lock")), request_body = Reason, responses(
    (status = 200, description = "The result of breaking the lock", body = Broken),
    (status = 403, description = "`forbidden`", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn break_lock(
    State(server): StateExtractor,
    client: Client,
    Path(resource): Path<String>,
    Json(Reason { reason }): Json<Reason>,
) -> Result<Json<Broken>, Problem> {
    client.require_for_lock(Right::Admin, &resource)?;
    if reason.trim().is_empty() {
        return Err(Problem::invalid("reason: must not be empty; it is recorded for later diagnosis"));
    }
    if reason.len() > MAX_LABEL_BYTES {
        return Err(Problem::too_large(format_args!("reason: at most {MAX_LABEL_BYTES} bytes")));
    }
    let reason = format!("{}: {reason}", client.name);
    let broken = server.locks.admin().break_lock(&resource, &reason).await.map_err(Problem::invalid)?;
    Ok(Json(Broken {
        readers: server.readers(&resource, &broken.former).await,
        broken: broken.token.is_some() || broken.next.is_some(),
        holder: agent_and_holder(broken.former.label.as_ref().map(|label| &*label.text)).1,
        token: broken.token.map(FencingToken::get),
    }))
}
