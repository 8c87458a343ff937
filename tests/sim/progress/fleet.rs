//! The clients and servers of a progress run, and the actions from which its episodes are built.

use std::time::Duration;

use redfence::lock::ReleaseOutcome;
use redfence::lock::clock::Clock;
use redfence::{LockBuilder, LockGuard};
use redfence_proto::Quorum;
use redfence_proto::mutant::Mutants;

use crate::scripted::shape;
use crate::stage::{Client, Pending, SECOND, Stage};
use crate::world::{Host, PORT, Shape};

pub(super) const CLIENTS: usize = 3;

/// The clients' `max_rejoin_wait`.
pub(super) const CAP: Duration = Duration::from_secs(2);

pub(super) const TTL: Duration = Duration::from_secs(3_600);
const TICK: Duration = Duration::from_millis(20);

pub(super) struct Fleet {
    pub(super) stage: Stage,
    pub(super) dice: fastrand::Rng,
    pub(super) clients: Vec<Client>,
    /// The latest server of each node.
    pub(super) servers: Vec<u8>,
    /// The list that a new client gets.
    pub(super) addresses: Vec<u8>,
    /// The client that has kept an earlier list.
    pub(super) outdated: Option<usize>,
    /// Clients that were replaced. They stay alive to finish their releases.
    retired: Vec<Client>,
    /// Calls that may still hold a lock.
    calls: Vec<Pending<()>>,
    /// The client and the node of each faulty link.
    faulty: Vec<(usize, usize)>,
    names: u32,
}

/// A fault of the link between a client and a node.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    Cut,
    Refused,
    RepliesLost,
    Held,
    /// Only the open connection is held.
    Stuck,
}

impl Fleet {
    /// Returns once every client is connected to voting nodes.
    pub(super) fn new(seed: u64, mutants: Mutants) -> Self {
        let mut dice = fastrand::Rng::with_seed(seed ^ 0x7072_6f67);
        let nodes = if dice.u8(..4) == 0 { 5 } else { 3 };
        let (latency, node_timeout) = (TICK * dice.u32(1..=3), if dice.bool() { 500 } else { 1_500 });
        let mut shape = Shape { seed, nodes, tick: TICK, latency, ..shape(CLIENTS, 1, node_timeout) };
        (shape.lock.ttl, shape.lock.cap, shape.lock.mutants) = (TTL, CAP, mutants);
        let servers: Vec<_> = (0..nodes as u8).collect();
        let (stage, addresses) = (Stage::shaped(shape), servers.clone());
        let (clients, outdated, retired, calls, faulty, names) = Default::default();
        let mut fleet =
            Self { stage, dice, clients, servers, addresses, outdated, retired, calls, faulty, names };
        fleet.clients = (0..CLIENTS).map(|_| fleet.stage.client(fleet.settings())).collect();
        fleet.stage.finish(&Stage::join(&fleet.clients[0], |_| {}));
        (0..CLIENTS).for_each(|client| fleet.touch(client));
        fleet.finish_calls();
        fleet
    }

    fn settings(&self) -> impl FnOnce(LockBuilder) -> LockBuilder + use<> {
        let url = |address: &u8| format!("redis://{}:{PORT}", Host::Node(*address));
        let urls: Vec<_> = self.addresses.iter().map(url).collect();
        let node_timeout = self.stage.world.shape.lock.node_timeout;
        move |builder| builder.nodes(urls).ttl(TTL).node_timeout(node_timeout).max_rejoin_wait(CAP)
    }

    /// Replaces a client with one that has the current list and no connections.
    pub(super) fn redeploy(&mut self, client: usize) {
        let new = self.stage.client_on(client as u8, self.settings());
        self.retired.push(std::mem::replace(&mut self.clients[client], new));
    }

    pub(super) fn any_client(&mut self) -> usize {
        self.dice.usize(..CLIENTS)
    }

