//! What a trace shows of a state, in types that do not depend on the size of the world.

use redfence_proto::redlock::Session;
use redfence_proto::rejoin::Command;
use redfence_proto::{FencingToken, Timestamp};

use super::{App, Client, Joiner, Lease, Link, Node, Pace, Resource, State};

/// The fields of a [`State`], and the results of its methods.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Vec<ClientSnapshot>,
    pub(crate) joiners: Vec<JoinerSnapshot>,
    pub(crate) resource: Resource,
    pub(crate) lease: Lease,
}

/// A [`Client`] and its connections.
#[derive(Clone)]
pub(crate) struct ClientSnapshot {
    pub(crate) attempt: u8,
    pub(crate) clock: i8,
    pub(crate) now: Timestamp,
    pub(crate) pace: Pace,
    pub(crate) app: App,
    pub(crate) token: u8,
    pub(crate) outdated: bool,
    /// The token and the end of the validity, if the session reports the lock as held.
    pub(crate) held: Option<(Option<FencingToken>, Timestamp)>,
    pub(crate) in_validity: bool,
    pub(crate) is_agent: bool,
    /// The connection at each position of the client's node list.
    pub(crate) links: Vec<Link>,
    /// The node that each connection reaches.
    pub(crate) meant: Vec<usize>,
}

/// A [`Joiner`].
#[derive(Clone)]
pub(crate) struct JoinerSnapshot {
    pub(crate) has_begun: bool,
    pub(crate) has_ended: bool,
    pub(crate) is_reading: bool,
    calls: Vec<Option<Command>>,
    stale: Vec<Option<Command>>,
}

impl Snapshot {
    pub(crate) fn of<const N: usize, const C: usize>(state: &State<N, C>) -> Self {
        let client = |(index, client): (usize, &Client<N>)| ClientSnapshot {
            attempt: client.attempt,
            clock: client.clock,
            now: client.now(),
            pace: client.pace,
            app: client.app,
            token: client.token,
            outdated: client.outdated,
            held: client.session.as_ref().and_then(Session::held),
            in_validity: client.in_validity(),
            is_agent: state.is_agent(index),
            links: state.links[index].to_vec(),
            meant: (0..N).map(|at| state.meant(index, at)).collect(),
        };
        Self {
            nodes: state.nodes.to_vec(),
            clients: state.clients.iter().enumerate().map(client).collect(),
            joiners: state.joiners.iter().map(JoinerSnapshot::of).collect(),
            resource: state.resource,
            lease: state.lease,
        }
    }
}

impl JoinerSnapshot {
    fn of<const N: usize>(joiner: &Joiner<N>) -> Self {
        Self {
            has_begun: joiner.has_begun(),
            has_ended: joiner.has_ended(),
            is_reading: joiner.is_reading(),
            calls: (0..N).map(|at| joiner.call(at).cloned()).collect(),
            stale: (0..N).map(|at| joiner.stale(at).cloned()).collect(),
        }
    }

    /// All requests that have not reached their nodes.
    pub(crate) fn calls(&self) -> impl Iterator<Item = &Command> {
        self.calls.iter().flatten()
    }

    /// The pending request to a node.
    pub(crate) fn call(&self, node: usize) -> Option<&Command> {
        self.calls[node].as_ref()
    }

    /// The oldest abandoned or duplicate request in flight to a node.
    pub(crate) fn stale(&self, node: usize) -> Option<&Command> {
        self.stale[node].as_ref()
    }
}
