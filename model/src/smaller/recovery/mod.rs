//! Copied servers, catching up, and progress once faults have stopped.
//!
//! The [main model](crate::world) has fixed servers, joins that run once, and keys whose expiry hides a
//! lock that was left behind. Here the shipped `Session` and `Rejoin` run on servers with seats and lineages,
//! which the two clients need not share. In exchange, a reply arrives together with its request, and a probe
//! reaches all nodes at one moment.

mod attempt;
mod describe;
mod hashed;
mod join;
mod property;
pub(crate) mod scenarios;
mod server;
mod setup;
mod state;

use redfence_proto::{NodeId, NodeSet};
use stateright::{Model, Property};

pub use attempt::Delivery;
pub use describe::describe;
use setup::CLIENTS;
pub use setup::{Budget, CheckedProperties, InitialState, Network, RecoveryModel, UNLIMITED};
pub use state::State;
use state::owner;

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// A step of the client with this index.
    Client(usize, ClientAction),
    /// This node restarts.
    Restart(usize),
    /// This server loses its vote without a restart.
    LoseVote(usize),
    /// A new server starts with the data of the last node.
    Copy,
    /// A request on an abandoned connection is executed.
    Late {
        /// The server that executes it.
        server: usize,
        /// Its position among that server's late requests.
        index: usize,
    },
}

/// One step of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientAction {
    /// The client begins its attempt.
    Acquire,
    /// The client acquires on these nodes atomically, which ends the execution.
    AcquireAtOnce(NodeSet),
    /// The session's next request to this node has this outcome.
    Deliver(usize, Delivery),
    /// The session's timer fires.
    Wake,
    /// The client releases the lock.
    Release,
    /// The client's lease expires.
    Expire,
    /// The client probes the nodes, and finds that a join is needed.
    BeginJoin,
    /// These nodes execute the pending commands of the client's join.
    ExecuteCommands(NodeSet),
}

impl RecoveryModel {
    fn attempt_actions(&self, state: &State, client: usize, add: &mut impl FnMut(ClientAction)) {
        let budget = state.budget;
        let config = self.config();
        if budget.attempts[client] {
            add(ClientAction::Acquire);
        }
        if budget.rival == Some(client) && state.tokens[1 - client].is_some() {
            let nodes =
                |bits: u32| (0..self.nodes).filter(|node| bits >> node & 1 == 1).map(NodeId::new).collect();
            let quorums =
                (0..1 << self.nodes).map(nodes).filter(|set: &NodeSet| set.len() == config.quorum.needed());
            quorums.for_each(|quorum| add(ClientAction::AcquireAtOnce(quorum)));
        }
        let Some(attempt) = &state.attempts[client] else { return };
        for node in 0..self.nodes {
            let Some((round, _)) = attempt.request(node) else { continue };
            if self.server(client, node).is_none() {
                add(ClientAction::Deliver(node, Delivery::Refused));
                continue;
            }
            add(ClientAction::Deliver(node, Delivery::Answered));
            if budget.resends > 0 && round.sets_key() {
                add(ClientAction::Deliver(node, Delivery::Resent));
            }
            if budget.timeouts > 0 {
                add(ClientAction::Deliver(node, Delivery::TimedOut));
            }
        }
        let expires = self.checks == CheckedProperties::Safety;
        if attempt.holds() {
            add(if expires { ClientAction::Expire } else { ClientAction::Release });
        }
        if !expires && attempt.timer(&config).is_some() {
            add(ClientAction::Wake);
        }
    }

    fn join_actions(state: &State, client: usize, add: &mut impl FnMut(ClientAction)) {
        let may_begin = state.joins[1 - client].is_none() || state.budget.overlaps > 0;
        match &state.joins[client] {
            None if may_begin && state.budget.joins[client] > 0 => add(ClientAction::BeginJoin),
            None => {}
            Some(join) => match join.probed() {
                Some(nodes) => add(ClientAction::ExecuteCommands(nodes)),
                None => join
                    .pending
                    .iter()
                    .for_each(|node| add(ClientAction::ExecuteCommands(NodeSet::only(node)))),
            },
        }
    }

    /// Applies a client's action. Returns `None` if `AcquireAtOnce` does not win, or a new join has nothing
    /// to do.
    fn client_step(&self, mut state: State, client: usize, action: ClientAction) -> Option<State> {
        match action {
            ClientAction::Acquire => {
                state.budget.attempts[client] = false;
                state.acquire(self, client, owner(client));
            }
            ClientAction::AcquireAtOnce(nodes) => {
                state.budget.rival = None;
                state.joins = [None, None];
                return state.acquire_at_once(self, client, owner(client), nodes).then_some(state);
            }
            ClientAction::Deliver(node, delivery) => {
                state.budget.resends -= u8::from(delivery == Delivery::Resent);
                state.budget.timeouts -= u8::from(delivery == Delivery::TimedOut);
                state.deliver(self, client, node, delivery);
            }
            ClientAction::Wake => state.wake(self, client),
            ClientAction::Release => state.release(self, client),
            ClientAction::Expire => state.expire(client),
            ClientAction::BeginJoin => {
                if !state.begin_join(self, client) {
                    return None;
                }
                state.budget.joins[client] -= u8::from(state.budget.joins[client] != UNLIMITED);
                // Count an overlap as a fault, because joins that keep interrupting each other never end.
                if state.joins[1 - client].is_some() {
                    state.budget.overlaps -= 1;
                    state.reset_epoch_changes();
                }
            }
            ClientAction::ExecuteCommands(nodes) => state.execute_commands(self, client, nodes),
        }
        state.joins[0].take_if(|join| self.only_catches_up && !join.is_catching_up());
        Some(state)
    }
}

impl Model for RecoveryModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // End the execution once the rival has acquired, or the bound on epoch changes is exceeded. Beyond
        // that bound, the state space would be infinite.
        if self.budget.rival != state.budget.rival || !property::is_within_bound(self, state) {
            return;
        }
        for client in 0..CLIENTS {
            if state.has_started(self, client) {
                let add = &mut |action| actions.push(Action::Client(client, action));
                self.attempt_actions(state, client, add);
                Self::join_actions(state, client, add);
            } else {
                actions.push(Action::Copy);
            }
        }
        let restarting = self.restarting.iter().copied().filter(|&node| state.may_restart(self, node));
        actions.extend(restarting.map(Action::Restart));
        if state.budget.lost_votes > 0 {
            actions.extend(state.voting_originals(self).into_iter().map(Action::LoseVote));
        }
        for (server, contents) in state.servers.iter().enumerate() {
            actions.extend((0..contents.late.len()).map(|index| Action::Late { server, index }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Client(client, action) => return self.client_step(state, client, action),
            Action::Restart(node) => {
                state.budget.restarts -= 1;
                state.restart(self, node);
            }
            Action::LoseVote(server) => {
                state.budget.lost_votes -= 1;
                state.lose_vote(self, server);
            }
            Action::Copy => state.copy(self),
            Action::Late { server, index } => state.arrive_late(self, server, index),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        property::all(self)
    }
}
