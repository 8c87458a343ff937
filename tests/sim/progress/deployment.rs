//! The clients and servers of a progress run, and the actions from which its episodes are built.

use std::time::Duration;

use redfence::lock::ReleaseOutcome;
use redfence::lock::clock::Clock;
use redfence::{LockBuilder, LockGuard};
use redfence_proto::Quorum;
use redfence_proto::mutant::Mutants;

use crate::harness::{Client, Harness, PendingCall, SECOND};
use crate::scripted::world_config;
use crate::world::{Host, PORT, WorldConfig, is_lua_seed};

pub(super) const CLIENTS: usize = 3;

/// The clients' `max_rejoin_wait`.
pub(super) const QUARANTINE_CAP: Duration = Duration::from_secs(2);

pub(super) const TTL: Duration = Duration::from_secs(3_600);
const TICK: Duration = Duration::from_millis(20);

pub(super) struct Deployment {
    pub(super) harness: Harness,
    pub(super) rng: fastrand::Rng,
    pub(super) clients: Vec<Client>,
    /// The latest server of each node.
    pub(super) servers: Vec<u8>,
    /// The node list that a new client gets.
    pub(super) addresses: Vec<u8>,
    /// The client that has kept an earlier node list.
    pub(super) outdated: Option<usize>,
    /// Clients that were replaced. They stay alive to finish their releases.
    retired: Vec<Client>,
    /// Calls that may still hold a lock.
    calls: Vec<PendingCall<()>>,
    /// The client and the node of each faulty link.
    faulty_links: Vec<(usize, usize)>,
    names: u32,
}

/// A fault of the link between a client and a node.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    Partitioned,
    Refused,
    RepliesLost,
    Held,
    /// Only the open connection is held.
    Stuck,
}

impl Fault {
    pub(super) const ALL: [Self; 5] =
        [Self::Partitioned, Self::Refused, Self::RepliesLost, Self::Held, Self::Stuck];
}

