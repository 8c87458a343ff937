//! Executions in which each node has two *hosts* (server machines), and clients disagree about which to use.
//!
//! With N nodes, position `n` of a client's list has host `n` or `n + N`. A node moves when one of them
//! starts with the other's data, or without data. The other keeps running.

use redfence_proto::NodeId;
use redfence_proto::mutant::Mutants;
use redfence_proto::rejoin::Server;

use crate::system::System;
use crate::token_rules::record_after_handshake;

/// The host at each position.
pub(crate) type HostList = Vec<usize>;

/// How clients find the two hosts of a node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Addresses {
    /// By one address, which can lead to the other host at any request.
    Shared,
    /// Each host has its own address.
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
        system.trusts_restarts = false;
        system.addresses = Some(addresses);
        system.nodes.resize(2 * nodes, Server::default());
        system.run_whole_join()?;
        Ok(system)
    }

    /// Starts the node's other host with a copy of its data, and gives new clients that host.
    pub(crate) fn move_node(&mut self, position: usize) -> Result<(), String> {
        let original = self.list[position];
        self.list[position] = self.other_host(original);
        self.restart_from(self.list[position], self.nodes[original].clone()).map(drop)
    }

    /// Whether to skip a fault. Most are skipped while a listed host has no vote, so that most bootstraps
    /// meet the proof's assumption about bootstraps.
    pub(crate) fn skips_a_fault(&mut self) -> bool {
        let is_recovering =
            self.list.iter().any(|host| record_after_handshake(&self.nodes[*host].state).epoch.is_none());
        self.addresses.is_some() && is_recovering && self.rng.u8(..6) > 0
    }

    /// A new client's list, which may be outdated at some positions.
    pub(crate) fn random_list(&mut self) -> HostList {
        self.list.clone().into_iter().map(|host| self.maybe_other_host(host, 10)).collect()
    }

    /// The host that a request addressed to `host` actually reaches.
    pub(crate) fn route(&mut self, host: usize) -> usize {
        if self.addresses == Some(Addresses::Shared) { self.maybe_other_host(host, 60) } else { host }
    }

    pub(crate) fn position(&self, host: usize) -> NodeId {
        NodeId::new(host % self.quorum.nodes())
    }

    /// The digest of the host's address.
    pub(crate) fn address_digest(&self, host: usize) -> u64 {
        1 + if self.addresses == Some(Addresses::Separate) { host } else { self.position(host).index() }
            as u64
    }

    fn maybe_other_host(&mut self, host: usize, one_in: u8) -> usize {
        if self.lists_differ && self.rng.u8(..one_in) == 0 { self.other_host(host) } else { host }
    }

    fn other_host(&self, host: usize) -> usize {
        (host + self.quorum.nodes()) % self.nodes.len()
    }
}
