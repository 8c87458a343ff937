//! The kinds of writers, the bounds of a search, and the wrong rules.

/// A documented way to change a value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Style {
    /// An optimistic update, or a write with an expected version.
    Versioned,
    /// A removal with an expected version.
    Removal,
    /// An update under a lock, whose read reserves the key.
    LockedUpdate,
    /// A holder that passes its lease to the read and the write, and no version.
    Holder,
    /// A holder that never reads, such as a leader that publishes its status.
    Leader,
    /// A write without any condition.
    Unconditional,
    /// A task's result that expects the version that was read.
    VersionedResult,
    /// A task's result under the lease of the read.
    FencedResult,
    /// An optimistic update that a server runs for its caller. All such writers are copies of one call: they share
    /// an idempotency key, and each write is another attempt.
    Edit,
}

impl Style {
    /// Every style of independent calls.
    pub const ALL: &[Self] = &[
        Self::Versioned,
        Self::Removal,
        Self::LockedUpdate,
        Self::Holder,
        Self::Leader,
        Self::Unconditional,
        Self::VersionedResult,
        Self::FencedResult,
    ];

    /// Whether the new value is computed from a read. The other styles overwrite on purpose.
    pub(super) const fn is_protected(self) -> bool {
        !matches!(self, Self::Leader | Self::Unconditional)
    }

    pub(super) const fn has_lease(self) -> bool {
        matches!(self, Self::LockedUpdate | Self::Holder | Self::Leader | Self::FencedResult)
    }

    pub(super) const fn sends_version(self) -> bool {
        matches!(
            self,
            Self::Versioned | Self::Removal | Self::LockedUpdate | Self::VersionedResult | Self::Edit
        )
    }

    pub(super) const fn is_result(self) -> bool {
        matches!(self, Self::VersionedResult | Self::FencedResult)
    }
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct StoreModel {
    /// The number of writers. Each chooses its style, and has a larger token than those before it.
    pub writers: usize,
    /// The styles to choose from.
    pub styles: &'static [Style],
    /// The number of writes that all writers send together.
    pub writes: u8,
    /// Whether a holder's read can go unanswered, and arrive at any later time.
    pub late_reads: bool,
    /// A fault that the guarantees exclude.
    pub fault: Option<Fault>,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// Faults under which a holder can lose an update.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// All writers have the same token.
    RepeatedToken,
    /// A writer may go on without the outcome of one write.
    AbandonedWrite,
    /// The store may evict the value once.
    Eviction,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A fenced read records its token, but not the version.
    NoReadVersion,
    /// A fenced write records a version as a read does.
    WriteIsRead,
    /// A holder sends no version although one of its reads went unanswered.
    TrustsLateRead,
    /// A result does not expect the version that was read.
    ResultWithoutVersion,
    /// A result is written without its lease.
    ResultWithoutFence,
    /// A refused result is not cancelled in its receipt.
    RefusalNotRecorded,
    /// A fenced copy of a result is refused without a look at its receipt.
    FencedSkipsReceipt,
    /// A read without a token reports an expiry, and does not record it.
    ExpiryNotRecorded,
    /// The claims of a purged name count from 1 again.
    NumbersRestart,
    /// The versions of a purged task's record count from 1 again.
    VersionsRestart,
    /// Each copy of an edit has its own idempotency key.
    EditsShareNoKey,
}

impl StoreModel {
    pub(super) fn token_of(&self, who: usize) -> u64 {
        if self.fault == Some(Fault::RepeatedToken) { 1 } else { who as u64 + 1 }
    }

    pub(super) fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}
