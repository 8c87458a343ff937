//! `redfence acquire`: acquires a lock that outlives this process, and prints its owner value.

pub(crate) mod outage;

use redfence::DistributedLock;
use redfence::lock::{LockGuard, LockRequest};
use serde::Serialize;

use crate::args::AcquireArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{failure, holder, nodes, output, signals};
use outage::OutageWait;

/// What a script needs to use, extend and release the lock.
#[derive(Debug, Serialize)]
struct Handle {
    schema: &'static str,
    resource: String,
    owner: String,
    /// `null` in classic mode.
    token: Option<u64>,
    validity_ms: u64,
    nodes: Vec<String>,
}

pub(crate) async fn run(global: &GlobalArgs, args: AcquireArgs) -> Result<Exit, Failure> {
    let outage = OutageWait::start(args.outage_timeout);
    let locks = nodes::client_with(global, |builder| OutageWait::observe(outage.as_ref(), builder))?;
    let label = args.label.clone().unwrap_or_else(|| holder::process_label(""));
    let mut request = locks.lock(&args.resource).ttl(args.ttl).label(&label).auto_extend(false);
    if let Some(timeout) = args.timeout {
        request = request.timeout(timeout);
    }
    let acquiring = acquire_lock(&locks, request, &args, outage.as_ref());
    let result = tokio::select! {
        result = acquiring => result,
        exit = signals::stop() => Err(Failure::new(exit, "stopped while waiting; nothing is held")),
    };
    let guard = match result {
        Ok(guard) => guard,
        Err(failure) => {
            locks.drain(nodes::drain_timeout(global)).await;
            return Err(failure);
        }
    };
    let handle = Handle {
        schema: "redfence.acquire/1",
        resource: guard.resource().to_owned(),
        owner: guard.owner().to_string(),
        token: guard.token().map(redfence::FencingToken::get),
        validity_ms: u64::try_from(guard.remaining().as_millis()).unwrap_or(u64::MAX),
        nodes: locks.addresses(),
    };
    // Scripts read the handle, so it is JSON with or without --json.
    if let Err(failure) = output::json_or_fail(&handle) {
        // The caller did not get the owner value, so the lock would stay held for its whole TTL.
        guard.release().await;
        locks.drain(nodes::drain_timeout(global)).await;
        return Err(failure.next("nothing is held; make sure that stdout is writable"));
    }
    guard.keep();
    locks.drain(nodes::drain_timeout(global)).await;
    Ok(Exit::Ok)
}

async fn acquire_lock(
    locks: &DistributedLock,
    request: LockRequest,
    args: &AcquireArgs,
    outage: Option<&OutageWait>,
) -> Result<LockGuard, Failure> {
    let acquired = match outage {
        Some(wait) => wait.acquire(locks, &args.resource, || request.clone()).await,
        None if args.nowait => request.try_acquire().await,
        None => request.acquire().await,
    };
    match acquired {
        Ok(guard) => Ok(guard),
        Err(error) => Err(failure::not_acquired(locks, error).await),
    }
}
