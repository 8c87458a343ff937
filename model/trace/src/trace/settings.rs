//! The settings of a scenario that a replay needs.

use serde::{Deserialize, Serialize};

/// The lock protocol and the fence that a scenario assumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The variant of the lock protocol.
    pub protocol: Protocol,
    /// What the guarded resource checks.
    pub fence: Fence,
}

/// The variant of the lock protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// Redlock as published: a key on a quorum of nodes, no token.
    Classic,
    /// Keys and fencing tokens; nodes without data do not vote.
    Fenced,
}

/// Which accesses the guarded resource compares with the largest token it has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fence {
    /// No access is checked, or the run has no resource.
    None,
    /// The resource ignores tokens, and accepts writes only from the client that claimed it last.
    LastClaim,
    /// Writes only.
    Writes,
    /// Reads and writes.
    ReadsAndWrites,
}

impl Fence {
    /// The token that a read passes to the resource.
    pub fn on_read<T>(self, token: Option<T>) -> Option<T> {
        if self == Self::ReadsAndWrites { token } else { None }
    }

    /// The token that a write passes to the resource.
    pub fn on_write<T>(self, token: Option<T>) -> Option<T> {
        if matches!(self, Self::Writes | Self::ReadsAndWrites) { token } else { None }
    }
}
