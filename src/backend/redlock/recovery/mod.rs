//! Rejoins of nodes that have no vote.

pub(crate) mod joins;
pub(crate) mod rejoin;
pub(crate) mod watch;
