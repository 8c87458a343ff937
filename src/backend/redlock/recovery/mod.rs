//! Rejoins of nodes that have no vote.

mod joins;
mod rejoin;

pub(crate) use joins::Joins;
pub use rejoin::JoinStep;
