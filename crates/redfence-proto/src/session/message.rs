//! The inputs and outputs of a session.

use crate::message::{FencingToken, Reply, Request};
use crate::tally::{NodeId, NodeSet};
use crate::time::Timestamp;
use crate::validity::Ttl;

/// Identifies the request to which a reply belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Round {
    /// Set the key.
    Grant,
    /// Raise the counters to the largest one.
    Confirm,
    /// The n-th extension.
    Extend(u32),
    /// Set the key at a node that lacks it, after the n-th extension. 0 means before the first extension.
    Restore(u32),
    /// Delete the key.
    Release,
}

impl Round {
    /// [`Input`] cannot gain variants, so the host's notices are encoded as replies to this unused round.
    pub(super) const NOTICE: Self = Self::Restore(u32::MAX);

    /// Whether its request can create a key.
    pub const fn sets_key(self) -> bool {
        matches!(self, Self::Grant | Self::Restore(_))
    }
}

/// An input from the host to a session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// A node has replied, or the host has stopped waiting for it.
    Reply {
        /// The node that was asked.
        node: NodeId,
        /// The round of the request that this answers.
        round: Round,
        /// The reply; [`Reply::Unknown`] if there will be none.
        reply: Reply,
    },
    /// The time given by `poll_timeout` has come (or any other: waking early is harmless).
    Wake,
    /// The holder requests an extension.
    Extend {
        /// The new TTL, counted from now.
        ttl: Ttl,
    },
    /// The holder releases the lock, or the caller has cancelled.
    Release,
}

impl Input {
    /// A request that [sets the key](Round::sets_key) was sent to this node twice, so one copy may be
    /// executed at any later time. Pass this before the reply to the other copy.
    pub const fn resent(node: NodeId) -> Self {
        Self::Reply { node, round: Round::NOTICE, reply: Reply::Unknown }
    }

    /// Reports that the node has executed a request that sets the key, perhaps in part, but that its vote
    /// must not count. Pass this before the [`Reply::Unknown`] that replaces the node's reply.
    pub const fn voided(node: NodeId) -> Self {
        Self::Reply { node, round: Round::NOTICE, reply: Reply::Refused }
    }

    /// This node granted the key in an epoch that [is new](crate::rejoin::KnownEpoch::is_new). Pass it before
    /// a reply to the release, if the session [asks for it](super::Session::asks_for_new_epoch).
    pub const fn new_epoch(node: NodeId) -> Self {
        Self::Reply { node, round: Round::NOTICE, reply: Reply::Empty }
    }

    /// Makes automatic extensions use the longest TTL that this lease has requested so far. To raise a
    /// lease's TTL permanently, pass this after an [`Extend`](Self::Extend) with the new TTL.
    pub const fn raise_ttl() -> Self {
        Self::Reply { node: NodeId::new(0), round: Round::NOTICE, reply: Reply::Extended }
    }
}

/// An action that a session requires of its host.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Output {
    /// Send a request to each of these nodes.
    Send {
        /// The nodes.
        to: NodeSet,
        /// The round, which the host passes back with each reply.
        round: Round,
        /// The request.
        request: Request,
    },
    /// Report this event to the caller.
    Event(Event),
}

/// What happened to the lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The lock is held.
    Acquired {
        /// The fencing token; `None` in classic mode.
        token: Option<FencingToken>,
        /// The end of the lease's validity.
        valid_until: Timestamp,
    },
    /// The lock is not held; releases have been sent.
    Failed(AcquireFailure),
    /// The lease was extended.
    Extended {
        /// The number of the extension, counted from 1.
        round: u32,
        /// The end of the lease's validity.
        valid_until: Timestamp,
    },
    /// An extension did not reach a quorum. The earlier validity still holds.
    NotExtended {
        /// The number of the extension, counted from 1.
        round: u32,
        /// Why the extension failed.
        reason: ExtendFailure,
    },
    /// The lease is lost, and another client may acquire the lock. Reported before the keys can expire.
    Lost(LostReason),
    /// The outcome of the release.
    Released(ReleaseOutcome),
}

/// Why an attempt failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AcquireFailure {
    /// Other owners have the key on so many nodes that a quorum was impossible. Waiting helps.
    Contended,
    /// So many nodes are down, non-voting, failing or unresponsive that a quorum was impossible.
    NoQuorum,
    /// The nodes were too slow: TTL - elapsed - drift left no validity, or the maximum hold had passed.
    ValidityExhausted,
    /// The caller gave up.
    GivenUp,
}

/// Why an extension did not succeed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ExtendFailure {
    /// Too many nodes failed or were silent.
    NoQuorum,
    /// A newer extension took its place.
    Superseded,
    /// The lock was lost meanwhile.
    Lost,
    /// The lock was released meanwhile.
    Released,
}

impl ExtendFailure {
    /// The loss that this failure proves, for a host that reports it before the machine's own
    /// [`Event::Lost`] arrives.
    pub const fn proven_loss(self) -> Option<LostReason> {
        match self {
            Self::Lost => Some(LostReason::QuorumGone),
            Self::NoQuorum | Self::Superseded | Self::Released => None,
        }
    }
}

/// Why a lease is lost. Another client may hold the lock now.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum LostReason {
    /// The lease reached its deadline.
    Expired,
    /// Too many nodes no longer have this owner's key.
    QuorumGone,
    /// Automatic extension reached the maximum hold.
    MaxHold,
    /// The holder released the lock. Only a lease reports this; a session does not.
    Released,
    /// The task that extends and releases the lock has ended, for example with its runtime. Only a lease
    /// reports this; a session does not.
    Unattended,
}

/// The outcome of a release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum ReleaseOutcome {
    /// A quorum of nodes deleted this owner's key.
    Released,
    /// The lock was no longer held: too many nodes did not have this owner's key.
    NotHeld,
    /// Too few nodes replied. The release is repeated in the background, and any remaining key expires with
    /// its TTL.
    Unknown,
}
