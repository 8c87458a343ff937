//! Observing an election. Candidates use `POST /v1/leases`.

use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::extract::{Path, Query, State};
use redfence::FencingToken;
use redfence::lock::error::AcquireError;
use redfence::primitives::{self, LeaderWatch};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::acquisition::acquire_problem;
use super::durations::{checked_wait, millis};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{ServerState, StateExtractor};
use crate::service::client::Client;

/// If the election cannot be read within this time, the response has no leader.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaderQuery {
    /// The token in the previous response, or 0 if it had no leader.
    known: Option<u64>,
    /// The largest token that the client has seen. Older terms are not reported. Default: `known`.
    not_before: Option<u64>,
    /// With `known`: the maximum time to wait for a different state, in milliseconds.
    #[serde(default)]
    #[param(maximum = 60_000)]
    wait_ms: u64,
}

/// The state of an election.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Election {
    /// `null` if no leader is known.
    leader: Option<Leader>,
}

/// One term of an election.
#[derive(Debug, Serialize, ToSchema)]
struct Leader {
    /// The fencing token of the term. Every later term has a larger one.
    token: u64,
    /// What the leader published.
    value: String,
    /// When the term began, in Unix milliseconds on the leader's clock.
    since_unix_ms: Option<u64>,
}

/// Returns the leader of an election, or waits for a change.
///
/// With `known` or `not_before`, nodes that cannot be read give `null` instead of an error.
#[utoipa::path(get, path = "/v1/leaders/{election}", tag = "locks", operation_id = "read_leader",
    params(("election" = String, Path, description = "Name of the election"), LeaderQuery), responses(
    (status = 200, description = "The new state, or the unchanged one after `wait_ms`", body = Election),
    (status = 429, description = "`too_many_leases`: too many clients are waiting", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: too few nodes answered", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn read(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    Query(query): Query<LeaderQuery>,
) -> Result<Json<Election>, Problem> {
    let target = server.lock_target(&client, &name)?;
    let election = server.locks.election(&name);
    let wait = checked_wait(query.wait_ms)?;
    if query.known.is_none() && !wait.is_zero() {
        return Err(Problem::invalid("wait_ms: needs known, the token in the previous response or 0"));
    }
    let found = match query.not_before.max(query.known) {
        None => election.leader().await,
        Some(newest) => {
            let _waiter = server.capacity.waiter_permit()?;
            let shared = server.observers.join(&server.locks, &name);
            let watch = LeaderWatch::clone(&shared).not_before(FencingToken::from_wire(newest));
            let changed = server.stop.run_until_cancelled(changed(&server, watch, query.known, wait));
            changed.await.ok_or_else(Problem::stopping)?
        }
    };
    let leader = match found {
        Ok(leader) => leader,
        Err(error) => return Err(acquire_problem(&server, &target, error).await),
    };
    let leader = leader.map(|leader| Leader {
        token: leader.token.get(),
        since_unix_ms: leader.since.duration_since(UNIX_EPOCH).ok().map(millis),
        value: leader.value,
    });
    Ok(Json(Election { leader }))
}

/// The first state that differs from `known`, or the latest one after `wait`.
async fn changed(
    server: &ServerState,
    mut watch: LeaderWatch,
    known: Option<u64>,
    wait: Duration,
) -> Result<Option<primitives::Leader>, AcquireError> {
    let end = server.clock.now() + wait;
    let mut leader = tokio::select! {
        first = watch.changed() => first?,
        () = server.clock.sleep(FIRST_READ_TIMEOUT) => None,
    };
    while known == Some(leader.as_ref().map_or(0, |leader| leader.token.get())) {
        tokio::select! {
            next = watch.changed() => leader = next?,
            () = server.clock.sleep(end.since(server.clock.now())) => break,
        }
    }
    Ok(leader)
}
