//! The parameters, steps and outcomes of a join.

use core::time::Duration;

use crate::mutant::Mutants;
use crate::{Drift, NodeSet, Timestamp, Ttl};

/// The parameters of a join.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Plan {
    /// The epoch of this run: random, above zero, and never used again.
    pub epoch: u64,
    /// The longest TTL that this client uses.
    pub longest: Ttl,
    /// The drift allowance.
    pub drift: Drift,
    /// A bootstrap starts the counters above this value too. With the time in microseconds, nodes that have
    /// all lost their data start higher than before, provided that the clock is right.
    pub floor: u64,
    /// The first pause when another client's join is in progress, chosen at random. Zero disables such
    /// pauses.
    pub courtesy: Duration,
    /// What to do where no quorum votes.
    pub start: Start,
    /// An operator vouches that a restart of these nodes loses nothing.
    pub trust_restarts: bool,
    /// The mutants in force; none in a shipped build.
    pub mutants: Mutants,
}

/// What a run does where all nodes answer and fewer than a quorum votes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Start {
    /// Bootstrap, unless some nodes have kept their counters and they are fewer than a quorum.
    UnlessLost,
    /// Bootstrap in any case.
    Always,
}

/// What the host of a rejoin must do next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Send each of these nodes its [`command`](crate::rejoin::Rejoin::command).
    Ask(NodeSet),
    /// Call [`wake`](crate::rejoin::Rejoin::wake) at this time.
    Wait(Timestamp),
    /// The run has ended.
    Done(JoinOutcome),
}

/// The outcome of a rejoin or a bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum JoinOutcome {
    /// Nothing was needed: every node that replied votes, in the same epoch.
    NotNeeded,
    /// Nodes vote again. If `admitted` is empty, the voters were only moved to a common epoch.
    Joined {
        /// The nodes that regained their vote.
        admitted: NodeSet,
        /// The new epoch.
        epoch: u64,
        /// The value at which their token counters start.
        floor: u64,
    },
    /// No quorum voted, so all nodes were bootstrapped.
    Started {
        /// The value at which their token counters start.
        floor: u64,
    },
    /// Fewer than a quorum of nodes votes, and some nodes do not respond. Nothing was changed, because those
    /// may have higher token counters than the rest.
    Unanswered {
        /// The unresponsive nodes.
        silent: NodeSet,
    },
    /// The rejoin was interrupted, because nodes did not respond or followed another client's rejoin. Retry
    /// later.
    Stopped {
        /// The nodes.
        at: NodeSet,
    },
    /// Too few nodes have kept their token counters, and this client's settings forbid a bootstrap
    /// in that case.
    CountersLost {
        /// The nodes that have kept their counters.
        known: NodeSet,
    },
    /// Some nodes belong to a cluster of a different size: clients have different node lists.
    OtherSize {
        /// The nodes.
        at: NodeSet,
    },
    /// Some nodes belong to a different cluster from the rest.
    OtherCluster {
        /// The nodes.
        at: NodeSet,
    },
    /// The token counters have reached their maximum.
    Exhausted,
    /// Fewer than a quorum of nodes votes, and these servers were replaced: the list of nodes is outdated.
    Replaced {
        /// The nodes.
        at: NodeSet,
    },
}

impl JoinOutcome {
    /// Whether a quorum of nodes votes in one epoch.
    pub const fn is_settled(self) -> bool {
        matches!(self, Self::NotNeeded | Self::Joined { .. } | Self::Started { .. })
    }

    /// Whether retrying cannot help until the configuration or the nodes are changed.
    pub const fn is_permanent(self) -> bool {
        matches!(
            self,
            Self::CountersLost { .. } | Self::OtherSize { .. } | Self::OtherCluster { .. } | Self::Exhausted
        )
    }
}
