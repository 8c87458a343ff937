//! The faults of a progress run. An episode fixes their kind, and draws their targets and timing.

use std::time::Duration;

use super::fleet::{CLIENTS, Fault, Fleet, TTL};
use super::moves::{self, Access};
use crate::stage::SECOND;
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
    /// Each node does so in turn.
    MoveAll,
    RollingRestart,
    /// All nodes restart together with their data, which takes a bootstrap.
    FullRestart,
    /// Clients each lose a different node for good, and a node restarts.
    DifferentNodes,
    /// For a while, one of a client's addresses leads to another node's server (R29).
    Misroute,
}

impl Episode {
    pub(crate) const ALL: [Self; 9] = [
        Self::SlowRelease,
        Self::ResentGrant,
        Self::Partition,
        Self::MoveOne,
        Self::MoveAll,
        Self::RollingRestart,
        Self::FullRestart,
        Self::DifferentNodes,
        Self::Misroute,
    ];

    /// Restarts come late, because they spread a leftover key until it blocks its lock.
    pub(super) fn draw(seed: u64, dice: &mut fastrand::Rng) -> Vec<Self> {
        let early = [Self::SlowRelease, Self::ResentGrant, Self::Partition];
        let count = if dice.u8(..6) == 0 { 2 } else { 1 };
        let mut episodes: Vec<_> = (0..count).filter_map(|_| dice.choice(early)).collect();
        episodes.extend(match dice.u8(..32) {
            0 | 1 => Some(Self::MoveOne),
            2 => Some(Self::MoveAll),
            _ => None,
        });
        episodes.extend(match dice.u8(..6) {
            0 => Some(Self::RollingRestart),
            1 | 2 => Some(Self::FullRestart),
            _ => None,
        });
        episodes.extend((dice.u8(..5) == 0).then_some(Self::DifferentNodes));
        // Chosen without a draw, which would change the runs of pinned seeds.
        if seed % 8 == 4 {
            episodes.insert(0, Self::Misroute);
        }
        episodes
    }

    pub(super) fn play(self, fleet: &mut Fleet) {
        let (name, client, nodes) = (fleet.new_name(), fleet.any_current_client(), fleet.shuffled_nodes());
        fleet.stage.world.fault(fleet.clients[client].host, format!("{self:?} on {name}"));
        match self {
            Self::SlowRelease => slow_release(fleet, &name, client, &nodes),
            Self::ResentGrant => resent_grant(fleet, &name, client, &nodes),
            Self::Partition => partition(fleet, &name),
            Self::MoveOne | Self::MoveAll => {
                let access = Access::draw(&mut fleet.dice);
                for node in &nodes[..if self == Self::MoveOne { 1 } else { nodes.len() }] {
                    moves::move_node(fleet, &name, *node, client, access);
                }
            }
            Self::RollingRestart => {
                for node in nodes {
                    fleet.contend(&name);
                    fleet.restart(node);
                    fleet.await_vote(client, node);
                }
            }
            Self::Misroute => misroute(fleet, &name, client, &nodes),
            Self::FullRestart => full_restart(fleet, &name),
            Self::DifferentNodes => different_nodes(fleet, &name, &nodes),
        }
    }
}

fn slow_release(fleet: &mut Fleet, name: &str, holder: usize, nodes: &[usize]) {
    let guard = fleet.acquire(holder, name);
    fleet.pass_up_to(SECOND / 5);
    for node in &nodes[1..=fleet.dice.usize(1..nodes.len())] {
        fleet.inject(holder, *node, Fault::Held);
    }
    let delay = if fleet.dice.bool() { Duration::ZERO } else { fleet.up_to(SECOND) };
    fleet.release(holder, guard, delay);
    fleet.contend(name);
    fleet.pass_up_to(SECOND / 5);
    fleet.restart(nodes[0]);
    fleet.touch((holder + 1) % CLIENTS);
    fleet.pass_up_to(SECOND * 3 / 2);
    fleet.mend_links();
}

