//! First come, first served on independent nodes (`R17`).
//!
//! Waiters that simply retry can starve, and a queue on each node is not enough, because the nodes see
//! different arrival orders. The order therefore comes from tickets, as in the bakery algorithm. Each node
//! proposes a ticket above all that it knows. The waiter takes the largest of a quorum, and sends it to the
//! nodes that proposed another. No clock is involved.
//!
//! A release gives the *turn* to the first waiter and wakes it. While the turn lasts, the node refuses
//! everyone else. The second waiter is told that it is next, and takes over if the turn expires unused.
//! If that waiter is silent too, the others find the list stalled, and poll at the end of each turn.
//! A waiter with an earlier ticket takes the turn from a later one, so nodes that disagree converge.
//!
//! The list can only make a node refuse a grant. Losing it affects the order of waiters, but never mutual
//! exclusion or tokens.
//!
//! [`node`] is one node's side, and [`scripts`] the same in Lua. [`Waiter`] is the client's side, and the
//! state of an [`Acquisition`](crate::wait::acquisition::Acquisition) while it is listed. [`EntryRequests`] orders
//! its requests to one node.
//!
//! # Faults and limits
//!
//! - A turn lasts for the waiter's node timeout, limited to between 50 ms and 2 s. Several silent waiters in
//!   a row add one polling interval of the next running waiter.
//! - Polls make up for a lost notice: by default every 250 ms for the first waiter, and a quarter of a turn
//!   later for each further position, up to 5 s.
//! - After a node has restarted, waiters enter again with their tickets. Those that have left remove their
//!   entries, if the node returns before the list expires, by default after 15 s.
//! - An entry that an old dump brings back, or that arrives after its waiter has stopped repeating the
//!   removal, costs one turn on that node.
//! - In classic mode, a client's first attempt on a lock ignores the order.
//!
//! A release calls the next waiter, but does not grant it the lock. That would save a round trip, but a
//! notice would become a vote, and a paused waiter could block the lock for a TTL instead of a turn. The
//! native compare-and-delete commands `DELEX` and `DELIFEQ` cannot call a waiter, so a release is always a
//! script.

mod entry;
pub mod node;
pub mod scripts;
#[cfg(test)]
mod tests;
mod waiter;

use core::time::Duration;

pub use entry::{EntryReply, EntryRequest, EntryRequests};
pub use waiter::{Config, Input, Output, Reply, Waiter};

/// A waiter's state in one node's list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Standing {
    /// The waiter's ticket at this node.
    pub ticket: u64,
    /// How many listed waiters precede it.
    pub position: u32,
    /// `None` if it is this waiter's turn.
    pub obstacle: Option<Obstacle>,
}

/// Why a node would refuse a waiter, and for how long at most unless something changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Obstacle {
    /// The lock key exists.
    Held(Duration),
    /// It is another waiter's turn.
    Turn(Duration),
}

/// What a node publishes to one waiter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Notice {
    /// It is this waiter's turn.
    Go,
    /// This waiter is now first in the list.
    Next,
}
