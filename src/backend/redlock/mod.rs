//! Redlock with fencing tokens, on a quorum of independent Redis nodes.
//!
//! `build` makes nodes from URLs. `link` keeps the connection to one node, `node` asks on it, `wire`
//! words it, `extensions` sends many of them at once. `driver` runs one attempt's state machine over
//! all nodes, `notifications` wakes waiters, `numbers` remembers what the nodes have told. `cluster`
//! asks the nodes; on top of it, `joins` brings back nodes that do not vote, and `attempt` makes
//! attempts. `labels` and `listing` are for people who look at locks; `skew` measures the clocks of
//! the nodes. `rejoin` runs the rejoin machine for `joins`, with the node commands in `recovery`.
//! `try_once` retries split votes. `by_owner` continues and ends leases by their owner value. `waitlist`
//! queues a waiter on the nodes, with `mailboxes` and `contention`. `permits` reads a semaphore. `layout`
//! names the keys and scripts of a namespace, `handshake` and `watch` detect restarts, and `upgrade`
//! converts the leases of older clients.

mod attempt;
mod build;
mod by_owner;
mod cluster;
mod connection;
mod contention;
mod dialer;
mod driver;
mod extensions;
mod handshake;
mod joins;
mod labels;
mod layout;
mod link;
mod listing;
mod loadable;
mod mailboxes;
mod node;
mod notifications;
mod numbers;
mod permits;
mod recovery;
mod rejoin;
mod replicated;
#[cfg(feature = "metrics")]
mod skew;
mod try_once;
mod upgrade;
mod waitlist;
mod watch;
mod wire;

pub(crate) use attempt::Redlock;
pub(crate) use by_owner::{Patience, Standing};
pub use dialer::{ByteStream, ConnectFuture, Connector};
pub(crate) use notifications::Subscription;
pub use rejoin::JoinStep;
pub(crate) use rejoin::Wish;
pub(crate) use waitlist::{Precedence, Queued, Turn};
pub(super) use wire::explain;
