//! Records the order of grants, for the `takeover-order` property.
//!
//! Any two winning attempts have a node in common. If one was granted after the other at all their common
//! nodes, it has *taken over* and must have the larger token, whichever began or won first.

use std::hash::{Hash, Hasher};

use redfence_proto::FencingToken;
use redfence_proto::redlock::invariants;

use super::owner::Signer;

/// The order of the grants at each node, and the attempts that have won.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Takeovers<const N: usize> {
    grants: [Vec<Signer>; N],
    won: Vec<(Signer, u8)>,
}

impl<const N: usize> Default for Takeovers<N> {
    fn default() -> Self {
        Self { grants: std::array::from_fn(|_| Vec::new()), won: Vec::new() }
    }
}

impl<const N: usize> Takeovers<N> {
    /// Records a grant at a node.
    pub(super) fn granted(&mut self, node: usize, to: Signer) {
        self.grants[node].retain(|other| *other != to);
        self.grants[node].push(to);
    }

    /// Records a win, and returns whether its token is correctly ordered with all earlier ones.
    pub(super) fn won(&mut self, owner: Signer, token: u8) -> bool {
        let has_larger_token = |later: u8, earlier: u8| {
            let token_of = |token: u8| FencingToken::from_wire(u64::from(token));
            invariants::token_order(token_of(later), false, Some(token_of(earlier))).is_ok()
        };
        let is_ordered = self.won.iter().all(|&(other, other_token)| {
            if self.has_taken_over(owner, other) {
                has_larger_token(token, other_token)
            } else if self.has_taken_over(other, owner) {
                has_larger_token(other_token, token)
            } else {
                // Each was first at some node, so either order is allowed.
                true
            }
        });
        self.won.push((owner, token));
        is_ordered
    }

    /// Whether `later` was granted after `earlier` at every node that granted both, and there is such a node.
    fn has_taken_over(&self, later: Signer, earlier: Signer) -> bool {
        let is_later_at = |grants: &Vec<Signer>| {
            let position = |wanted: Signer| grants.iter().position(|signer| *signer == wanted);
            Some(position(later)? > position(earlier)?)
        };
        let mut common_nodes = self.grants.iter().filter_map(is_later_at).peekable();
        common_nodes.peek().is_some() && common_nodes.all(|is_later| is_later)
    }

    /// Hashes the grants at a node, with clients renumbered by `permutation`.
    pub(super) fn hash_node<H: Hasher>(&self, node: usize, permutation: &[u8], state: &mut H) {
        self.grants[node].iter().for_each(|signer| signer.permuted(permutation).hash(state));
    }

    /// Hashes the wins, with clients renumbered by `permutation`.
    pub(super) fn hash_shared<H: Hasher>(&self, permutation: &[u8], state: &mut H) {
        let mut won: Vec<_> =
            self.won.iter().map(|(owner, token)| (owner.permuted(permutation), *token)).collect();
        won.sort_unstable();
        won.hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_grant_at_every_common_node_needs_the_larger_token() {
        let one = Signer::new(0, 1);
        let other = Signer::new(1, 1);
        let after = |nodes: &[(usize, Signer)], first: (Signer, u8), second: (Signer, u8)| {
            let mut takeovers = Takeovers::<3>::default();
            nodes.iter().for_each(|(node, owner)| takeovers.granted(*node, *owner));
            assert!(takeovers.won(first.0, first.1), "nobody has won before");
            takeovers.won(second.0, second.1)
        };
        let everywhere = [(0, one), (1, one), (0, other), (2, other)];
        assert!(after(&everywhere, (one, 1), (other, 2)));
        assert!(after(&everywhere, (other, 2), (one, 1)), "whoever wins first");
        assert!(!after(&everywhere, (one, 2), (other, 1)));
        assert!(!after(&everywhere, (other, 1), (one, 2)));
        let mixed = [(0, one), (1, other), (0, other), (1, one)];
        assert!(after(&mixed, (one, 2), (other, 1)), "each took over from the other");
    }
}
