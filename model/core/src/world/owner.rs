//! Owner values, packed into one byte.

use redfence_proto::Owner;

/// An owner value that no client has, for a rival or the holder of another lock.
pub(super) const STRANGER: Owner = Owner::from_bits(u128::MAX);

/// A compact owner value, which identifies a client and one of its attempts.
///
/// The upper four bits are the client's index plus 1, and the lower four its attempt. The special values have no client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Signer(u8);

impl Signer {
    /// No owner: the key does not exist.
    pub const NOBODY: Self = Self(0);

    /// The conflict value, which a rejoin writes where two owners may hold the lock.
    pub const CONFLICT: Self = Self(15);

    /// A wildcard owner: the key belongs to the first client whose confirm request reaches it. See
    /// [`Settings::abstracts_copies`](super::Settings::abstracts_copies).
    pub const ANYBODY: Self = Self(14);

    /// The `attempt`-th attempt of `client`.
    pub const fn new(client: u8, attempt: u8) -> Self {
        Self((client + 1) << 4 | attempt)
    }

    /// Whether this differs from [`NOBODY`](Self::NOBODY).
    pub const fn is_somebody(self) -> bool {
        self.0 != 0
    }

    /// The owning client; `None` for the special values.
    pub const fn client(self) -> Option<u8> {
        (self.0 >> 4).checked_sub(1)
    }

    /// Whether this is an attempt of the client with this index.
    pub(super) fn is_of(self, client: usize) -> bool {
        self.client().map(usize::from) == Some(client)
    }

    /// The number of the client's attempt.
    pub const fn attempt(self) -> u8 {
        self.0 & 15
    }

    /// Converts to the protocol's owner value.
    pub const fn owner(self) -> Owner {
        if self.0 == Self::CONFLICT.0 { Owner::CONFLICT } else { Owner::from_bits(self.0 as u128) }
    }

    pub(super) fn from_owner(owner: Owner) -> Self {
        #[allow(clippy::cast_possible_truncation)]
        if owner == Owner::CONFLICT { Self::CONFLICT } else { Self(owner.to_bits() as u8) }
    }

    /// Renumbers the client, for symmetry reduction.
    pub(super) fn permuted(self, permutation: &[u8]) -> Self {
        self.client().map_or(self, |client| Self::new(permutation[usize::from(client)], self.attempt()))
    }

    pub(super) const fn bits(self) -> u8 {
        self.0
    }
}
