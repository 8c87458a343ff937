//! Fencing tokens, and the votes from which they come.

use core::fmt;
use core::str::FromStr;

/// A number that grows with each new holder of a lock.
///
/// A resource that remembers the largest token it has seen, on reads and on writes, can refuse a
/// holder whose lease has passed to another (Kleppmann, "How to do distributed locking"; `R9`).
/// Unique and ordered with no clock (`R8`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FencingToken(u64);

impl FencingToken {
    /// A token that a holder sent over the wire, or that a store has kept. Never make one up: only
    /// the lock issues tokens.
    pub const fn from_wire(number: u64) -> Self {
        Self(number)
    }

    /// The number, to send it over the wire or to keep it in a store.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> Self {
        token.0
    }
}

/// For a `BIGINT` column. Every token that a back end issues fits; a larger number becomes `i64::MAX`.
impl From<FencingToken> for i64 {
    fn from(token: FencingToken) -> Self {
        Self::try_from(token.0).unwrap_or(Self::MAX)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Parses the decimal number that `Display` writes.
impl FromStr for FencingToken {
    type Err = core::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// Serializes the token as its number.
#[cfg(feature = "serde")]
impl serde_core::Serialize for FencingToken {
    fn serialize<S: serde_core::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.0)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde_core::Deserialize<'de> for FencingToken {
    fn deserialize<D: serde_core::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <u64 as serde_core::Deserialize>::deserialize(deserializer).map(Self)
    }
}

/// The largest counter. Lua computes in doubles, which are exact up to this value.
pub const MAX_COUNTER: u64 = (1 << 53) - 1;

/// A hint that exceeds a node's counter by more than this is ignored, so that one wrong hint cannot exhaust
/// the tokens.
pub const MAX_HINT_LEAD: u64 = 1 << 32;

/// The counter and the epoch that a node returns to the key's owner.
///
/// A counter becomes the token when a quorum has returned equal votes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Vote {
    /// The node's counter for the lock.
    pub counter: u64,
    /// The node's epoch. Votes of different epochs never combine.
    pub epoch: u64,
}

impl Vote {
    /// The vote of classic mode, which has no counter. All are equal, so any quorum of grants wins.
    pub const CLASSIC: Self = Self { counter: 0, epoch: 0 };
}
