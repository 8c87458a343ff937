//! The state of the model, and the steps of its servers, attempts and joins.

use std::hash::Hash;

use redfence_proto::redlock::{Event, Input, Reply, Session, invariants};
use redfence_proto::rejoin::{Command, History, Rejoin};
use redfence_proto::{FencingToken, NodeId, NodeSet, Owner, Round, Timestamp};

use super::attempt::{Attempt, Delivery};
use super::hashed::Hashed;
use super::join::Join;
use super::server::Server;
use super::setup::{Budget, CLIENTS, CheckedProperties, InitialState, Network, RecoveryModel};

/// The servers, the clients' machines, and what the properties need of the history.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(super) servers: Vec<Hashed<Server>>,
    pub(super) attempts: [Option<Hashed<Attempt>>; CLIENTS],
    pub(super) joins: [Option<Hashed<Join>>; CLIENTS],
    pub(super) budget: Budget,
    /// The largest epoch that a server has seen.
    pub(super) last_epoch: u64,
    /// The number of joins that began after the last fault and changed an epoch. They are counted only with
    /// `CheckedProperties::Epochs`.
    pub(super) epoch_changes: u8,
    /// The token that each client has won.
    pub(super) tokens: [Option<FencingToken>; CLIENTS],
    pub(super) token_order_violated: bool,
}

/// The owner of a client's attempt.
pub(super) fn owner(client: usize) -> Owner {
    Owner::from_bits(client as u128 + 1)
}

impl State {
    /// A cluster after its bootstrap.
    pub(super) fn new(model: &RecoveryModel) -> Self {
        let mut state = Self {
            servers: vec![Hashed::new(Server::default()); model.nodes],
            attempts: [None, None],
            joins: [None, None],
            budget: model.budget,
            last_epoch: 0,
            epoch_changes: 0,
            tokens: [None; CLIENTS],
            token_order_violated: false,
        };
        let has_moved = model.network == Network::Moved;
        let model = &RecoveryModel { network: Network::Complete, ..*model };
        state.join_at_once(model, 0);
        if has_moved {
            state.move_all(model);
        }
        let all = model.config().quorum.all();
        let last = model.nodes - 1;
        match model.initial_state {
            InitialState::Free => {}
            InitialState::Held => assert!(state.acquire_at_once(model, 0, owner(0), all), "the lock is free"),
            InitialState::Raising => {
                state.acquire(model, 0, owner(0));
                state.deliver(model, 0, last, Delivery::Answered);
                state.restart_and_raise(model, 1);
            }
            InitialState::Raised => state.restart_and_raise(model, last),
            InitialState::KeysCopied(clients) => {
                state.restart_and_raise(model, last);
                for client in 0..clients {
                    state.acquire(model, client, owner(client));
                    state.deliver(model, client, client, Delivery::Answered);
                }
                state.finish_join(model, 1);
            }
        }
        Self { epoch_changes: 0, ..state }
    }

    /// Moves each node in turn to a copy, which B rejoins. The originals keep running.
    fn move_all(&mut self, model: &RecoveryModel) {
        for node in 0..model.nodes {
            self.servers.push(self.servers[node].clone());
            self.servers[node] = Hashed::new(self.servers[node].restarted(model.mutants));
            self.join_at_once(model, 1);
            assert!(self.servers[node].epoch().is_some(), "the copy of node {node} has rejoined");
        }
    }

    /// Restarts the last node, and runs B's join until it has raised the first `count` nodes.
    fn restart_and_raise(&mut self, model: &RecoveryModel, count: usize) {
        let last = model.nodes - 1;
        self.restart(model, last);
        self.begin_join(model, 1);
        let claimed = NodeSet::only(NodeId::new(last));
        let probed = model.config().quorum.all();
        for nodes in [claimed, probed, (0..count).map(NodeId::new).collect()] {
            self.execute_commands(model, 1, nodes);
        }
        assert_eq!(self.servers[0].epoch(), Some(2), "node 0 is raised");
    }

    /// Whether the client has started. If B uses a copied server, it starts only once that copy exists.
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

    /// Restarts a node. Requests in flight reach the new incarnation, except those on abandoned connections.
    pub(super) fn restart(&mut self, model: &RecoveryModel, node: usize) {
        let server =
            if model.wipes { Server::default() } else { self.servers[node].restarted(model.mutants) };
        self.servers[node] = Hashed::new(server);
        self.reset_epoch_changes();
    }

