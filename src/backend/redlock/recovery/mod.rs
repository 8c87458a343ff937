//! Rejoins of nodes that have no vote.

mod joins;
mod newcomers;
mod rejoin;

pub(crate) use joins::Joins;
pub use rejoin::JoinStep;
