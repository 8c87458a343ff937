//! What grants and releases say to the wait list (`R17`).

use std::fmt;
use std::sync::Arc;

use crate::proto::NodeSet;
use crate::proto::wait::waitlist::scripts::UNORDERED;

/// A waiter's entry in the lists of the nodes.
pub(crate) trait ListedWaiter: fmt::Debug + Send + Sync {
    /// The entry's text.
    fn member(&self) -> &str;

    /// Removes the entry from these nodes, in the background.
    fn leave(&self, nodes: NodeSet);
}

/// How an attempt relates to the wait list.
#[derive(Clone, Debug)]
pub(crate) enum Precedence {
    /// The attempt is not in the list, and is refused during a waiter's turn.
    Newcomer,
    /// The attempt belongs to this waiter.
    Listed(Arc<dyn ListedWaiter>),
    /// The attempt ignores the list, for example because its client may not use it.
    Unordered,
}

impl Precedence {
    /// The argument of the acquire script.
    pub(crate) fn argument(&self) -> Option<&str> {
        match self {
            Self::Newcomer => None,
            Self::Listed(entry) => Some(entry.member()),
            Self::Unordered => Some(UNORDERED),
        }
    }
}

/// The message that a release publishes to waiters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ReleaseNotice {
    /// The largest counter that the releasing client has seen.
    pub(crate) max_counter: u64,
}

impl fmt::Display for ReleaseNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The second number has no meaning, but clients of 0.8.0 ignore a notice without it.
        write!(f, "{} 0", self.max_counter)
    }
}

impl ReleaseNotice {
    pub(crate) fn read(text: &str) -> Option<Self> {
        let (max_counter, second) = text.split_once(' ')?;
        second.parse::<u32>().ok()?;
        Some(Self { max_counter: max_counter.parse().ok()? })
    }
}
