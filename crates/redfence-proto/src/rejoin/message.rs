//! The requests of a rejoin, and their responses.

use super::seat::Seating;
use crate::message::{Owner, Record, Request};
use crate::operation::Ending;

/// What a rejoin asks of one node. Each is atomic there, and begins with the handshake.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Command {
    /// Only the handshake.
    Probe,
    /// One step of the join.
    Join {
        /// The step.
        request: Request,
        /// What the node records of the membership, if the step changes its epoch.
        seating: Option<Seating>,
    },
    /// List the next entries. Fails unless the node is as the run left it.
    Read {
        /// The epoch of the run.
        epoch: u64,
        /// Whether the node must be claimed for that epoch, or vote in it. A late claim can reach a source.
        claimed: bool,
        /// [`Page::next`] of the previous page.
        after: Option<String>,
    },
    /// Set these entries. Fails unless the node is claimed for this epoch.
    Write {
        /// The epoch of the run.
        epoch: u64,
        /// The node grants no new lock for at least this many milliseconds.
        quarantine: u64,
        /// An entry without life deletes the key. Any other replaces a rival's, and never shortens its own.
        entries: Vec<Entry>,
    },
}

/// The response to a [`Command`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Response {
    /// To a probe or a step of the join.
    Probed(Probe),
    /// To a read.
    Page(Page),
    /// To a write.
    Written,
    /// No response, an error, or a refusal.
    Failed,
}

/// What a node says of itself.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Probe {
    /// The node record.
    pub record: Record,
    /// The membership that it knows.
    pub seating: Option<Seating>,
    /// Milliseconds until it grants new locks again.
    pub quarantine: u64,
    /// Changes while a run is copying to the node. Advisory: other runs then give way.
    pub progress: u64,
    /// The node's wall clock in microseconds since 1970, or 0 if it was not read.
    pub time: u64,
}

/// Some of a node's entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Page {
    /// The entries.
    pub entries: Vec<Entry>,
    /// Where to continue; `None` after the last page.
    pub next: Option<String>,
    /// Milliseconds of quarantine, or the life of entries that the node cannot list, whichever is longer.
    pub quarantine: u64,
}

/// A lease or a tombstone at one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Entry {
    /// Which of the two it is.
    pub kind: Kind,
    /// Whose it is. [`Owner::CONFLICT`] stands for several [owners](super::Owners).
    pub owner: Owner,
    /// Its remaining life in milliseconds, rounded up.
    pub life: u64,
}

/// The kind of an [`Entry`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// The lock key of this full name.
    Lease(String),
    /// The owner's tombstone.
    Tombstone(Ending),
}
