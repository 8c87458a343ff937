//! Moves a node to a copy of its server, while one client goes on using the original.

use std::time::Duration;

use super::fleet::{CLIENTS, Fault, Fleet};
use crate::stage::SECOND;

/// How the stale client reaches the original.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Access {
    /// The address leads to the copy, but the client's connection stays open.
    OpenConnection,
    /// For a while, its host also resolves the address to the original.
    CachedAddress,
    /// The copy has a new address, which the client's list lacks.
    OldList,
}

impl Access {
    pub(super) fn draw(dice: &mut fastrand::Rng) -> Self {
        [Self::OpenConnection, Self::CachedAddress, Self::OldList][dice.usize(..3)]
    }
}

pub(super) fn move_node(fleet: &mut Fleet, name: &str, node: usize, stale: usize, access: Access) {
    let rival = (stale + 1) % CLIENTS;
    fleet
        .stage
        .world
        .fault(fleet.clients[stale].host, format!("keeps the original of node {node}: {access:?}"));
    fleet.contend(name);
    fleet.pass_up_to(SECOND / 2);
    let copy = fleet.stage.world.copy_server(fleet.servers[node]);
    fleet.pass_up_to(SECOND / 2);
    fleet.servers[node] = copy;
    if access == Access::OldList {
        (fleet.addresses[node], fleet.outdated) = (copy, Some(stale));
    }
    for client in 0..CLIENTS {
        if client != stale || access == Access::OpenConnection {
            fleet.stage.world.route(fleet.clients[client].host, fleet.addresses[node], copy);
        }
        if client != stale {
            fleet.redeploy(client);
        }
    }
    fleet.await_vote(rival, node);
    fleet.touch(stale);
    fleet.pass_up_to(SECOND);

    // If both servers count, the two clients have quorums that share no server.
    let others = fleet.shuffled_nodes().into_iter().filter(|other| *other != node);
    others.take(fleet.spare()).for_each(|other| fleet.inject(stale, other, Fault::Held));
    let guards = [stale, rival, rival].map(|client| (client, fleet.acquire(client, name)));
    fleet.mend_links();
    guards.into_iter().for_each(|(client, guard)| fleet.release(client, guard, Duration::ZERO));
    fleet.stage.world.route(fleet.clients[stale].host, fleet.addresses[node], copy);
}
