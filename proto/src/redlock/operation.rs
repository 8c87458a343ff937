//! What a session asks of a node, and what the node replies.

use crate::values::validity::Ttl;
use crate::values::{Owner, Tombstone, Vote};

/// One atomic step on one lock at one node. [`node::apply`](crate::node::apply) is its specification.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Operation {
    /// Set the key if it is absent, and raise the counter.
    ///
    /// Returns `Vote`, `Taken`, `Tombstone` or `NoVote`.
    Acquire {
        /// The owner value to store in the lock key.
        owner: Owner,
        /// The key's TTL.
        ttl: Ttl,
        /// A proposed lower bound for the counter. Any value is safe.
        hint: u64,
    },
    /// Like `Acquire`, but also during a quarantine. It is for a holder whose key is missing.
    Restore {
        /// The owner value to store in the lock key.
        owner: Owner,
        /// The key's TTL.
        ttl: Ttl,
    },
    /// If the owner has the key, raise the counter.
    ///
    /// Returns `Vote`, `NotMine` or `NoVote`.
    Confirm {
        /// The value that the key must have.
        owner: Owner,
        /// The lower bound for the counter.
        counter: u64,
    },
    /// If the owner has the key, raise its remaining TTL. Never creates a key or shortens a TTL.
    ///
    /// Returns `Held`, `Taken`, `NotMine`, `Tombstone` or `NoVote`.
    Renew {
        /// The value that the key must have.
        owner: Owner,
        /// The new TTL, counted from now.
        ttl: Ttl,
    },
    /// Reply as to `Renew`, and change nothing.
    Check {
        /// The value that the key must have.
        owner: Owner,
    },
    /// If the owner has the key, delete it.
    ///
    /// Returns `Released` or `NotMine`.
    Release {
        /// The value that the key must have.
        owner: Owner,
    },
    /// Release, and write a tombstone, also at a non-voting node.
    ///
    /// Returns `Ended`. A node that [needs no tombstone](Tombstone::unless) replies as to `Release`.
    End {
        /// The owner whose lease ends.
        owner: Owner,
        /// The tombstone to write.
        tombstone: Tombstone,
    },
    /// Classic mode: set the key if it is absent.
    ///
    /// Returns `Taken`, or the vote [`Vote::CLASSIC`].
    AcquireClassic {
        /// The owner value to store in the lock key.
        owner: Owner,
        /// The key's TTL.
        ttl: Ttl,
    },
    /// Classic mode: like `Renew`, but without regard to the node record and tombstones.
    ///
    /// Returns `Extended` or `NotMine`.
    Extend {
        /// The value that the key must have.
        owner: Owner,
        /// The new TTL, counted from now.
        ttl: Ttl,
    },
    /// Classic mode: read the key.
    ///
    /// Returns `Held` or `NotMine`.
    CheckClassic {
        /// The value that the key must have.
        owner: Owner,
    },
}

impl Operation {
    /// The owner value.
    pub const fn owner(self) -> Owner {
        match self {
            Self::Acquire { owner, .. }
            | Self::Restore { owner, .. }
            | Self::Confirm { owner, .. }
            | Self::Renew { owner, .. }
            | Self::Check { owner }
            | Self::Release { owner }
            | Self::End { owner, .. }
            | Self::AcquireClassic { owner, .. }
            | Self::Extend { owner, .. }
            | Self::CheckClassic { owner } => owner,
        }
    }
}

/// One node's reply to an [`Operation`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reply {
    /// The owner has the key, and the node votes for this counter.
    Vote(Vote),
    /// The owner has the key, for this long.
    Held {
        /// The key's remaining TTL in milliseconds.
        remaining_ttl: u64,
        /// The node's epoch. Classic mode has none.
        epoch: Option<u64>,
    },
    /// The owner has the key, with at least the requested TTL.
    Extended,
    /// The owner's key was deleted, or the owner was removed from those of a conflict value.
    Released,
    /// The node has written the owner's tombstone, and released the owner's key if it had one.
    Ended {
        /// The remaining TTL of the released key, in milliseconds.
        remaining_ttl: Option<u64>,
        /// The node's epoch, unless it is non-voting.
        epoch: Option<u64>,
    },
    /// A key is in the way.
    Taken {
        /// A lower bound for the node's counter. Only a fenced grant reads it; other operations report 0.
        counter: u64,
    },
    /// The owner does not have the key.
    NotMine,
    /// The node has the owner's tombstone: the lease has ended.
    Tombstone,
    /// The node takes no part in this round, and says nothing about the key. A non-voting node takes part in
    /// none, and a node in quarantine in no new acquisition.
    NoVote,
    /// The operation was not executed and never will be: the node returned an error, or it was not sent.
    Refused,
    /// No reply. Unlike after a refusal, the node may have executed the operation, or may still do so.
    Unknown,
}

impl Reply {
    /// Whether the node has the owner's key, or had it until this operation.
    pub(super) const fn shows_key(self) -> bool {
        match self {
            Self::Vote(_) | Self::Held { .. } | Self::Extended | Self::Released => true,
            Self::Ended { remaining_ttl, .. } => remaining_ttl.is_some(),
            Self::Taken { .. }
            | Self::NotMine
            | Self::Tombstone
            | Self::NoVote
            | Self::Refused
            | Self::Unknown => false,
        }
    }
}
