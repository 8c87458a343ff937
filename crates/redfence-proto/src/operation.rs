//! What a node executes for a session's request.
//!
//! [`Request`] and [`Reply`](crate::Reply) cannot gain variants without breaking compatibility, so
//! [`Session::operation`](crate::Session::operation) supplies the distinctions that they lack. A host calls
//! it for each request, directly after the session has made it.

use crate::{Owner, Request, Ttl};

/// How long a tombstone outlives the TTL of its lease, in milliseconds.
pub const TOMBSTONE_MARGIN: u64 = 90_000;

/// One atomic step at one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Operation {
    /// The request itself. In addition, a fenced grant answers `Empty` during a quarantine and `NotMine` if
    /// its owner has a tombstone.
    Request(Request),
    /// A grant that ignores the quarantine, for a holder whose key is missing.
    Restore {
        /// The owner value to store in the lock key.
        owner: Owner,
        /// The key's TTL.
        ttl: Ttl,
    },
    /// A fenced extension, which only a voter executes. With [`Ttl::MIN`] it is a check.
    ///
    /// Returns `Mine` with the key's remaining milliseconds and the epoch; `NotMine` if the key is absent;
    /// `Taken` if it is another's; `Released` if the owner has a tombstone; `Empty` without a vote.
    Renew {
        /// The value that the key must have.
        owner: Owner,
        /// The new TTL, counted from now.
        ttl: Ttl,
    },
    /// A release that leaves a tombstone, also at a node without a vote.
    ///
    /// Returns `Mine` with the key's remaining milliseconds (0 without a key) and the epoch (0 without a
    /// vote). A node that writes no tombstone replies as it would to a plain release.
    End {
        /// The owner whose lease ends.
        owner: Owner,
        /// The tombstone to write.
        tombstone: Tombstone,
    },
}

/// A record that a lease has ended. It refuses the owner's grants and extensions, and a rejoin drops the
/// owner's keys.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Tombstone {
    /// How the lease ended.
    pub ending: Ending,
    /// The lease's TTL, as far as it is known. The tombstone outlives this and the deleted key.
    pub ttl: Ttl,
    /// A node that still votes in this epoch writes no tombstone: no rejoin can have copied the lease.
    pub unless: Option<u64>,
}

/// How a lease ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Ending {
    /// The holder released it.
    Released,
    /// An operator broke it.
    Broken,
}

impl Ending {
    /// The value of the tombstone's key.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Broken => "broken",
        }
    }
}

impl Operation {
    /// The owner value. `None` if the request concerns the node itself, and not a lock.
    pub const fn owner(self) -> Option<Owner> {
        match self {
            Self::Request(request) => request.owner(),
            Self::Restore { owner, .. } | Self::Renew { owner, .. } | Self::End { owner, .. } => Some(owner),
        }
    }
}
