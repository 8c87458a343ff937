//! What a report may conclude from the lock key that it has read at one node (`R27`).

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
    /// Whether the node's key counts towards its owner's quorum.
    pub fn confirms(self) -> bool {
        self != Self::NonVoter
    }

    /// Whether the node counts against every owner whose key it lacks. Otherwise it counts as silent.
    pub fn refutes(self) -> bool {
        self == Self::Voter
    }
}
