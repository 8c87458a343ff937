//! The executable specification of one Redis node.
//!
//! [`apply`] and [`join`] are the Rust equivalent of the [`lua`] scripts. They run on any [`Store`],
//! such as the model's node or the embedded node's keyspace. `tests/redis/conformance` compares each reply with
//! that of Redis.
//!
//! The node record holds the epoch, a counter for each hash slot, an upper bound on all counters, and the
//! server's incarnation. It is one key, so a node cannot lose its counters and keep its vote.
//!
//! This module reads no clock. The host that owns the store expires the keys.

pub mod durability;
mod entries;
pub mod keys;
pub mod lua;
pub mod namespace;
mod state;
mod steps;
mod store;
#[cfg(test)]
mod tests;

pub use entries::{Entries, apply};
pub use state::NodeState;
pub use steps::join;
pub use store::{Obstacle, Store};
