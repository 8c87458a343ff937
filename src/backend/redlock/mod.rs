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

pub(crate) use self::leases::{AwaitedReplies, LeaseStatus, Redlock};
pub(crate) use self::nodes::JoinOptions;
pub use self::recovery::JoinStep;
pub(crate) use self::waiting::waitlist::WaitListClient;
pub(crate) use self::wire::Precedence;
