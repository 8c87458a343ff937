//! Coordination primitives that are built from ordinary locks, and so work on every back end.
//!
//! [`DistributedLock::election`](crate::DistributedLock::election) elects a leader.

mod election;

pub use election::{Candidate, Election, Leader, LeaderWatch, Term};
