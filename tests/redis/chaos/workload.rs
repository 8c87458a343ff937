//! What the workers do under their locks.

use redfence::memory::Strategy;

/// The work of a run. Every operation also adds one to the counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Workload {
    /// Increments under one lock.
    Counter,
    /// Transfers between accounts, each under two locks.
    Transfers,
    /// Increments under a write lock, beside readers.
    ReadWrite,
    /// The same, but the readers take no lock.
    UnlockedReaders,
    /// Increments by `SharedMemory::update`, from several tasks. `None` mixes the strategies.
    Updates(Option<Strategy>),
}

impl Workload {
    const ALL: [Self; 8] = [
        Self::Counter,
        Self::Transfers,
        Self::ReadWrite,
        Self::UnlockedReaders,
        Self::Updates(None),
        Self::Updates(Some(Strategy::Adaptive)),
        Self::Updates(Some(Strategy::Locked)),
        Self::Updates(Some(Strategy::Optimistic)),
    ];

    /// The inverse of `Debug`.
    pub(crate) fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|workload| format!("{workload:?}") == word)
    }

    pub(crate) fn has_readers(self) -> bool {
        matches!(self, Self::ReadWrite | Self::UnlockedReaders)
    }
}
