//! Tombstones, which [`End`](crate::redlock::Operation::End) writes.

#[allow(deprecated)]
pub use crate::deprecated::message::Operation;
pub use crate::tombstone::{Ending, TOMBSTONE_MARGIN, Tombstone};
