//! Executions in which each node has two hosts, and clients disagree about which of them it is.
//!
//! With N nodes, the hosts `n` and `n + N` stand at position `n` of a client's list. A node moves when one of
//! them starts with the other's data, or empty. The other keeps running.

use redfence_proto::NodeId;
use redfence_proto::mutant::Mutants;
use redfence_proto::rejoin::Server;

use crate::mirror::voting;
use crate::system::System;

/// The host at each position.
pub(crate) type List = Vec<usize>;

/// How clients find the two hosts of a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Addresses {
    /// By one address, which can lead to the other host at any request.
    Shared,
    /// By two addresses.
    Separate,
}

impl System<'_> {
    /// A new cluster, and an empty second host for each node.
    pub(crate) fn with_spares(
        mutants: Mutants,
        nodes: usize,
        addresses: Addresses,
        seed: u64,
    ) -> Result<Self, String> {
        let mut system = Self::new(None, mutants, nodes, seed);
        (system.trusted, system.addresses) = (false, Some(addresses));
        system.nodes.resize(2 * nodes, Server::default());
        system.join_at_once()?;
        Ok(system)
    }

    /// Starts the node's other host with a copy of its data, and gives new clients that host.
    pub(crate) fn move_node(&mut self, position: usize) -> Result<(), String> {
        let original = self.list[position];
        self.list[position] = self.other_host(original);
        self.returns_with(self.list[position], self.nodes[original].clone()).map(drop)
    }

    /// Most faults wait until the listed hosts vote again, so that most bootstraps meet the assumption of the rules.
    pub(crate) fn skips_a_fault(&mut self) -> bool {
        let is_recovering = self.list.iter().any(|host| voting(&self.nodes[*host].state).epoch.is_none());
        self.addresses.is_some() && is_recovering && self.dice.u8(..6) > 0
    }

    /// A new client's list, which may be outdated at some positions.
    pub(crate) fn any_list(&mut self) -> List {
        self.list.clone().into_iter().map(|host| self.mistake(host, 10)).collect()
    }

    /// The host that a request for this one reaches.
    pub(crate) fn route(&mut self, host: usize) -> usize {
        if self.addresses == Some(Addresses::Shared) { self.mistake(host, 60) } else { host }
    }

    pub(crate) fn position(&self, host: usize) -> NodeId {
        NodeId::new(host % self.quorum.nodes())
    }

    /// The digest of the host's address.
    pub(crate) fn place(&self, host: usize) -> u64 {
        1 + if self.addresses == Some(Addresses::Separate) { host } else { self.position(host).index() }
            as u64
    }

    fn mistake(&mut self, host: usize, one_in: u8) -> usize {
        if self.lists_differ && self.dice.u8(..one_in) == 0 { self.other_host(host) } else { host }
    }

    fn other_host(&self, host: usize) -> usize {
        (host + self.quorum.nodes()) % self.nodes.len()
    }
}
