//! One client counts the replies of a round with the shipped [`Servers`], while its addresses are rerouted
//! (R29).
//!
//! Each of two nodes has up to two successive connections, each to either of two servers. The round begins at
//! any moment and has no time limit. Its request is sent on every connection that is open from then on, even
//! before the handshake. Handshakes and replies can be processed after their connection has broken.

pub(crate) mod scenarios;

use redfence_proto::NodeId;
use redfence_proto::connection::servers::{Departures, Identity, Servers};
use redfence_proto::mutant::Mutants;
use stateright::{Model, Property};

/// The property that the round counts no server for two nodes.
pub const ONE_VOTE: &str = "one-vote";

const NODES: usize = 2;
const SERVERS: usize = 2;
const CONNECTIONS: usize = 2;

/// The correct driver of the state machine, or a variant of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host {
    /// The library's behaviour.
    Shipped,
    /// As shipped, but each departure is forgotten at once, instead of after many later ones.
    Forgetful,
    /// Counts a reply before the handshake of its connection.
    Unidentified,
    /// Assumes that no round outlasts a departure.
    IgnoresDepartures,
    /// Accepts the handshake of a connection that was replaced.
    LateHandshake,
}

/// The client's connections and its round.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    servers: Servers<usize>,
    /// The connections of each node, oldest first.
    connections: [Vec<Connection>; NODES],
    round: Option<Departures>,
    /// For each server, whether the round has counted it for each node.
    counted: [[bool; NODES]; SERVERS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Connection {
    server: usize,
    identity: Identity,
    is_open: bool,
    has_request: bool,
}

/// One step. The first number is the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The round begins.
    Begin,
    /// A new connection reaches this server.
    Connect(usize, usize),
    /// The open connection breaks.
    Break(usize),
    /// A handshake on this connection is processed.
    Handshake(usize, usize),
    /// A reply on this connection is counted.
    Count(usize, usize),
}

impl Host {
    fn counts(
        self,
        state: &State,
        node: usize,
        Connection { identity, has_request, .. }: Connection,
    ) -> bool {
        let required = state.servers.required(NodeId::new(node));
        has_request
            && (identity.counts() || self == Self::Unidentified && identity == Identity::Unknown)
            && state.round.is_some_and(|round| round.include(required) || self == Self::IgnoresDepartures)
    }
}

impl Model for Host {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let servers = Servers::new(NODES, Mutants::NONE);
        let servers = if *self == Self::Forgetful { servers.remembering(0) } else { servers };
        let (connections, round, counted) = Default::default();
        vec![State { servers, connections, round, counted }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.round.is_none().then_some(Action::Begin));
        for (node, connections) in state.connections.iter().enumerate() {
            let is_connected = connections.last().is_some_and(|latest| latest.is_open);
            if is_connected {
                actions.push(Action::Break(node));
            } else if connections.len() < CONNECTIONS {
                actions.extend((0..SERVERS).map(|server| Action::Connect(node, server)));
            }
            let accepts_late = !is_connected || *self == Self::LateHandshake;
            for (index, &connection) in connections.iter().enumerate() {
                if connection.is_open || accepts_late && connection.identity == Identity::Unknown {
                    actions.push(Action::Handshake(node, index));
                }
                if !state.counted[connection.server][node] && self.counts(state, node, connection) {
                    actions.push(Action::Count(node, index));
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Begin => {
                next.round = Some(state.servers.departures());
                next.connections
                    .iter_mut()
                    .flatten()
                    .for_each(|connection| connection.has_request = connection.is_open);
            }
            Action::Connect(node, server) => {
                let identity = Identity::Unknown;
                let has_request = state.round.is_some();
                next.connections[node].push(Connection { server, identity, is_open: true, has_request });
            }
            Action::Break(node) => next.connections[node].last_mut()?.is_open = false,
            Action::Handshake(node, index) => {
                let connection = &mut next.connections[node][index];
                connection.identity = next.servers.identify(NodeId::new(node), Some(connection.server));
            }
            Action::Count(node, index) => next.counted[state.connections[node][index].server][node] = true,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_VOTE, |_, state: &State| !state.counted.contains(&[true; NODES])),
            Property::sometimes("swapped-servers-count", |_, state: &State| {
                (0..NODES).all(|node| {
                    let first = state.connections[node].first();
                    first
                        .is_some_and(|first| first.identity.counts() && state.counted[first.server][1 - node])
                })
            }),
        ]
    }
}
