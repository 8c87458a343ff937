//! Progress while a minority of the nodes stays down (R17).
//!
//! A healthy node can hide the fault of another, so a check after a full repair misses it. Here, links fail while clients
//! contend for one lock. The links are then repaired, which delivers the requests of old connections late, and a minority
//! of the nodes goes down for good. From then on, the lock may be free for at most [`MAX_VACANCY`] turns at a time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redfence::lock::clock::Clock;

use super::Totals;
use super::deployment::{CLIENTS, Deployment, Fault};
use crate::harness::{PendingCall, SECOND};
use crate::world::Host;

/// A turn lasts one node timeout. A dead connection is given up after two, and reconnecting and repeating a release or
/// a removal each pause for up to a second, which is two more at the shortest timeout.
const MAX_VACANCY: u32 = 7;

/// How many grants are watched after the faults.
const GRANTS: u64 = 8;

/// What the contending tasks share with the check.
#[derive(Default)]
struct Contention {
    grants: Cell<u64>,
    is_over: Cell<bool>,
}

/// Returns the violation, if there is one. Every link must work.
pub(super) fn check(deployment: &mut Deployment, totals: &mut Totals) -> Option<String> {
    if !restore_all_votes(deployment) {
        return Some("a node does not rejoin".to_owned());
    }
    let name = deployment.new_name();
    let contention = Rc::new(Contention::default());
    let tasks: Vec<_> = (0..CLIENTS).map(|client| contend(deployment, client, &name, &contention)).collect();
    inject_faults(deployment);
    totals.minorities += 1;

    let world = &mut deployment.harness.world;
    world.log_fault(Host::Store, "the faults have stopped, and a minority stays down");
    let turn = world.config.lock.node_timeout;
    for _ in 0..GRANTS {
        let since = world.time.now();
        let grants = contention.grants.get();
        if !world.run_until(turn * MAX_VACANCY, |_| contention.grants.get() > grants) {
            return Some(format!("the free lock {name} has had waiters for {MAX_VACANCY} turns of {turn:?}"));
        }
        let vacancy = Duration::from_micros(world.time.now() - since);
        totals.longest_vacancy = totals.longest_vacancy.max(vacancy.div_duration_f64(turn));
    }
    contention.is_over.set(true);
    tasks.iter().for_each(|task| deployment.harness.finish(task));
    None
}

/// Gives every client the current servers, and lets them rejoin. Otherwise the rest might not be a quorum.
fn restore_all_votes(deployment: &mut Deployment) -> bool {
    if deployment.servers.iter().copied().ne(0..deployment.servers.len() as u8) {
        deployment.outdated = None;
        (0..CLIENTS).for_each(|client| deployment.redeploy(client));
    }
    for node in 0..deployment.servers.len() {
        if !deployment.harness.world.has_vote(deployment.servers[node]) {
            deployment.await_vote(0, node);
        }
    }
    deployment.finish_calls();
    deployment.servers.iter().all(|server| deployment.harness.world.has_vote(*server))
}

/// Starts a task that takes the lock and releases it at once, again and again.
fn contend(
    deployment: &Deployment,
    client: usize,
    name: &str,
    contention: &Rc<Contention>,
) -> PendingCall<()> {
    let name = name.to_owned();
    let contention = Rc::clone(contention);
    deployment.clients[client].start(async move |caller| {
        while !contention.is_over.get() {
            match caller.locks.acquire_timeout(&name, SECOND * 60).await {
                Ok(guard) => {
                    contention.grants.set(contention.grants.get() + 1);
                    guard.release().await;
                }
                Err(_) => caller.clock.sleep(SECOND / 10).await,
            }
        }
    })
}

/// Some clients have one kind of fault at one node. The minority goes down before or after the repair.
fn inject_faults(deployment: &mut Deployment) {
    deployment.run_up_to(SECOND);
    let node = deployment.any_node();
    // Only a stuck connection reorders requests, so it gets half of the runs.
    let any_fault = Fault::ALL[deployment.rng.usize(..Fault::ALL.len())];
    let fault = if deployment.rng.bool() { Fault::Stuck } else { any_fault };
    for client in 0..CLIENTS {
        if deployment.rng.u8(..4) > 0 {
            deployment.inject(client, node, fault);
        }
    }
    deployment.run_up_to(deployment.harness.world.config.lock.node_timeout * 4);
    if deployment.rng.bool() {
        deployment.repair_links();
        deployment.run_up_to(SECOND);
    }
    let nodes = deployment.shuffled_nodes();
    for node in &nodes[..deployment.rng.usize(1..=deployment.spare())] {
        deployment.harness.world.crash(Host::Node(deployment.servers[*node]));
    }
    if !deployment.is_connected() {
        deployment.run_up_to(SECOND);
        deployment.repair_links();
    }
}
