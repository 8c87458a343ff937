//! The progress property (R21, R26).
//!
//! Once faults stop, epochs stop changing within [`BOUND`], whichever nodes each client reaches. Once every
//! link works too, each lock whose owners have all released it is granted within that bound plus the
//! quarantine's cap.

use std::collections::BTreeSet;
use std::time::Duration;

use redfence_proto::{Owner, Request};

use super::Totals;
use super::fleet::{CAP, CLIENTS, Fleet};
use crate::stage::{Pending, SECOND};
use crate::world::log::What;
use crate::world::{Host, World};

const BOUND: Duration = Duration::from_secs(15);

/// Epochs count as settled after this long without a change. It exceeds the interval between handshakes.
const QUIET: Duration = Duration::from_secs(6);

/// For each lock, when it was granted or why it was not.
type Requests = Vec<(String, Pending<Result<Duration, String>>)>;

/// Returns the violations. The faults must have stopped.
pub(super) fn check(fleet: &mut Fleet, totals: &mut Totals) -> Vec<String> {
    fleet.stage.world.fault(Host::Memory, "the faults have stopped");
    let requests = fleet.is_connected().then(|| request_all(fleet));
    let mut wrong = Vec::new();
    totals.last_epoch = last_change_of_epoch(fleet);
    if totals.last_epoch > BOUND {
        wrong.push(format!("epochs still change {:?} after the faults", totals.last_epoch));
    }
    fleet.mend_links();
    let requests = requests.unwrap_or_else(|| request_all(fleet));
    for (name, request) in &requests {
        match fleet.stage.finish(request) {
            Ok(wait) => {
                (totals.granted, totals.last_grant) = (totals.granted + 1, totals.last_grant.max(wait))
            }
            Err(_) if is_unreleased(fleet, name) => totals.unreleased += 1,
            Err(error) => {
                let key = |server: &u8| Some(fleet.stage.world.key(*server, name)?.0.short().to_string());
                let keys: Vec<_> = fleet.servers.iter().map(key).collect();
                wrong
                    .push(format!("the released lock {name} is not granted; its keys are {keys:?}: {error}"));
            }
        }
    }
    // Without a quorum, a portable release never finishes.
    if wrong.is_empty() {
        fleet.finish_calls();
        let Fleet { stage, servers, .. } = fleet;
        let leftover = |world: &World| requests.iter().find_map(|(name, _)| leftover(world, servers, name));
        stage.world.run_until(BOUND, |world| leftover(world).is_none());
        wrong.extend(leftover(&stage.world));
    }
    wrong
}

/// A key whose owner has no tombstone. It may block nothing yet, but later rejoins would spread it.
fn leftover(world: &World, servers: &[u8], name: &str) -> Option<String> {
    let is_ended = |owner: Owner| servers.iter().any(|server| world.has_tombstone(*server, owner));
    let (owner, _) =
        servers.iter().filter_map(|server| world.key(*server, name)).find(|(owner, _)| !is_ended(*owner))?;
    Some(format!("the released lock {name} keeps a key of {} without a tombstone", owner.short()))
}

/// Whether the lock is blocked only because of releases that reached the original of a node, and never its copy.
/// The property requires a release to reach every node.
fn is_unreleased(fleet: &Fleet, name: &str) -> bool {
    let world = &fleet.stage.world;
    let is_misdirected = |(original, &server): (u8, &u8)| {
        let release = Request::Release { owner: world.key(server, name)?.0 };
        let reached = world.log.collect(|entry| match &entry.what {
            What::Served(served) if served.call.request() == Some(release) => Some(entry.host),
            _ => None,
        });
        Some(reached.contains(&Host::Node(original)) && !reached.contains(&Host::Node(server)))
    };
    let keys: Vec<_> = (0..).zip(&fleet.servers).filter_map(is_misdirected).collect();
    keys.len() > fleet.spare()
        && keys.iter().filter(|is_misdirected| !**is_misdirected).count() <= fleet.spare()
}

/// Lets the clients take locks in turn, until the epochs have settled or have changed after the bound.
fn last_change_of_epoch(fleet: &mut Fleet) -> Duration {
    let time = fleet.stage.world.time.clone();
    let start = time.now();
    let elapsed = || Duration::from_micros(time.now() - start);
    let (mut epochs, mut changed) = (fleet.stage.world.epochs(), Duration::ZERO);
    for client in (0..CLIENTS).cycle() {
        if changed > BOUND || elapsed() >= changed + QUIET {
            break;
        }
        fleet.touch(client);
        fleet.stage.world.run_until(SECOND, |world| {
            if std::mem::replace(&mut epochs, world.epochs()) != epochs {
                changed = elapsed();
            }
            false
        });
    }
    changed
}

/// A client with the current list starts to wait for every lock that was ever requested.
fn request_all(fleet: &mut Fleet) -> Requests {
    let names = fleet.stage.world.log.collect(|entry| match &entry.what {
        What::Start { resource, .. } => Some(resource.clone()),
        _ => None,
    });
    let client = fleet.any_current_client();
    let request = |name: String| {
        let (lock, time) = (name.clone(), fleet.stage.world.time.clone());
        let call = fleet.clients[client].start(async move |caller| {
            let start = time.now();
            let guard = caller.locks.acquire_timeout(&lock, BOUND + CAP).await;
            let wait = Duration::from_micros(time.now() - start);
            guard.map_err(|error| error.to_string())?.release().await;
            Ok(wait)
        });
        (name, call)
    };
    BTreeSet::from_iter(names).into_iter().map(request).collect()
}
