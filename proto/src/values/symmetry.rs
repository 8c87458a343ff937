//! Symmetry reduction for model checkers.
//!
//! States that differ only in the numbering of the nodes behave alike. To count them once, a checker hashes a
//! machine's state in parts: one for each node, and one for the rest. The parts omit the owner value, so that
//! the checker can renumber the clients too.

use core::hash::Hasher;

use super::tally::NodeId;

/// A machine whose state can be hashed node by node.
pub trait ByNode {
    /// Hashes the state that concerns no particular node, except the owner value.
    fn hash_shared<H: Hasher>(&self, state: &mut H);
    /// Hashes the state that concerns this node.
    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H);
}
