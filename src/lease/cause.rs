//! The likely cause of a lost lease, for the log. No decision depends on it.

use super::report::{NodeAnswer, Report};

/// The causes that Redis nodes can reveal come first, with the most conclusive at the top.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    Broken,
    DataLost,
    Evicted,
    ClockAhead,
    Removed,
    Unreachable,
    Paused,
    NotExtended,
}

impl Cause {
    /// Why an extension with these answers reached no quorum.
    pub(crate) fn of_no_quorum(report: &Report) -> Self {
        let is_empty =
            report.count(|answer| *answer == NodeAnswer::Empty) > report.len().saturating_sub(1) / 2;
        if is_empty { Self::DataLost } else { Self::Unreachable }
    }

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Broken => "the lock was broken by hand; redfence status shows the reason",
            Self::DataLost => "nodes restarted or lost their data",
            Self::Evicted => {
                "its keys were evicted: evicted_keys has risen; run CONFIG SET maxmemory-policy noeviction and CONFIG REWRITE"
            }
            Self::ClockAhead => "its keys expired early, because a node's clock jumped or runs fast",
            Self::Removed => "another client ended or deleted it, or the servers dropped it",
            Self::Unreachable => "too many nodes were unreachable or failing",
            Self::Paused => "this process was paused, or its runtime was blocked",
            Self::NotExtended => "it was not extended within its TTL",
        }
    }
}
