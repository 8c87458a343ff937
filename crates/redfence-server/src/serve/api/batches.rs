//! Several locks in one request.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::acquisition::{acquire, checked_options};
use super::leases::{Holder, Lease, default_ttl};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::Client;

const MAX_NAMES: usize = 100;

/// A request to acquire several locks. The terms are those of `POST /v1/leases`, and apply to each lock.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewLeases {
    /// Names of the locks, in any order. A repeated name counts once.
    #[schema(value_type = Vec<String>, min_items = 1, max_items = 100, example = json!(["accounts/1", "accounts/2"]))]
    resources: BTreeSet<String>,
    /// Milliseconds until a lock expires without a heartbeat.
    #[serde(default = "default_ttl")]
    #[schema(default = default_ttl, minimum = 1)]
    ttl_ms: u64,
    /// Maximum time to wait for all locks together, in milliseconds.
    #[serde(default)]
    #[schema(maximum = 60_000)]
    wait_ms: u64,
    /// Shown to other clients. Default: the name of the client.
    holder: Option<Holder>,
    /// Maximum total hold time of each lock in milliseconds, including the wait for later locks. Default: the
    /// server's `--max-hold`.
    max_hold_ms: Option<u64>,
}

/// Locks that this client holds.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Leases {
    /// One lease for each name, in bytewise order.
    leases: Vec<Lease>,
}

/// Acquires all of several locks, or none.
///
/// Each lease has its own id and token, and is extended and released like any other. Stop the work at the
/// earliest deadline, or when any lease is lost. Closing the connection cancels the wait.
#[utoipa::path(post, path = "/v1/leases/batch", tag = "leases", operation_id = "acquire_leases", request_body = NewLeases,
    params(("Redfence-Waiter" = Option<String>, Header, max_length = 64, description = "A unique value that names this \
        wait. If `wait_ms` ends first, the same request within 2 s to the same server continues it with the locks \
        acquired so far. With `wait_ms` 0 it releases them, and tries once more.")), responses(
    (status = 201, description = "All locks are held", body = Leases),
    (status = 409, description = "`contended`: one of the locks is held", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 410, description = "`lost`: one lock was lost during the wait for another; none is held", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 429, description = "`too_many_leases`: the server has reached its limit of leases or waiters", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: too few nodes voted", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn create(
    State(server): StateExtractor,
    client: Client,
    headers: HeaderMap,
    Json(request): Json<NewLeases>,
) -> Result<(StatusCode, Json<Leases>), Problem> {
    let started = server.clock.now();
    if request.resources.len() > MAX_NAMES {
        return Err(Problem::invalid(format_args!("resources: at most {MAX_NAMES} names")));
    }
    let target = server.batch_target(&client, &request.resources)?;
    let holder = Holder::label(request.holder, &client);
    let options = checked_options(holder, request.ttl_ms, request.max_hold_ms, server.limits)?;
    let held = acquire(&server, &target, options, request.wait_ms, &headers).await?;
    let leases = held.iter().map(|held| Lease::of(held, &target, started, &server));
    Ok((StatusCode::CREATED, Json(Leases { leases: leases.collect::<Result<_, _>>()? })))
}
