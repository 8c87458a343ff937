//! The node record, and the steps of a join that change it.

use crate::values::validity::Ttl;

/// How far [`Record::high`] is set ahead of the largest counter, so that most grants need not write it.
pub const HIGH_LEAD: u64 = 4_096;

/// The node record: the reply to a handshake and to every step of a join (`R10`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Record {
    /// The node's epoch. `None` for a non-voting node, which is new, has restarted or has lost its data.
    pub epoch: Option<u64>,
    /// The epoch of the join that has claimed this non-voting node.
    pub joining: Option<u64>,
    /// An upper bound on every counter that the node has returned. `None` if it has no counters.
    pub high: Option<u64>,
    /// The cluster's settings. `None` if the node has no counters.
    pub terms: Option<Terms>,
}

/// The settings that all nodes of a cluster record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Terms {
    /// The cluster's ID: the epoch of its first bootstrap.
    pub cluster: u64,
    /// How many nodes every client's list has.
    pub nodes: u8,
    /// The longest TTL in use, in milliseconds. A lease that a node has lost can stay valid for this long.
    pub longest: u64,
    /// An operator vouches that a restart loses nothing: `appendfsync always`, and no replica that
    /// may be promoted.
    pub trusts_restarts: bool,
}

/// The handshake, or a step of a join. A node executes it atomically, and returns its [`Record`].
///
/// A request about a lock is an [`Operation`](crate::redlock::Operation).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Request {
    /// The first request on every connection, which returns the node record. If another
    /// incarnation of the server wrote that record, its epoch and claim are cleared first.
    Handshake {
        /// The longest TTL that the client uses.
        longest: Ttl,
    },
    /// Join: claim a non-voting node, replacing any earlier claim.
    Claim {
        /// The join's new epoch.
        epoch: u64,
    },
    /// Join: if the node has this claim and no counters, record that it is new and has issued no token.
    Begin {
        /// The join's new epoch.
        epoch: u64,
    },
    /// Join: if the node is in the epoch `from`, move it to the new epoch.
    Raise {
        /// The node's epoch at the join's probe.
        from: u64,
        /// The join's new epoch.
        epoch: u64,
    },
    /// Join: if the non-voting node has this claim, give it a vote in the new epoch.
    Admit {
        /// The join's new epoch.
        epoch: u64,
        /// Where the node's counters start: above every token issued so far.
        floor: u64,
        /// The cluster's settings.
        terms: Terms,
    },
    /// Join: if the node is in the epoch `from`, revoke its vote. It keeps its counters.
    Forget {
        /// The node's epoch at the join's probe.
        from: u64,
    },
}
