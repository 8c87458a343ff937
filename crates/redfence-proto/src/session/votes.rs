//! Counting replies by epoch (`R15`): a round wins only on a quorum of one epoch.

use crate::message::Stand;
use crate::tally::{NodeId, NodeSet};

/// The latest positive reply of each node in one round.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Votes<const MAX: usize>([Option<Stand>; MAX]);

impl<const MAX: usize> Votes<MAX> {
    pub(super) const NONE: Self = Self([None; MAX]);

    pub(super) fn note(&mut self, node: NodeId, vote: Stand) {
        self.0[node.index()] = Some(vote);
    }

    pub(super) fn of(&self, node: NodeId) -> Option<Stand> {
        self.0[node.index()]
    }

    /// The nodes whose reply passes the test.
    pub(super) fn nodes_where(&self, test: impl Fn(Stand) -> bool) -> NodeSet {
        (0..MAX).map(NodeId::new).filter(|node| self.of(*node).is_some_and(&test)).collect()
    }

    /// The largest set of nodes whose epochs `agree` with that of one vote.
    pub(super) fn largest(&self, agree: impl Fn(u64, u64) -> bool) -> NodeSet {
        let sets = self
            .0
            .iter()
            .flatten()
            .map(|one| (self.nodes_where(|other| agree(one.epoch, other.epoch)), one.epoch));
        sets.max_by_key(|(nodes, epoch)| (nodes.len(), *epoch)).map_or(NodeSet::EMPTY, |(nodes, _)| nodes)
    }
}
