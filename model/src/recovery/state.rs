//! The state of the model, and the steps of its servers, attempts and joins.

use redfence_proto::{FencingToken, NodeId, NodeSet, Owner};

use super::attempt::{Attempt, Delivery};
use super::join::Join;
use super::server::Server;
use super::setup::{Beginning, Budget, CLIENTS, Network, RecoveryModel};
use super::shared::Shared;

/// The servers, the clients' machines, and what the properties need of the history.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(super) servers: Vec<Shared<Server>>,
    pub(super) attempts: [Option<Shared<Attempt>>; CLIENTS],
    pub(super) joins: [Option<Shared<Join>>; CLIENTS],
    pub(super) budget: Budget,
    /// The largest epoch that a server has seen.
    pub(super) last_epoch: u64,
    /// The joins that began after the last fault and changed an epoch. Counted only where it is bounded.
    pub(super) changes: u8,
    /// The token that each client has won.
    pub(super) tokens: [Option<FencingToken>; CLIENTS],
    pub(super) misordered: bool,
}

/// The owner of a client's attempt.
pub(super) fn owner(client: usize) -> Owner {
    Owner::from_bits(client as u128 + 1)
}

impl State {
    /// A cluster after its bootstrap.
    pub(super) fn new(model: &RecoveryModel) -> Self {
        let mut state = Self {
            servers: vec![Shared::new(Server::default()); model.nodes],
            attempts: [None, None],
            joins: [None, None],
            budget: model.budget,
            last_epoch: 0,
            changes: 0,
            tokens: [None; CLIENTS],
            misordered: false,
        };
        let model = &RecoveryModel { network: Network::Complete, ..*model };
        state.join_at_once(model, 0);
        let (all, last) = (model.config().quorum.all(), model.nodes - 1);
        match model.beginning {
            Beginning::Free => {}
            Beginning::Held => assert!(state.acquire_at_once(model, 0, owner(0), all), "the lock is free"),
            Beginning::Raising => {
                state.acquire(model, 0, owner(0));
                state.deliver(model, 0, last, Delivery::Answered);
                state.restart_and_raise(model, 1);
            }
            Beginning::Raised => state.restart_and_raise(model, last),
            Beginning::KeysCopied(clients) => {
                state.restart_and_raise(model, last);
                for client in 0..clients {
                    state.acquire(model, client, owner(client));
                    state.deliver(model, client, client, Delivery::Answered);
                }
                state.finish_join(model, 1);
            }
        }
        Self { changes: 0, ..state }
    }

    /// Restarts the last node, and runs B's join until it has raised the first `count` nodes.
    fn restart_and_raise(&mut self, model: &RecoveryModel, count: usize) {
        let last = model.nodes - 1;
        self.restart(model, last);
        self.begin_join(model, 1);
        let (claimed, probed) = (NodeSet::only(NodeId::new(last)), model.config().quorum.all());
        for nodes in [claimed, probed, (0..count).map(NodeId::new).collect()] {
            self.ask(model, 1, nodes);
        }
        assert_eq!(self.servers[0].epoch(), Some(2), "node 0 is raised");
    }

    /// Whether the client has started, which B does only once its copy exists.
    pub(super) fn has_started(&self, model: &RecoveryModel, client: usize) -> bool {
        model.server(client, model.nodes - 1).is_none_or(|server| server < self.servers.len())
    }

    pub(super) fn may_restart(&self, model: &RecoveryModel, node: usize) -> bool {
        let keeps_quorum = |client| {
            let others =
                (0..model.nodes).filter(|&other| other != node && model.server(client, other).is_some());
            let voters = others.filter(|&other| self.servers[other].epoch().is_some());
            model.config().quorum.is_reached_by(voters.count())
        };
        self.budget.restarts > 0 && (0..CLIENTS).all(keeps_quorum)
    }

    /// Requests that have not arrived reach the new incarnation, except those on abandoned connections.
    pub(super) fn restart(&mut self, model: &RecoveryModel, node: usize) {
        let server =
            if model.wipes { Server::default() } else { self.servers[node].restarted(model.mutants) };
        self.servers[node] = Shared::new(server);
        self.reset_changes();
    }

    pub(super) fn copy(&mut self, model: &RecoveryModel) {
        self.servers.push(Shared::new(self.servers[model.nodes - 1].restarted(model.mutants)));
    }

    pub(super) fn arrive_late(&mut self, model: &RecoveryModel, server: usize, index: usize) {
        self.servers[server].change(|server| {
            let operation = server.late.remove(index);
            server.perform(operation, model.mutants);
        });
    }
}
