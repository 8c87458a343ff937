//! Rejoins of nodes that have no vote.

mod joins;
mod rejoin;
mod watch;

pub(crate) use joins::{Goal, Joins};
pub use rejoin::JoinStep;
pub(crate) use watch::{Watch, Watched};