    /// A client whose list is up to date.
    pub(super) fn any_current_client(&mut self) -> usize {
        let client = self.any_client();
        if self.outdated == Some(client) { (client + 1) % CLIENTS } else { client }
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.dice.usize(..self.servers.len())
    }

    /// All nodes in a random order.
    pub(super) fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut nodes: Vec<_> = (0..self.servers.len()).collect();
        self.dice.shuffle(&mut nodes);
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

    pub(super) fn up_to(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.dice.f64())
    }

    pub(super) fn pass_up_to(&mut self, longest: Duration) {
        let span = self.up_to(longest);
        self.stage.pass(span);
    }

    pub(super) fn acquire(&mut self, client: usize, name: &str) -> Option<LockGuard> {
        let request = name.to_owned();
        let call = &self.clients[client].start(async move |caller| caller.locks.try_acquire(&request).await);
        self.stage.finish(call).ok()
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
    pub(super) fn touch(&mut self, client: usize) {
        self.calls.push(self.clients[client].start(async move |caller| {
            if let Ok(guard) = caller.locks.try_acquire(&format!("own-{client}")).await {
                guard.release().await;
            }
        }));
    }

    /// Starts a call that waits for the lock, may extend it, and releases or drops its guard.
    pub(super) fn compete(&mut self, client: usize, name: &str) {
        let (delay, hold) = (self.up_to(SECOND / 2), self.up_to(SECOND / 2));
        let (name, extends, drops) = (name.to_owned(), self.dice.u8(..4) == 0, self.dice.u8(..4) == 0);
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

    /// The same with a portable lease, whose release the caller repeats while its outcome is unknown.
    fn compete_portably(&mut self, client: usize, name: &str) {
        let (name, hold) = (name.to_owned(), self.up_to(SECOND / 2));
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
            match self.dice.u8(..8) {
                0 => self.compete_portably(client, name),
                1..4 => self.compete(client, name),
                _ => {}
            }
        }
    }

    /// Returns when every owner has released its lock.
    pub(super) fn finish_calls(&mut self) {
        self.calls.drain(..).for_each(|call| self.stage.finish(&call));
    }

    /// Restarts a node. It may lose its data if all nodes vote.
    pub(super) fn restart(&mut self, node: usize) {
        let (server, world) = (self.servers[node], &mut self.stage.world);
        if self.dice.u8(..3) == 0 && self.servers.iter().all(|server| world.votes(*server)) {
            world.wipe(server);
        }
        world.crash(Host::Node(server));
        self.pass_up_to(SECOND / 5);
        self.stage.world.restart(Host::Node(server));
        self.stage.pass(TICK * 3);
    }

    /// Lets a client notice the node, and waits a few seconds at most for its vote.
    pub(super) fn await_vote(&mut self, client: usize, node: usize) {
        let server = self.servers[node];
        for _ in 0..3 {
            self.touch(client);
            if self.stage.world.run_until(SECOND * 3 / 2, |world| world.votes(server)) {
                return;
            }
        }
    }

    /// Does nothing if the link already has a fault.
    pub(super) fn inject(&mut self, client: usize, node: usize, fault: Fault) {
        if self.faulty.contains(&(client, node)) {
            return;
        }
        self.faulty.push((client, node));
        let (world, host) = (&mut self.stage.world, self.clients[client].host);
        let server = Host::Node(self.servers[node]);
        match fault {
            Fault::Cut => world.cut(host, server),
            Fault::Refused => world.refuse(host, self.addresses[node], true),
            Fault::RepliesLost => world.cut_one_way(server, host),
            Fault::Held => world.hold(host, server),
            Fault::Stuck => world.straggle(host, server),
        }
    }

    /// Whether every link works.
    pub(super) fn is_connected(&self) -> bool {
        self.faulty.is_empty()
    }

    pub(super) fn mend_links(&mut self) {
        for (client, node) in self.faulty.drain(..) {
            let host = self.clients[client].host;
            self.stage.world.refuse(host, self.addresses[node], false);
            self.stage.world.mend(host, Host::Node(self.servers[node]));
        }
    }
}
