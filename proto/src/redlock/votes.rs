//! Counting replies by epoch (`R15`): a round wins only on a quorum of one epoch.

use core::hash::{Hash, Hasher};

use crate::values::tally::{NodeId, NodeSet};

/// The nodes that have accepted a round, and the epoch in which each did so last.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Votes<const MAX: usize> {
    nodes: NodeSet,
    /// `None` in classic mode, and for a non-voting node.
    epochs: [Option<u64>; MAX],
}

impl<const MAX: usize> Votes<MAX> {
    pub(super) const NONE: Self = Self { nodes: NodeSet::EMPTY, epochs: [None; MAX] };

    pub(super) fn note(&mut self, node: NodeId, epoch: Option<u64>) {
        self.nodes.insert(node);
        self.epochs[node.index()] = epoch;
    }

    pub(super) const fn nodes(&self) -> NodeSet {
        self.nodes
    }

    /// The nodes whose epoch passes the test.
    pub(super) fn nodes_where(&self, test: impl Fn(Option<u64>) -> bool) -> NodeSet {
        self.nodes.iter().filter(|node| test(self.epochs[node.index()])).collect()
    }

    /// The largest set of nodes whose epochs `agree` with that of one node.
    pub(super) fn largest(&self, agree: impl Fn(Option<u64>, Option<u64>) -> bool) -> NodeSet {
        let epochs = self.nodes.iter().map(|node| self.epochs[node.index()]);
        let groups = epochs.map(|epoch| (self.nodes_where(|other| agree(epoch, other)), epoch));
        // The epoch breaks ties, so that the numbering of the nodes does not.
        let largest = groups.max_by_key(|(nodes, epoch)| (nodes.len(), *epoch));
        largest.map_or(NodeSet::EMPTY, |(nodes, _)| nodes)
    }

    pub(super) fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.nodes.contains(node).then_some(self.epochs[node.index()]).hash(state);
    }
}
