//! Moves a node to a copy of its server, while one client goes on using the original.

use std::time::Duration;

use super::deployment::{CLIENTS, Deployment, Fault, QUARANTINE_CAP};
use crate::harness::SECOND;

/// How the stale client reaches the original.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StaleRoute {
    /// The address leads to the copy, but the client's connection stays open.
    OpenConnection,
    /// For a while, its host also resolves the address to the original.
    CachedAddress,
    /// The copy has a new address, which the client's list lacks.
    OldList,
}

impl StaleRoute {
    pub(super) fn draw(rng: &mut fastrand::Rng) -> Self {
        [Self::OpenConnection, Self::CachedAddress, Self::OldList][rng.usize(..3)]
    }
}

pub(super) fn move_node(
    deployment: &mut Deployment,
    name: &str,
    node: usize,
    stale: usize,
    stale_route: StaleRoute,
) {
    let rival = (stale + 1) % CLIENTS;
    deployment.harness.world.log_fault(
        deployment.clients[stale].host,
        format!("keeps the original of node {node}: {stale_route:?}"),
    );
    deployment.contend(name);
    deployment.run_up_to(SECOND / 2);
    let copy = deployment.harness.world.copy_server(deployment.servers[node]);
    deployment.run_up_to(SECOND / 2);
    deployment.servers[node] = copy;
    if stale_route == StaleRoute::OldList {
        (deployment.addresses[node], deployment.outdated) = (copy, Some(stale));
    }
    for client in 0..CLIENTS {
        if client != stale || stale_route == StaleRoute::OpenConnection {
            deployment.harness.world.route(deployment.clients[client].host, deployment.addresses[node], copy);
        }
        if client != stale {
            deployment.redeploy(client);
        }
    }
    deployment.await_vote(rival, node);
    deployment.generate_traffic(stale);
    deployment.run_up_to(SECOND);

    // If both servers count, the two clients have quorums that share no server.
    let others = deployment.shuffled_nodes().into_iter().filter(|other| *other != node);
    others.take(deployment.spare()).for_each(|other| deployment.inject(stale, other, Fault::Held));
    let guards = [stale, rival, rival].map(|client| (client, deployment.acquire(client, name)));
    deployment.repair_links();
    guards.into_iter().for_each(|(client, guard)| deployment.release(client, guard, Duration::ZERO));
    deployment.harness.world.route(deployment.clients[stale].host, deployment.addresses[node], copy);
}

/// Moves every node to a promoted replica. The stale client's host then resolves all addresses to the
/// originals, which must not grant it a lock that is held on the copies.
pub(super) fn stale_host(deployment: &mut Deployment, name: &str, stale: usize, nodes: &[usize]) {
    let rival = (stale + 1) % CLIENTS;
    let originals = deployment.servers.clone();
    for node in nodes {
        promote_replica(deployment, *node, rival);
    }
    let held = deployment.acquire(rival, name);
    assert!(held.is_some(), "the copies grant the lock");

    resolve_to(deployment, stale, &originals);
    // The first attempt would start a bootstrap, and the second follows its quarantine.
    for _ in 0..2 {
        let guard = deployment.acquire(stale, name);
        deployment.release(stale, guard, Duration::ZERO);
        deployment.harness.run_for(QUARANTINE_CAP + SECOND);
    }
    let copies = deployment.servers.clone();
    resolve_to(deployment, stale, &copies);
    deployment.release(rival, held, Duration::ZERO);
}

/// Moves a node for all clients, and returns once this client has rejoined it. The original keeps running.
fn promote_replica(deployment: &mut Deployment, node: usize, client: usize) {
    let original = deployment.servers[node];
    let world = &mut deployment.harness.world;
    world.change_replication_id(original);
    let copy = world.copy_server(original);
    for client in &deployment.clients {
        world.route(client.host, deployment.addresses[node], copy);
    }
    world.reset_connections(original);
    deployment.servers[node] = copy;
    deployment.await_vote(client, node);
    deployment.finish_calls();
    assert!(deployment.harness.world.has_vote(copy), "the copy of node {node} has rejoined");
}

/// Replaces a client with one whose host resolves the nodes' addresses to these servers.
fn resolve_to(deployment: &mut Deployment, client: usize, servers: &[u8]) {
    let host = deployment.clients[client].host;
    for (address, server) in deployment.addresses.iter().zip(servers) {
        deployment.harness.world.route(host, *address, *server);
    }
    deployment.redeploy(client);
}
