//! Observing an election. Candidates use `POST /v1/leases`.

use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::extract::{Path, Query, State};
use redfence::FencingToken;
use redfence::lock::error::AcquireError;
use redfence::primitives::{self, LeaderWatch};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::acquisition::not_acquired;
use super::durations::{checked_wait, millis};
use crate::serve::daemon::{Daemon, Shared};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::service::client::Client;

/// After this long without a usable reading, an observer is told that no leader is known.
const FIRST_READING: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Seen {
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
    params(("election" = String, Path, description = "Name of the election"), Seen), responses(
    (status = 200, description = "The new state, or the unchanged one after `wait_ms`", body = Election),
    (status = 429, description = "`too_many_leases`: too many clients are waiting", body = ProblemDocument, content_type = "application/problem+json"),
    (status = 503, description = "`no_quorum`: too few nodes answered", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn read(
    State(daemon): Shared,
    client: Client,
    Path(name): Path<String>,
    Query(seen): Query<Seen>,
) -> Result<Json<Election>, Problem> {
    let resource = daemon.resource(&client, &name)?;
    let (election, wait) = (daemon.locks.election(&name), checked_wait(seen.wait_ms)?);
    if seen.known.is_none() && !wait.is_zero() {
        return Err(Problem::invalid("wait_ms: needs known, the token in the previous response or 0"));
    }
    let found = match seen.not_before.max(seen.known) {
        None => election.leader().await,
        Some(newest) => {
            let _waiter = daemon.capacity.waiter()?;
            let shared = daemon.observers.join(&daemon.locks, &name);
            let watch = LeaderWatch::clone(&shared).not_before(FencingToken::from_wire(newest));
            let changed = daemon.stop.run_until_cancelled(changed(&daemon, watch, seen.known, wait));
            changed.await.ok_or_else(Problem::stopping)?
        }
    };
    let leader = match found {
        Ok(leader) => leader,
        Err(error) => return Err(not_acquired(&daemon, &resource, error).await),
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
    daemon: &Daemon,
    mut watch: LeaderWatch,
    known: Option<u64>,
    wait: Duration,
) -> Result<Option<primitives::Leader>, AcquireError> {
    let end = daemon.clock.now() + wait;
    let mut leader = tokio::select! {
        first = watch.changed() => first?,
        () = daemon.clock.sleep(FIRST_READING) => None,
    };
    while known == Some(leader.as_ref().map_or(0, |leader| leader.token.get())) {
        tokio::select! {
            next = watch.changed() => leader = next?,
            () = daemon.clock.sleep(end.since(daemon.clock.now())) => break,
        }
    }
    Ok(leader)
}