impl Deployment {
    /// Returns once every client is connected to voting nodes.
    pub(super) fn new(seed: u64, mutants: Mutants) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x7072_6f67);
        let nodes = if rng.u8(..4) == 0 { 5 } else { 3 };
        let (latency, node_timeout) = (TICK * rng.u32(1..=3), if rng.bool() { 500 } else { 1_500 });
        let mut world_config =
            WorldConfig { seed, nodes, tick: TICK, latency, ..world_config(CLIENTS, 1, node_timeout) };
        (world_config.lock.ttl, world_config.lock.max_rejoin_wait, world_config.lock.mutants) =
            (TTL, QUARANTINE_CAP, mutants);
        world_config.executes_lua = is_lua_seed(seed);
        let servers: Vec<_> = (0..nodes as u8).collect();
        let (harness, addresses) = (Harness::with_config(world_config), servers.clone());
        let (clients, outdated, retired, calls, faulty_links, names) = Default::default();
        let mut deployment =
            Self { harness, rng, clients, servers, addresses, outdated, retired, calls, faulty_links, names };
        deployment.clients = (0..CLIENTS).map(|_| deployment.harness.client(deployment.settings())).collect();
        deployment.harness.finish(&Harness::join(&deployment.clients[0], |_| {}));
        (0..CLIENTS).for_each(|client| deployment.generate_traffic(client));
        deployment.finish_calls();
        deployment
    }

    fn settings(&self) -> impl FnOnce(LockBuilder) -> LockBuilder + use<> {
        let url = |address: &u8| format!("redis://{}:{PORT}", Host::Node(*address));
        let urls: Vec<_> = self.addresses.iter().map(url).collect();
        let node_timeout = self.harness.world.config.lock.node_timeout;
        move |builder| builder.nodes(urls).ttl(TTL).node_timeout(node_timeout).max_rejoin_wait(QUARANTINE_CAP)
    }

    /// Replaces a client with one that has the current list and no connections.
    pub(super) fn redeploy(&mut self, client: usize) {
        let new = self.harness.client_on(client as u8, self.settings());
        self.retired.push(std::mem::replace(&mut self.clients[client], new));
    }

    pub(super) fn any_client(&mut self) -> usize {
        self.rng.usize(..CLIENTS)
    }

    /// A client whose list is up to date.
    pub(super) fn any_current_client(&mut self) -> usize {
        let client = self.any_client();
        if self.outdated == Some(client) { (client + 1) % CLIENTS } else { client }
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.rng.usize(..self.servers.len())
    }

    /// All nodes in a random order.
    pub(super) fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut nodes: Vec<_> = (0..self.servers.len()).collect();
        self.rng.shuffle(&mut nodes);
        nodes
    }

    /// The size of the largest minority.
    pub(super) fn spare(&self) -> usize {
        Quorum::of(self.servers.len()).spare()
    }

    pub(super) fn new_name(&mut self) -> String {
        self.names += 1;
        format!("job-{}", self.names)
    }

    pub(super) fn random_duration(&mut self, max: Duration) -> Duration {
        max.mul_f64(self.rng.f64())
    }

    pub(super) fn run_up_to(&mut self, max: Duration) {
        let duration = self.random_duration(max);
        self.harness.run_for(duration);
    }

    pub(super) fn acquire(&mut self, client: usize, name: &str) -> Option<LockGuard> {
        let request = name.to_owned();
        let call = &self.clients[client].start(async move |caller| caller.locks.try_acquire(&request).await);
        self.harness.finish(call).ok()
    }

    /// Starts a release after this delay.
    pub(super) fn release(&mut self, client: usize, guard: Option<LockGuard>, delay: Duration) {
        let Some(guard) = guard else { return };
        self.calls.push(self.clients[client].start(async move |caller| {
            caller.clock.sleep(delay).await;
            guard.release().await;
        }));
    }

    /// Starts an attempt on the client's own lock, through which it notices nodes that must join.
    pub(super) fn generate_traffic(&mut self, client: usize) {
        self.calls.push(self.clients[client].start(async move |caller| {
            if let Ok(guard) = caller.locks.try_acquire(&format!("own-{client}")).await {
                guard.release().await;
            }
        }));
    }

    /// Starts a call that waits for the lock, may extend it, and releases or drops its guard.
    pub(super) fn compete(&mut self, client: usize, name: &str) {
        let (delay, hold) = (self.random_duration(SECOND / 2), self.random_duration(SECOND / 2));
        let (name, extends, drops) = (name.to_owned(), self.rng.u8(..4) == 0, self.rng.u8(..4) == 0);
        self.calls.push(self.clients[client].start(async move |caller| {
            caller.clock.sleep(delay).await;
            let Ok(guard) = caller.locks.acquire_timeout(&name, SECOND).await else { return };
            caller.clock.sleep(hold).await;
            if extends {
                _ = guard.extend(TTL).await;
            }
            if !drops {
                guard.release().await;
            }
        }));
    }

    /// Like [`compete`](Self::compete) with a portable lease. The release is repeated while its outcome is
    /// unknown.
    fn compete_portably(&mut self, client: usize, name: &str) {
        let (name, hold) = (name.to_owned(), self.random_duration(SECOND / 2));
        self.calls.push(self.clients[client].start(async move |caller| {
            let Ok(lease) = caller.locks.lock(&name).timeout(SECOND).acquire_portable().await else { return };
            caller.clock.sleep(hold).await;
            if !caller.release(&lease).await {
                while lease.release().await.outcome == ReleaseOutcome::Unknown {
                    caller.clock.sleep(SECOND).await;
                }
            }
        }));
    }

    /// Each client competes for the lock with a probability of one half.
    pub(super) fn contend(&mut self, name: &str) {
        for client in 0..CLIENTS {
            match self.rng.u8(..8) {
                0 => self.compete_portably(client, name),
                1..4 => self.compete(client, name),
                _ => {}
            }
        }
    }

    /// Returns when every owner has released its lock.
    pub(super) fn finish_calls(&mut self) {
        self.calls.drain(..).for_each(|call| self.harness.finish(&call));
    }

    /// Restarts a node. It may lose its data if all nodes vote.
    pub(super) fn restart(&mut self, node: usize) {
        let (server, world) = (self.servers[node], &mut self.harness.world);
        if self.rng.u8(..3) == 0 && self.servers.iter().all(|server| world.has_vote(*server)) {
            world.wipe(server);
        }
        world.crash(Host::Node(server));
        self.run_up_to(SECOND / 5);
        self.harness.world.restart(Host::Node(server));
        self.harness.run_for(TICK * 3);
    }

    /// Lets a client notice the node, and waits a few seconds at most for its vote.
    pub(super) fn await_vote(&mut self, client: usize, node: usize) {
        let server = self.servers[node];
        for _ in 0..3 {
            self.generate_traffic(client);
            if self.harness.world.run_until(SECOND * 3 / 2, |world| world.has_vote(server)) {
                return;
            }
        }
    }

    /// Does nothing if the link already has a fault.
    pub(super) fn inject(&mut self, client: usize, node: usize, fault: Fault) {
        if self.faulty_links.contains(&(client, node)) {
            return;
        }
        self.faulty_links.push((client, node));
        let (world, host) = (&mut self.harness.world, self.clients[client].host);
        let server = Host::Node(self.servers[node]);
        match fault {
            Fault::Partitioned => world.partition(host, server),
            Fault::Refused => world.refuse(host, self.addresses[node], true),
            Fault::RepliesLost => world.partition_one_way(server, host),
            Fault::Held => world.hold(host, server),
            Fault::Stuck => world.stall_connection(host, server),
        }
    }

    /// Whether every link works.
    pub(super) fn is_connected(&self) -> bool {
        self.faulty_links.is_empty()
    }

    pub(super) fn repair_links(&mut self) {
        for (client, node) in self.faulty_links.drain(..) {
            let host = self.clients[client].host;
            self.harness.world.refuse(host, self.addresses[node], false);
            self.harness.world.repair(host, Host::Node(self.servers[node]));
        }
    }
}
