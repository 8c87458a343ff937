//! Rejoins of nodes that have no vote.

mod joins;
mod newcomers;
mod rejoin;
mod roll_call;

pub(crate) use joins::Joins;
pub use rejoin::JoinStep;
