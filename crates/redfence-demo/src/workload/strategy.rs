//! How the counter is protected.

use std::fmt;

use redfence::memory;

/// How the counter is protected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Strategy {
    /// No protection: the baseline.
    None,
    /// By classic Redlock, without fencing tokens.
    Classic,
    /// By Redlock with fencing tokens, which the counter checks on every read and every write.
    Fenced,
    /// By the version that each write was computed from, without a lock.
    Optimistic,
    /// By version until conflicts persist, then by Redlock until they fade.
    Adaptive,
    /// By a lock on etcd, with its tokens.
    Etcd,
    /// By a lock on ZooKeeper, with its tokens.
    ZooKeeper,
}

impl Strategy {
    /// All strategies.
    pub const ALL: [Self; 7] = [
        Self::None,
        Self::Classic,
        Self::Fenced,
        Self::Optimistic,
        Self::Adaptive,
        Self::Etcd,
        Self::ZooKeeper,
    ];

    /// Its name on the command line and in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Classic => "classic",
            Self::Fenced => "fenced",
            Self::Optimistic => "optimistic",
            Self::Adaptive => "adaptive",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
        }
    }

    /// Whether the strategy promises that no update is lost.
    pub const fn is_protected(self) -> bool {
        !matches!(self, Self::None)
    }

    /// Whether Redis nodes keep its lock.
    pub const fn is_on_nodes(self) -> bool {
        matches!(self, Self::Classic | Self::Fenced | Self::Adaptive)
    }

    /// Whether every update takes the lock, so that faults can affect it.
    pub(super) const fn always_locks(self) -> bool {
        matches!(self, Self::Classic | Self::Fenced | Self::Etcd | Self::ZooKeeper)
    }

    /// Whether the counter checks the tokens of the lock.
    pub(super) const fn is_fenced(self) -> bool {
        self.always_locks() && !matches!(self, Self::Classic)
    }

    /// The strategy for `SharedMemory::update`, if the workers use that instead of locking explicitly.
    pub(super) const fn update_strategy(self) -> Option<memory::Strategy> {
        match self {
            Self::Optimistic => Some(memory::Strategy::Optimistic),
            Self::Adaptive => Some(memory::Strategy::Adaptive),
            _ => None,
        }
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
