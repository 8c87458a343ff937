//! The faults of a progress run. An episode fixes their kind, and draws their targets and timing.

use std::time::Duration;

use super::deployment::{CLIENTS, Deployment, Fault, TTL};
use super::moves::{self, StaleRoute};
use crate::harness::SECOND;
use crate::world::Host;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Episode {
    /// A release is slow to some nodes while another rejoins.
    SlowRelease,
    /// A grant on an idle connection is resent, and its first copy arrives late.
    ResentGrant,
    /// Links fail under contention, and a node may restart.
    Partition,
    /// One node moves to a copy of its server.
    MoveOne,
    /// Every node moves to a copy of its server, one after another.
    MoveAll,
    RollingRestart,
    /// All nodes restart together with their data, which takes a bootstrap.
    FullRestart,
    /// Clients each lose a different node for good, and a node restarts.
    DifferentNodes,
    /// For a while, one of a client's addresses leads to another node's server (R29).
    Misroute,
    /// Some nodes lose their votes without a restart, as during a backup.
    LostVotes,
    /// Every node moves to a promoted replica, and one host then reaches only the originals.
    StaleHost,
}

/// Seeds with schedules that few others draw: an original at a cached address, a conflict, a key whose grant had no
/// reply, and a crash of all nodes between a release and its tombstones. A new episode must leave them as they are.
pub(super) const RARE_SEEDS: [u64; 4] = [66, 1_125, 1_387, 2_560];

impl Episode {
    pub(crate) const ALL: [Self; 11] = [
        Self::SlowRelease,
        Self::ResentGrant,
        Self::Partition,
        Self::MoveOne,
        Self::MoveAll,
        Self::RollingRestart,
        Self::FullRestart,
        Self::DifferentNodes,
        Self::Misroute,
        Self::LostVotes,
        Self::StaleHost,
    ];

    /// Restarts come late, because they spread a leftover key until it blocks its lock.
    pub(super) fn draw(seed: u64, rng: &mut fastrand::Rng) -> Vec<Self> {
        let early = [Self::SlowRelease, Self::ResentGrant, Self::Partition];
        let count = if rng.u8(..6) == 0 { 2 } else { 1 };
        let mut episodes: Vec<_> = (0..count).filter_map(|_| rng.choice(early)).collect();
        episodes.extend(match rng.u8(..32) {
            0 | 1 => Some(Self::MoveOne),
            2 => Some(Self::MoveAll),
            _ => None,
        });
        episodes.extend(match rng.u8(..6) {
            0 => Some(Self::RollingRestart),
            1 | 2 => Some(Self::FullRestart),
            _ => None,
        });
        episodes.extend((rng.u8(..5) == 0).then_some(Self::DifferentNodes));
        // Chosen without a draw, which would change the runs of pinned seeds.
        match seed % 16 {
            _ if RARE_SEEDS.contains(&seed) => {}
            4 | 12 => episodes.insert(0, Self::Misroute),
            1 => {
                // A node may be moved only while the others vote.
                episodes.retain(|episode| !matches!(episode, Self::MoveOne | Self::MoveAll));
                episodes.insert(0, Self::LostVotes);
            }
            7 => episodes = vec![Self::StaleHost],
            _ => {}
        }
        episodes
    }

    pub(super) fn run(self, deployment: &mut Deployment) {
        let (name, client, nodes) =
            (deployment.new_name(), deployment.any_current_client(), deployment.shuffled_nodes());
        deployment.harness.world.log_fault(deployment.clients[client].host, format!("{self:?} on {name}"));
        match self {
            Self::SlowRelease => slow_release(deployment, &name, client, &nodes),
            Self::ResentGrant => resent_grant(deployment, &name, client, &nodes),
            Self::Partition => partition(deployment, &name),
            Self::MoveOne | Self::MoveAll => {
                let stale_route = StaleRoute::draw(&mut deployment.rng);
                for node in &nodes[..if self == Self::MoveOne { 1 } else { nodes.len() }] {
                    moves::move_node(deployment, &name, *node, client, stale_route);
                }
            }
            Self::RollingRestart => {
                for node in nodes {
                    deployment.contend(&name);
                    deployment.restart(node);
                    deployment.await_vote(client, node);
                }
            }
            Self::Misroute => misroute(deployment, &name, client, &nodes),
            Self::LostVotes => lost_votes(deployment, &name, &nodes),
            Self::StaleHost => moves::stale_host(deployment, &name, client, &nodes),
            Self::FullRestart => full_restart(deployment, &name),
            Self::DifferentNodes => different_nodes(deployment, &name, &nodes),
        }
    }
}

