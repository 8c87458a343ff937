//! The version that the holder of a lock or a claim has read, which its writes of that key state.
//!
//! The store applies such a write only if the key still has that version, or has
//! [only expired](super::may_have_only_expired). Python repeats these rules by hand.

/// How deliberate a read was. A lower rank may be a glance that no write is computed from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Rank {
    /// A result of a search.
    Hit,
    /// A read of one key that names no lease.
    Plain,
    /// A read of one key that names its lease.
    Leased,
}

/// What a holder remembers of one key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ReadVersion {
    version: u64,
    rank: Rank,
    is_refused: bool,
}

impl ReadVersion {
    /// The first read of a key.
    pub const fn new(version: u64, rank: Rank) -> Self {
        Self { version, rank, is_refused: false }
    }

    /// Restores a server's record, which has only the [version](Self::version) and whether it
    /// [yields to a hit](Self::yields_to_hit). That suffices, because a server's reads are never [`Rank::Plain`].
    #[doc(hidden)]
    pub const fn from_record(version: u64, yields_to_hit: bool) -> Self {
        Self::new(version, if yields_to_hit { Rank::Hit } else { Rank::Leased })
    }

    /// Whether a read of any rank would replace the version.
    #[doc(hidden)]
    pub fn yields_to_hit(self) -> bool {
        self.yields_to(Rank::Hit)
    }

    fn yields_to(self, rank: Rank) -> bool {
        rank >= self.rank || self.is_refused
    }

    /// The version that a write must state.
    pub const fn version(self) -> u64 {
        self.version
    }

    /// Takes a later read, unless the remembered one has a higher rank and has not been refused.
    pub fn note_read(&mut self, version: u64, rank: Rank) {
        if self.yields_to(rank) {
            *self = Self::new(version, rank);
        }
    }

    /// Follows a write that has stated the remembered version. A repeated write can report an older version.
    pub fn note_write(&mut self, created: u64) {
        self.version = self.version.max(created);
    }

    /// Follows any other change by the reader itself, if no other writer can have come in between.
    pub fn note_own_change(&mut self, created: u64) {
        if self.version.checked_add(1) == Some(created) {
            self.version = created;
        }
    }

    /// Lets a read of any rank replace the version, which later writes still state until then.
    pub const fn note_refusal(&mut self) {
        self.is_refused = true;
    }
}
