//! Rejoins of nodes that have no vote.

mod joins;
mod rejoin;

pub(crate) use joins::{Goal, Joins};
pub use rejoin::JoinStep;
