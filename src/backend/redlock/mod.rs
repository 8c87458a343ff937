//! Redlock with fencing tokens, on a quorum of independent Redis nodes.
//!
//! The folders are layers, and each imports only those before it: `transport`, `wire`, `nodes`, `recovery`,
//! `leases`, `waiting`. `build` assembles them from the configuration.

mod build;
mod leases;
mod nodes;
mod recovery;
mod transport;
mod waiting;
mod wire;

pub(crate) use leases::attempt::Redlock;
pub(crate) use leases::by_owner::{Patience, Standing};
pub use recovery::rejoin::JoinStep;
pub(crate) use recovery::rejoin::Wish;
pub use transport::dialer::{ByteStream, ConnectFuture, Connector};
pub(crate) use waiting::waitlist::{Precedence, Queued};
pub(super) use wire::question::explain;
