//! The inputs and outputs of a session.

use super::operation::{Operation, Reply};
use crate::redlock::{Event, Round};
use crate::values::tally::{NodeId, NodeSet};
use crate::values::validity::Ttl;

/// An input from the host to a session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// A node has replied, or the host has stopped waiting for it.
    Reply {
        /// The node that was asked.
        node: NodeId,
        /// The round of the operation that this answers.
        round: Round,
        /// The reply; [`Reply::Unknown`] if there will be none.
        reply: Reply,
    },
    /// An operation that [sets the key](Round::sets_key) was sent to this node twice, so one copy may be
    /// executed at any later time. Pass this before the reply to the other copy.
    Resent(NodeId),
    /// This node has executed an operation that sets the key, perhaps in part, but its vote must not count.
    /// Pass this before the [`Reply::Unknown`] that replaces the node's reply.
    Voided(NodeId),
    /// This node granted the key in an epoch that [is new](crate::rejoin::KnownEpoch::is_new). Pass this before
    /// a reply to the release, if the session [asks for it](super::Session::asks_for_new_epoch).
    NewEpoch(NodeId),
    /// The time given by `poll_timeout` has come. Waking early is harmless.
    Wake,
    /// The holder requests an extension.
    Extend {
        /// The new TTL, counted from now.
        ttl: Ttl,
    },
    /// Makes automatic extensions use the longest TTL that this lease has requested so far. To raise a
    /// lease's TTL permanently, pass this after an [`Extend`](Self::Extend) with the new TTL.
    RaiseTtl,
    /// The holder releases the lock, or the caller has cancelled.
    Release,
    /// Whether the host awaits the outcome of another session that [ends](super::Session::end) this lease. If
    /// so, pass `true` before a [`Reply::Tombstone`] to an [extension by owner value](super::Session::renew),
    /// and `false` once that outcome is known.
    ReleaseUnderWay(bool),
}

impl Input {
    /// The node that this input concerns.
    pub(super) const fn node(self) -> Option<NodeId> {
        match self {
            Self::Reply { node, .. } | Self::Resent(node) | Self::Voided(node) | Self::NewEpoch(node) => {
                Some(node)
            }
            Self::Wake | Self::Extend { .. } | Self::RaiseTtl | Self::Release | Self::ReleaseUnderWay(_) => {
                None
            }
        }
    }
}

/// An action that a session requires of its host.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Output {
    /// Send an operation to each of these nodes.
    Send {
        /// The nodes.
        to: NodeSet,
        /// The round, which the host passes back with each reply.
        round: Round,
        /// What each node must execute.
        operation: Operation,
    },
    /// Report this event to the caller.
    Event(Event),
}
