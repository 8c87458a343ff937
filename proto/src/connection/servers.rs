//! A server has one vote, however many of a client's addresses reach it (`R29`).
//!
//! A server counts for the first node whose handshake shows its incarnation, until a handshake of that node
//! shows a different incarnation. After this *departure* the server may count for another node, but only in
//! rounds that begin later. A fixed delay would not be enough, because a round can last for any time:
//! releases are retried, and a process can pause.
//!
//! A host must follow these rules:
//!
//! 1. Pass each handshake to [`Servers::identify`], and keep the result with its connection. Discard the
//!    handshake if the node has a newer open connection.
//! 2. Read [`Servers::departures`] before the first request of a round. A whole join is one round.
//! 3. Count a reply only if its connection's identity [counts](Identity::counts), and the round's departures
//!    [include](Departures::include) those that are then [required](Servers::required) for the node.
//! 4. Send a command of a join only if the identity [permits](Identity::permits) it, under the same
//!    condition. Send a release on any connection.

use crate::mutant::{Mutants, mutated};
use crate::rejoin::Command;
use crate::{NodeId, Request, Round};

/// Whose server a connection has reached.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Identity {
    /// No handshake has completed on the connection.
    #[default]
    Unknown,
    /// The server of the connection's own node, or one that hides its incarnation.
    Own,
    /// The server counts for the given node, and the connection's node has never had a server of its own.
    /// This happens when one server is listed twice.
    Alias(NodeId),
    /// The server counts for the given node, and the connection's node previously had a server of its own.
    Misrouted(NodeId),
}

impl Identity {
    /// Whether replies on this connection may count, for or against a lease.
    pub const fn counts(self) -> bool {
        matches!(self, Self::Own)
    }

    /// The other node for which the server counts.
    pub const fn other(self) -> Option<NodeId> {
        match self {
            Self::Alias(node) | Self::Misrouted(node) => Some(node),
            Self::Unknown | Self::Own => None,
        }
    }

    /// Whether a join may use the server: as a voter if `as_voter`, and otherwise as a non-voting node. An
    /// alias may be a non-voting node, so that a list which names a server twice can be bootstrapped.
    pub const fn joins(self, as_voter: bool) -> bool {
        match self {
            Self::Own => true,
            Self::Alias(_) => !as_voter,
            Self::Misrouted(_) | Self::Unknown => false,
        }
    }

    /// Whether a join may send this command.
    pub const fn permits(self, command: &Command) -> bool {
        let as_voter = matches!(
            command,
            Command::Join { request: Request::Raise { .. } | Request::Forget { from: 1.. }, .. }
                | Command::Read { claimed: false, .. }
        );
        self.joins(as_voter)
    }
}

/// The number of departures so far: how often a handshake has shown that a node's server has changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Departures(pub u64);

impl Departures {
    /// Whether this count has reached `required`.
    pub const fn include(self, required: Self) -> bool {
        self.0 >= required.0
    }
}

/// Whether a session's request begins a new round. A confirm belongs to the round of its grant, and a
/// repeated release to the round of the first release.
pub fn begins_round(previous: Round, next: Round) -> bool {
    next != previous && matches!(next, Round::Extend(_) | Round::Release)
}

/// The node for which each server counts, in one client. `I` is an incarnation.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Servers<I> {
    nodes: Vec<NodeBinding<I>>,
    /// The latest departures, oldest first: the server, the node that left it, and the count after that.
    recent_departures: Vec<(I, NodeId, Departures)>,
    capacity: usize,
    /// The number of departures dropped from `recent_departures`. They may have concerned any server.
    forgotten: Departures,
    mutants: Mutants,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct NodeBinding<I> {
    server: Option<I>,
    has_departed: bool,
    required: Departures,
    /// The other node whose server this node's latest handshake reached.
    refused_for: Option<NodeId>,
    /// Another node whose address reaches the same server. After a restart, the server may count for either.
    alias: Option<NodeId>,
}

impl<I: PartialEq> Servers<I> {
    /// For a list of this many nodes.
    pub fn new(nodes: usize, mutants: Mutants) -> Self {
        let binding = |_| NodeBinding {
            server: None,
            has_departed: false,
            required: Departures(0),
            refused_for: None,
            alias: None,
        };
        let nodes = (0..nodes).map(binding).collect();
        Self { nodes, recent_departures: Vec::new(), capacity: 64, forgotten: Departures(0), mutants }
    }

    /// Sets how many departures are remembered. If more occur during a round, that round ignores the replies
    /// of servers that are identified afterwards.
    #[must_use]
    pub fn remembering(self, capacity: usize) -> Self {
        Self { capacity, ..self }
    }

