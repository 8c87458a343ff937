//! The settings of an MCP server.

use std::time::Duration;

/// How long locks live.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Terms {
    /// How long a lock outlives a killed server.
    pub ttl: Duration,
    /// How long a lock may be held without `lock_extend` before the server releases it.
    pub max_hold: Duration,
}

/// Tools that not everybody needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Tools {
    /// Claim tasks that are each done once.
    Tasks,
    /// Reserve before you spend.
    Budget,
}