fn slow_release(deployment: &mut Deployment, name: &str, holder: usize, nodes: &[usize]) {
    let guard = deployment.acquire(holder, name);
    deployment.run_up_to(SECOND / 5);
    for node in &nodes[1..=deployment.rng.usize(1..nodes.len())] {
        deployment.inject(holder, *node, Fault::Held);
    }
    let delay = if deployment.rng.bool() { Duration::ZERO } else { deployment.random_duration(SECOND) };
    deployment.release(holder, guard, delay);
    deployment.contend(name);
    deployment.run_up_to(SECOND / 5);
    deployment.restart(nodes[0]);
    deployment.generate_traffic((holder + 1) % CLIENTS);
    deployment.run_up_to(SECOND * 3 / 2);
    deployment.repair_links();
}

fn resent_grant(deployment: &mut Deployment, name: &str, client: usize, nodes: &[usize]) {
    deployment.finish_calls();
    // The driver suspects a connection that has been idle for a second.
    deployment.harness.run_for(SECOND * 6 / 5);
    for node in &nodes[..deployment.rng.usize(1..=nodes.len())] {
        deployment.inject(client, *node, Fault::Stuck);
    }
    let (guard, delay) = (deployment.acquire(client, name), deployment.random_duration(SECOND));
    deployment.release(client, guard, delay);
    deployment.contend(name);
    deployment.run_up_to(SECOND * 2);
    deployment.repair_links();
}

fn partition(deployment: &mut Deployment, name: &str) {
    (0..CLIENTS).for_each(|client| deployment.compete(client, name));
    for _ in 0..deployment.rng.usize(1..=deployment.servers.len() + 1) {
        deployment.run_up_to(SECOND / 4);
        let (client, node, fault) =
            (deployment.any_client(), deployment.any_node(), deployment.rng.usize(..Fault::ALL.len()));
        deployment.inject(client, node, Fault::ALL[fault]);
    }
    if deployment.rng.bool() {
        let node = deployment.any_node();
        deployment.restart(node);
    }
    deployment.contend(name);
    deployment.run_up_to(SECOND * 2);
    deployment.repair_links();
}

fn misroute(deployment: &mut Deployment, name: &str, client: usize, nodes: &[usize]) {
    let (host, address) = (deployment.clients[client].host, deployment.addresses[nodes[0]]);
    let (own, other) = (deployment.servers[nodes[0]], deployment.servers[nodes[1]]);
    let mut guard = deployment.acquire(client, name);
    match deployment.rng.u8(..3) {
        0 => {
            // The client is left with the minority that a break has missed.
            let (operator, name) = ((client + 1) % CLIENTS, name.to_owned());
            let (minority, rest) = nodes[1..].split_at(deployment.spare());
            minority.iter().for_each(|node| deployment.inject(operator, *node, Fault::Refused));
            rest.iter().for_each(|node| deployment.inject(client, *node, Fault::Refused));
            deployment
                .harness
                .call(&deployment.clients[operator], async move |caller| caller.break_lock(&name).await);
        }
        1 => {
            // The address moves at about the time of a join.
            let node = deployment.any_node();
            deployment.restart(node);
            deployment.generate_traffic(client);
        }
        _ => deployment.contend(name),
    }
    deployment.run_up_to(SECOND / 2);
    deployment.harness.world.route(host, address, other);
    deployment.harness.world.reset_connections(own);
    deployment.generate_traffic(client);
    deployment.run_up_to(SECOND / 2);
    if let Some(held) = guard {
        guard = deployment.harness.call(&deployment.clients[client], async |_| {
            _ = held.extend(TTL).await;
            Some(held)
        });
    }
    let delay = deployment.random_duration(SECOND);
    deployment.release(client, guard, delay);
    deployment.contend(name);
    deployment.run_up_to(SECOND * 2);
    deployment.harness.world.route(host, address, own);
    deployment.harness.world.reset_connections(other);
    deployment.harness.run_for(SECOND / 10);
    deployment.repair_links();
}

fn lost_votes(deployment: &mut Deployment, name: &str, nodes: &[usize]) {
    deployment.contend(name);
    for node in &nodes[..deployment.rng.usize(1..=nodes.len())] {
        deployment.run_up_to(SECOND / 2);
        let server = deployment.servers[*node];
        deployment.harness.world.change_replication_id(server);
    }
    // A new client begins with a handshake, so it notices at once.
    let client = deployment.any_client();
    deployment.redeploy(client);
    deployment.generate_traffic(client);
    deployment.run_up_to(SECOND);
}

fn full_restart(deployment: &mut Deployment, name: &str) {
    deployment.contend(name);
    deployment.run_up_to(SECOND);
    deployment.servers.iter().for_each(|server| deployment.harness.world.crash(Host::Node(*server)));
    deployment.run_up_to(SECOND / 5);
    deployment.servers.iter().for_each(|server| deployment.harness.world.restart(Host::Node(*server)));
}

fn different_nodes(deployment: &mut Deployment, name: &str, nodes: &[usize]) {
    deployment.contend(name);
    for (client, node) in nodes.iter().enumerate().take(deployment.rng.usize(2..=CLIENTS)) {
        let fault = if deployment.rng.bool() { Fault::Partitioned } else { Fault::Refused };
        deployment.inject(client, *node, fault);
    }
    let node = deployment.any_node();
    deployment.restart(node);
}