    /// The voters that can lose their vote without a restart: the servers that have a copy, or will get one.
    pub(super) fn voting_originals(&self, model: &RecoveryModel) -> Vec<usize> {
        let is_copied = |node: &usize| model.server(0, *node) != model.server(1, *node);
        let originals = (0..model.nodes).filter(is_copied).filter_map(|node| model.server(0, node));
        originals.filter(|server| self.servers[*server].epoch().is_some()).collect()
    }

    pub(super) fn lose_vote(&mut self, model: &RecoveryModel, server: usize) {
        self.servers[server] = Hashed::new(self.servers[server].with_new_replication_id(model.mutants));
        self.reset_epoch_changes();
    }

    pub(super) fn copy(&mut self, model: &RecoveryModel) {
        self.servers.push(Hashed::new(self.servers[model.nodes - 1].restarted(model.mutants)));
    }

    pub(super) fn arrive_late(&mut self, model: &RecoveryModel, server: usize, index: usize) {
        self.servers[server].update(|server| {
            let operation = server.late.remove(index);
            server.perform(operation, model.mutants);
        });
    }
}

/// The steps of the clients' attempts.
impl State {
    pub(super) fn holds(&self, client: usize) -> bool {
        self.attempts[client].as_ref().is_some_and(|attempt| attempt.holds())
    }

    pub(super) fn acquire(&mut self, model: &RecoveryModel, client: usize, owner: Owner) {
        let config = model.config();
        let now = Timestamp::ORIGIN;
        let mut outputs = Vec::new();
        let session = Session::new(&config, owner, 0, now, &mut outputs);
        let before = self.tokens.into_iter().flatten().max();
        let overlaps_join = model.checks == CheckedProperties::Release && self.is_joining();
        let mut attempt =
            Attempt { session, now, requests: Vec::new(), max_earlier_token: before, overlaps_join };
        attempt.send(outputs);
        self.attempts[client] = Some(Hashed::new(attempt));
    }

    /// Runs an attempt whose requests arrive only at these nodes, and returns whether it has won.
    pub(super) fn acquire_at_once(
        &mut self,
        model: &RecoveryModel,
        client: usize,
        owner: Owner,
        nodes: NodeSet,
    ) -> bool {
        self.acquire(model, client, owner);
        while let Some(attempt) = &self.attempts[client]
            && let Some(node) = nodes.iter().find(|node| attempt.request(node.index()).is_some())
        {
            let is_reachable = model.server(client, node.index()).is_some();
            let delivery = if is_reachable { Delivery::Answered } else { Delivery::Refused };
            self.deliver(model, client, node.index(), delivery);
        }
        self.holds(client)
    }

    pub(super) fn deliver(&mut self, model: &RecoveryModel, client: usize, node: usize, delivery: Delivery) {
        let request = self.attempts[client].as_ref().and_then(|attempt| attempt.request(node));
        let Some((round, operation)) = request else { return };
        let reply = model.server(client, node).map_or(Reply::Refused, |server| {
            self.servers[server].update(|server| {
                server
                    .late
                    .extend(matches!(delivery, Delivery::Resent | Delivery::TimedOut).then_some(operation));
                match delivery {
                    Delivery::Answered | Delivery::Resent => server.perform(operation, model.mutants),
                    Delivery::TimedOut => Reply::Unknown,
                    Delivery::Refused => Reply::Refused,
                }
            })
        });
        if delivery == Delivery::Resent {
            self.drive(model, client, |_| Input::Resent(NodeId::new(node)));
        }
        // Tell the session that the node's epoch is new if the attempt has overlapped a join. This replaces
        // the real driver's rule, under which an epoch is new for a fixed time.
        let needs_new_epoch = self.attempts[client].as_ref().is_some_and(|attempt| {
            attempt.session.asks_for_new_epoch(&model.config()) && attempt.overlaps_join
        });
        if round == Round::Release && needs_new_epoch {
            self.drive(model, client, |_| Input::NewEpoch(NodeId::new(node)));
        }
        let overlaps =
            round == Round::Grant && model.checks == CheckedProperties::Release && self.is_joining();
        self.drive(model, client, |attempt| {
            attempt.overlaps_join |= overlaps;
            attempt.requests.remove(attempt.requests.partition_point(|request| request.0 < node));
            Input::Reply { node: NodeId::new(node), round, reply }
        });
    }

    fn is_joining(&self) -> bool {
        self.joins.iter().any(Option::is_some)
    }

    pub(super) fn release(&mut self, model: &RecoveryModel, client: usize) {
        self.drive(model, client, |_| Input::Release);
    }

