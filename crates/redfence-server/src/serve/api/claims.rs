//! Heartbeats and releases of leases that are claims.

use std::sync::Arc;
use std::time::Duration;

use redfence::ReleaseOutcome;
use redfence::memory::recipes::TaskError;

use super::memory::STALE_REASON;
use super::tasks::task_problem;
use crate::serve::claim::ClaimId;
use crate::serve::problem::Problem;
use crate::serve::state::ServerState;
use crate::service::client::{Client, Right};

/// Makes the claim last for at least `ttl` from the start of this call.
pub(super) async fn extend(
    server: &ServerState,
    client: &Client,
    id: ClaimId,
    ttl: Duration,
) -> Result<(), Problem> {
    let queue = server.queue(client, Right::Write, &id.queue)?;
    match run_on_workers(server, async move { queue.extend(&id.claim, ttl).await }).await? {
        true => Ok(()),
        false => Err(Problem::lost(STALE_REASON)),
    }
}

/// Gives the task back with a backoff, because clients release a claim when its work has failed.
pub(super) async fn release(server: &ServerState, client: &Client, id: ClaimId) -> ReleaseOutcome {
    let Ok(queue) = server.queue(client, Right::Write, &id.queue) else { return ReleaseOutcome::NotHeld };
    let service = Arc::clone(&server.service);
    let give_back = async move {
        queue.back_off(&id.claim).await?;
        service.forget_claim(&id.queue, &id.claim).await;
        Ok(())
    };
    match run_on_workers(server, give_back).await {
        Ok(true) => ReleaseOutcome::Released,
        Ok(false) => ReleaseOutcome::NotHeld,
        Err(_) => ReleaseOutcome::Unknown,
    }
}

/// Runs a call on the store's threads. Returns false if the claim is stale.
async fn run_on_workers(
    server: &ServerState,
    call: impl Future<Output = Result<(), TaskError>> + Send + 'static,
) -> Result<bool, Problem> {
    let _permit = server.capacity.claim_calls.acquire().await;
    match server.workers.run(call).await.ok_or_else(Problem::aborted)? {
        Ok(()) => Ok(true),
        Err(TaskError::Stale { .. }) => Ok(false),
        Err(error) => Err(task_problem(error)),
    }
}
