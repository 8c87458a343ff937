//! What a report may conclude from the lock key that it has read at one node (`R27`).

use crate::mutant::{Mutants, mutated};

/// Whether a node has its latest data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Source {
    /// It votes, or the deployment has no votes.
    Voter,
    /// It votes, but may lack a lease that could not be copied to it.
    Quarantined,
    /// It may have lost the holder's key, and may show that of a lease which has ended.
    NonVoter,
}

impl Source {
    /// Whether the key, or its absence, counts for or against any owner. Otherwise the node counts as silent.
    pub fn is_conclusive(self, has_key: bool, mutants: Mutants) -> bool {
        match self {
            Self::Voter => true,
            Self::Quarantined => has_key,
            Self::NonVoter => has_key && mutated!(mutants, NonVoterRefutes),
        }
    }
}