    pub(super) fn wake(&mut self, model: &RecoveryModel, client: usize) {
        self.drive(model, client, |attempt| {
            attempt.now = attempt.timer(&model.config()).map_or(attempt.now, |at| at.max(attempt.now));
            Input::Wake
        });
    }

    /// Ends an attempt, and deletes its keys on all servers.
    pub(super) fn expire(&mut self, client: usize) {
        let Some(attempt) = self.attempts[client].take() else { return };
        for server in &mut self.servers {
            if server.node.state.lock.is_some_and(|(owner, _)| owner == attempt.session.owner()) {
                server.update(|server| server.node.state.expire());
            }
        }
    }

    /// Passes one input to a session, and acts on its events.
    fn drive(&mut self, model: &RecoveryModel, client: usize, input: impl FnOnce(&mut Attempt) -> Input) {
        let Some(attempt) = &mut self.attempts[client] else { return };
        let before = attempt.max_earlier_token;
        let events = attempt.update(|attempt| {
            let input = input(attempt);
            attempt.handle(&model.config(), input)
        });
        for event in events {
            match event {
                Event::Acquired { token: Some(token), .. } => {
                    let is_issued = self.tokens.contains(&Some(token));
                    self.token_order_violated |= invariants::token_order(token, is_issued, before).is_err();
                    self.tokens[client] = Some(token);
                }
                Event::Failed(_) if model.checks == CheckedProperties::Safety => self.expire(client),
                Event::Lost(_) => self.release(model, client),
                _ => {}
            }
        }
        self.attempts[client].take_if(|attempt| attempt.session.is_done() && attempt.requests.is_empty());
    }
}

/// The steps of the clients' joins.
impl State {
    /// Begins a join with its first probe, and returns whether it has anything to do.
    pub(super) fn begin_join(&mut self, model: &RecoveryModel, client: usize) -> bool {
        let epoch = self.joins.iter().flatten().map(|join| join.epoch).fold(self.last_epoch, u64::max) + 1;
        let (rejoin, step) = Rejoin::new(model.join_settings(client, epoch), Timestamp::ORIGIN);
        let counts_epoch_change = matches!(model.checks, CheckedProperties::Epochs(_));
        let mut join = Join { rejoin, epoch, pending: NodeSet::EMPTY, counts_epoch_change };
        join.apply_step(model, client, step);
        let nodes = join.pending;
        self.joins[client] = Some(Hashed::new(join));
        self.execute_commands(model, client, nodes);
        self.joins[client].is_some()
    }

    /// Runs a join to its end, and returns whether it had anything to do.
    pub(super) fn join_at_once(&mut self, model: &RecoveryModel, client: usize) -> bool {
        let is_needed = self.begin_join(model, client);
        self.finish_join(model, client);
        is_needed
    }

    pub(super) fn finish_join(&mut self, model: &RecoveryModel, client: usize) {
        while let Some(join) = &self.joins[client] {
            self.execute_commands(model, client, join.pending);
        }
    }

    /// These nodes execute their commands, and the join receives the responses.
    pub(super) fn execute_commands(&mut self, model: &RecoveryModel, client: usize, nodes: NodeSet) {
        let Some(mut join) = self.joins[client].take() else { return };
        join.update(|join| nodes.iter().for_each(|node| self.exchange(model, client, join, node)));
        self.joins[client] = Some(join).filter(|join| !join.pending.is_empty());
    }

    fn exchange(&mut self, model: &RecoveryModel, client: usize, join: &mut Join, node: NodeId) {
        let server = &mut self.servers[model.server(client, node.index()).expect("a reachable node")];
        let command = join.command(node.index());
        let before = server.epoch();
        let response = server.update(|server| server.execute(&command, join.rejoin.lineage(), model.mutants));
        let seen = server.epoch().max(server.node.state.record.joining);
        self.last_epoch = self.last_epoch.max(seen.unwrap_or(0));
        if server.epoch() != before {
            self.epoch_changes += u8::from(std::mem::take(&mut join.counts_epoch_change));
        }
        if command == Command::Probe {
            let history =
                History { lineage: server.node.lineage().cloned(), same_process: server.same_process };
            join.rejoin.learn(node, history);
        }
        join.handle(model, client, node, response);
    }

    /// Restarts the count of epoch changes after a fault. Joins that are already running are not counted.
    pub(super) fn reset_epoch_changes(&mut self) {
        self.epoch_changes = 0;
        for join in self.joins.iter_mut().flatten().filter(|join| join.counts_epoch_change) {
            join.update(|join| join.counts_epoch_change = false);
        }
    }
}
