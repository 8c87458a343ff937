//! The progress property (R21, R26).
//!
//! Once faults stop, epochs stop changing within [`PROGRESS_LIMIT`], whichever nodes each client reaches.
//! Once every link works too, each lock whose owners have all released it is granted within that bound plus
//! the quarantine's cap.

use std::collections::BTreeSet;
use std::time::Duration;

use redfence_proto::Owner;
use redfence_proto::redlock::Operation;

use super::Totals;
use super::deployment::{CLIENTS, Deployment, QUARANTINE_CAP};
use crate::harness::{PendingCall, SECOND};
use crate::world::log::LogEvent;
use crate::world::{Host, World};

const PROGRESS_LIMIT: Duration = Duration::from_secs(15);

/// Epochs count as settled after this long without a change. It exceeds the interval between handshakes.
const QUIET_PERIOD: Duration = Duration::from_secs(6);

/// For each lock, when it was granted or why it was not.
type Requests = Vec<(String, PendingCall<Result<Duration, String>>)>;

/// Returns the violations. The faults must have stopped.
pub(super) fn check(deployment: &mut Deployment, totals: &mut Totals) -> Vec<String> {
    deployment.harness.world.log_fault(Host::Store, "the faults have stopped");
    let requests = deployment.is_connected().then(|| request_all(deployment));
    let mut errors = Vec::new();
    totals.last_epoch = last_change_of_epoch(deployment);
    if totals.last_epoch > PROGRESS_LIMIT {
        errors.push(format!("epochs still change {:?} after the faults", totals.last_epoch));
    }
    deployment.repair_links();
    let requests = requests.unwrap_or_else(|| request_all(deployment));
    for (name, request) in &requests {
        match deployment.harness.finish(request) {
            Ok(wait) => {
                (totals.granted, totals.last_grant) = (totals.granted + 1, totals.last_grant.max(wait))
            }
            Err(_) if is_unreleased(deployment, name) => totals.unreleased += 1,
            Err(error) => {
                let key =
                    |server: &u8| Some(deployment.harness.world.key(*server, name)?.0.short().to_string());
                let keys: Vec<_> = deployment.servers.iter().map(key).collect();
                errors
                    .push(format!("the released lock {name} is not granted; its keys are {keys:?}: {error}"));
            }
        }
    }
    // Without a quorum, a portable release never finishes.
    if errors.is_empty() {
        deployment.finish_calls();
        let Deployment { harness, servers, .. } = deployment;
        let leftover = |world: &World| requests.iter().find_map(|(name, _)| leftover(world, servers, name));
        harness.world.run_until(PROGRESS_LIMIT, |world| leftover(world).is_none());
        errors.extend(leftover(&harness.world));
    }
    errors
}

/// A key whose owner has no tombstone. It may block nothing yet, but later rejoins would spread it.
fn leftover(world: &World, servers: &[u8], name: &str) -> Option<String> {
    let is_ended = |owner: Owner| servers.iter().any(|server| world.has_tombstone(*server, owner));
    let (owner, _) =
        servers.iter().filter_map(|server| world.key(*server, name)).find(|(owner, _)| !is_ended(*owner))?;
    Some(format!("the released lock {name} keeps a key of {} without a tombstone", owner.short()))
}

/// Whether the lock is blocked only because of releases that reached the original of a node, and never its
/// copy. The property requires a release to reach every node.
fn is_unreleased(deployment: &Deployment, name: &str) -> bool {
    let world = &deployment.harness.world;
    let is_misdirected = |(original, &server): (u8, &u8)| {
        let holder = world.key(server, name)?.0;
        let is_release = |operation| matches!(operation, Operation::Release { owner } | Operation::End { owner, .. } if owner == holder);
        let reached = world.log.collect(|entry| match &entry.event {
            LogEvent::Served(served) if served.call.operation().is_some_and(is_release) => Some(entry.host),
            _ => None,
        });
        Some(reached.contains(&Host::Node(original)) && !reached.contains(&Host::Node(server)))
    };
    let keys: Vec<_> = (0..).zip(&deployment.servers).filter_map(is_misdirected).collect();
    keys.len() > deployment.spare()
        && keys.iter().filter(|is_misdirected| !**is_misdirected).count() <= deployment.spare()
}

/// Lets the clients take locks in turn, until the epochs have settled or have changed after the bound.
fn last_change_of_epoch(deployment: &mut Deployment) -> Duration {
    let time = deployment.harness.world.time.clone();
    let start = time.now();
    let elapsed = || Duration::from_micros(time.now() - start);
    let (mut epochs, mut changed) = (deployment.harness.world.epochs(), Duration::ZERO);
    for client in (0..CLIENTS).cycle() {
        if changed > PROGRESS_LIMIT || elapsed() >= changed + QUIET_PERIOD {
            break;
        }
        deployment.generate_traffic(client);
        deployment.harness.world.run_until(SECOND, |world| {
            if std::mem::replace(&mut epochs, world.epochs()) != epochs {
                changed = elapsed();
            }
            false
        });
    }
    changed
}

/// A client with the current list starts to wait for every lock that was ever requested.
fn request_all(deployment: &mut Deployment) -> Requests {
    let names = deployment.harness.world.log.collect(|entry| match &entry.event {
        LogEvent::Start { lock_name, .. } => Some(lock_name.clone()),
        _ => None,
    });
    let client = deployment.any_current_client();
    let request = |name: String| {
        let (lock, time) = (name.clone(), deployment.harness.world.time.clone());
        let call = deployment.clients[client].start(async move |caller| {
            let start = time.now();
            let guard = caller.locks.acquire_timeout(&lock, PROGRESS_LIMIT + QUARANTINE_CAP).await;
            let wait = Duration::from_micros(time.now() - start);
            guard.map_err(|error| error.to_string())?.release().await;
            Ok(wait)
        });
        (name, call)
    };
    BTreeSet::from_iter(names).into_iter().map(request).collect()
}
