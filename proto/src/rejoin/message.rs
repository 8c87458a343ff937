//! The requests of a rejoin, and their responses.

use super::seat::Seating;
use crate::values::{Ending, Owner, Record, Request};

/// A rejoin's request to one node. It is executed atomically, and begins with the handshake.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Command {
    /// Perform the handshake, and return the node's state.
    Probe,
    /// One step of the join.
    Join {
        /// The step.
        request: Request,
        /// What the node records of the membership, if the step changes its epoch.
        seating: Option<Seating>,
    },
    /// Read the next page of leases and tombstones. Fails if the node has lost this epoch's claim or vote.
    Read {
        /// The join's new epoch.
        epoch: u64,
        /// If true, the node must have this epoch's claim; if false, it must vote in this epoch. Accepting
        /// either would be unsafe: a delayed claim can reach a source that has lost its data.
        claimed: bool,
        /// [`Page::next`] of the previous page.
        after: Option<String>,
    },
    /// Set these entries. Fails unless the node is claimed for this epoch.
    Write {
        /// The join's new epoch.
        epoch: u64,
        /// The node grants no new lock for at least this many milliseconds.
        quarantine: u64,
        /// An entry with a TTL of 0 deletes the key. Any other entry sets the key, replacing another owner's
        /// value. If the owner is unchanged, the key's TTL is never shortened.
        entries: Vec<Entry>,
    },
}

/// The response to a [`Command`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Response {
    /// The response to a probe or a step of the join.
    Probed(Probe),
    /// The response to a read.
    Page(Page),
    /// The write was applied.
    Written,
    /// No response, an error, or a refusal.
    Failed,
}

/// A node's state, as a probe returns it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Probe {
    /// The node record.
    pub record: Record,
    /// The cluster's seats, as this node records them.
    pub seating: Option<Seating>,
    /// The remaining quarantine, in milliseconds.
    pub quarantine: u64,
    /// Changes while a rejoin is copying to the node. It is advisory, and makes other rejoins wait.
    pub progress: u64,
    /// The node's wall clock in microseconds since 1970, or 0 if it was not read.
    pub time: u64,
}

/// One page of a node's leases and tombstones.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Page {
    /// The entries.
    pub entries: Vec<Entry>,
    /// Where to continue; `None` after the last page.
    pub next: Option<String>,
    /// Milliseconds of quarantine, or the TTL of entries that the node cannot list, whichever is longer.
    pub quarantine: u64,
}

/// A lease or a tombstone at one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Entry {
    /// Whether it is a lease or a tombstone.
    pub kind: Kind,
    /// The owner. [`Owner::CONFLICT`] stands for several [owners](super::Owners).
    pub owner: Owner,
    /// Its remaining TTL in milliseconds, rounded up.
    pub remaining_ttl: u64,
}

/// The kind of an [`Entry`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// The lock key of this full name.
    Lease(String),
    /// The owner's tombstone.
    Tombstone(Ending),
}