    /// Notes the incarnation that a handshake of `node` has shown, if any.
    ///
    /// # Panics
    /// If the node is not in the list.
    pub fn identify(&mut self, node: NodeId, incarnation: Option<I>) -> Identity {
        let identity = self.bind(node, incarnation);
        self.nodes[node.index()].refused_for = identity.other();
        match identity {
            Identity::Alias(other) => self.nodes[other.index()].alias = Some(node),
            Identity::Own => {
                // A node that has a server of its own is no longer an alias.
                if let Some(alias) = self.nodes[node.index()].alias
                    && self.nodes[alias.index()].server.is_some()
                {
                    self.nodes[node.index()].alias = None;
                }
            }
            Identity::Misrouted(_) | Identity::Unknown => {}
        }
        identity
    }

    /// Whether another node's address also reaches this node's server, so that it is unclear whose
    /// server it is.
    pub fn is_disputed(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|binding| binding.refused_for == Some(node))
    }

    fn bind(&mut self, node: NodeId, incarnation: Option<I>) -> Identity {
        // A server that hides its incarnation cannot be compared with the others.
        let Some(server) = incarnation else { return Identity::Own };
        let is_unchanged = self.nodes[node.index()].server.as_ref() == Some(&server);
        if is_unchanged || mutated!(self.mutants, ServerCountsTwice) {
            return Identity::Own;
        }
        self.depart(node);
        let other = self.node_of(&server);
        let binding = &mut self.nodes[node.index()];
        if let Some(other) = other {
            let is_alias = !binding.has_departed || binding.alias == Some(other);
            return if is_alias { Identity::Alias(other) } else { Identity::Misrouted(other) };
        }
        if !mutated!(self.mutants, DepartureIgnored) {
            // In a round that began before another node left this server, the server may already have counted
            // for that node (R29).
            let latest = self
                .recent_departures
                .iter()
                .rfind(|(old_server, old_node, _)| *old_server == server && *old_node != node);
            let required = match latest {
                Some((_, _, count)) => *count,
                // Any forgotten departure may have been from this server.
                None => self.forgotten,
            };
            binding.required = binding.required.max(required);
        }
        binding.server = Some(server);
        Identity::Own
    }

    fn depart(&mut self, node: NodeId) {
        let next = Departures(self.departures().0 + 1);
        let binding = &mut self.nodes[node.index()];
        let Some(server) = binding.server.take() else { return };
        binding.has_departed = true;
        self.recent_departures.push((server, node, next));
        if self.recent_departures.len() > self.capacity {
            let (_, _, count) = self.recent_departures.remove(0);
            self.forgotten = count;
        }
    }

    /// The node for which this server counts now.
    pub fn node_of(&self, incarnation: &I) -> Option<NodeId> {
        self.nodes.iter().position(|binding| binding.server.as_ref() == Some(incarnation)).map(NodeId::new)
    }

    /// The departures so far.
    pub fn departures(&self) -> Departures {
        self.recent_departures.last().map_or(self.forgotten, |(_, _, count)| *count)
    }

    /// The departures that must precede a round in which this node counts. They never decrease.
    ///
    /// # Panics
    /// If the node is not in the list.
    pub fn required(&self, node: NodeId) -> Departures {
        self.nodes[node.index()].required
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_passes_to_another_node_only_for_later_rounds() {
        for capacity in [0, 8] {
            let mut servers = Servers::new(2, Mutants::NONE).remembering(capacity);
            let ([x, y], earlier) = ([0, 1].map(NodeId::new), servers.departures());
            assert_eq!(servers.identify(x, Some('s')), Identity::Own);
            assert_eq!(servers.identify(y, Some('s')), Identity::Alias(x));
            assert_eq!(servers.identify(x, Some('t')), Identity::Own);
            assert_eq!(earlier.include(servers.required(x)), capacity > 0, "a restart disturbs no round");
            let later = servers.departures();
            assert_eq!(servers.identify(y, Some('s')), Identity::Own);
            assert_eq!([earlier, later].map(|round| round.include(servers.required(y))), [false, true]);
            assert_eq!(servers.identify(x, Some('t')), Identity::Own);
            assert_eq!(servers.identify(x, Some('s')), Identity::Misrouted(y));
        }
    }

    #[test]
    fn a_server_that_is_listed_twice_has_an_alias_after_each_restart() {
        let (mut servers, [x, y]) = (Servers::new(2, Mutants::NONE), [0, 1].map(NodeId::new));
        for (incarnation, order) in [[x, y], [y, x], [y, x], [x, y], [x, y]].into_iter().enumerate() {
            for _ in 0..2 {
                let identities = order.map(|node| servers.identify(node, Some(incarnation)));
                assert_eq!(identities, [Identity::Own, Identity::Alias(order[0])]);
                assert_eq!(order.map(|node| servers.is_disputed(node)), [true, false]);
            }
        }
    }

    #[test]
    fn a_join_uses_an_alias_only_as_a_non_voting_node() {
        let other = NodeId::new(0);
        let all = [Identity::Own, Identity::Alias(other), Identity::Misrouted(other), Identity::Unknown];
        let permitted = |request| all.map(|one| one.permits(&Command::Join { request, seating: None }));
        assert_eq!(permitted(Request::Claim { epoch: 2 }), [true, true, false, false]);
        assert_eq!(permitted(Request::Raise { from: 1, epoch: 2 }), [true, false, false, false]);
    }
}
