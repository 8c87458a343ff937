//! The settings of an MCP server.

use std::time::Duration;

/// The TTL and the maximum hold of the locks that the tools acquire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Terms {
    /// How long a lock outlives a killed server.
    pub ttl: Duration,
    /// How long a lock may be held without `lock_extend` before the server releases it.
    pub max_hold: Duration,
}

/// Optional groups of tools.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Tools {
    /// Claim tasks that are each done once.
    Tasks,
    /// Reserve before you spend.
    Budget,
    /// Read and update the text files of the project. They need a session on stdio with a project, on Unix.
    #[doc(hidden)]
    Files,
}