fn resent_grant(fleet: &mut Fleet, name: &str, client: usize, nodes: &[usize]) {
    fleet.finish_calls();
    // The driver suspects a connection that has been idle for a second.
    fleet.stage.pass(SECOND * 6 / 5);
    for node in &nodes[..fleet.dice.usize(1..=nodes.len())] {
        fleet.inject(client, *node, Fault::Stuck);
    }
    let (guard, delay) = (fleet.acquire(client, name), fleet.up_to(SECOND));
    fleet.release(client, guard, delay);
    fleet.contend(name);
    fleet.pass_up_to(SECOND * 2);
    fleet.mend_links();
}

fn partition(fleet: &mut Fleet, name: &str) {
    const FAULTS: [Fault; 5] = [Fault::Cut, Fault::Refused, Fault::RepliesLost, Fault::Held, Fault::Stuck];
    (0..CLIENTS).for_each(|client| fleet.compete(client, name));
    for _ in 0..fleet.dice.usize(1..=fleet.servers.len() + 1) {
        fleet.pass_up_to(SECOND / 4);
        let (client, node, fault) = (fleet.any_client(), fleet.any_node(), fleet.dice.usize(..FAULTS.len()));
        fleet.inject(client, node, FAULTS[fault]);
    }
    if fleet.dice.bool() {
        let node = fleet.any_node();
        fleet.restart(node);
    }
    fleet.contend(name);
    fleet.pass_up_to(SECOND * 2);
    fleet.mend_links();
}

fn misroute(fleet: &mut Fleet, name: &str, client: usize, nodes: &[usize]) {
    let (host, address) = (fleet.clients[client].host, fleet.addresses[nodes[0]]);
    let (own, other) = (fleet.servers[nodes[0]], fleet.servers[nodes[1]]);
    let mut guard = fleet.acquire(client, name);
    match fleet.dice.u8(..3) {
        0 => {
            // The client is left with the minority that a break has missed.
            let (operator, name) = ((client + 1) % CLIENTS, name.to_owned());
            let (minority, rest) = nodes[1..].split_at(fleet.spare());
            minority.iter().for_each(|node| fleet.inject(operator, *node, Fault::Refused));
            rest.iter().for_each(|node| fleet.inject(client, *node, Fault::Refused));
            fleet.stage.call(&fleet.clients[operator], async move |caller| caller.break_lock(&name).await);
        }
        1 => {
            // The address moves at about the time of a join.
            let node = fleet.any_node();
            fleet.restart(node);
            fleet.touch(client);
        }
        _ => fleet.contend(name),
    }
    fleet.pass_up_to(SECOND / 2);
    fleet.stage.world.route(host, address, other);
    fleet.stage.world.reset_connections(own);
    fleet.touch(client);
    fleet.pass_up_to(SECOND / 2);
    if let Some(held) = guard {
        guard = fleet.stage.call(&fleet.clients[client], async |_| {
            _ = held.extend(TTL).await;
            Some(held)
        });
    }
    let delay = fleet.up_to(SECOND);
    fleet.release(client, guard, delay);
    fleet.contend(name);
    fleet.pass_up_to(SECOND * 2);
    fleet.stage.world.route(host, address, own);
    fleet.stage.world.reset_connections(other);
    fleet.stage.pass(SECOND / 10);
    fleet.mend_links();
}

fn full_restart(fleet: &mut Fleet, name: &str) {
    fleet.contend(name);
    fleet.pass_up_to(SECOND);
    fleet.servers.iter().for_each(|server| fleet.stage.world.crash(Host::Node(*server)));
    fleet.pass_up_to(SECOND / 5);
    fleet.servers.iter().for_each(|server| fleet.stage.world.restart(Host::Node(*server)));
}

fn different_nodes(fleet: &mut Fleet, name: &str, nodes: &[usize]) {
    fleet.contend(name);
    for (client, node) in nodes.iter().enumerate().take(fleet.dice.usize(2..=CLIENTS)) {
        let fault = if fleet.dice.bool() { Fault::Cut } else { Fault::Refused };
        fleet.inject(client, *node, fault);
    }
    let node = fleet.any_node();
    fleet.restart(node);
}
