//! The values that clients and nodes exchange, and the steps of a join.

use core::fmt;
use core::str::FromStr;

use super::validity::Ttl;
#[allow(deprecated)]
pub use crate::deprecated::message::Reply;

/// The 128-bit value of a lock key, which identifies one attempt.
///
/// The host generates it at random, and callers cannot choose it. No two attempts share one (`R6`; Redis
/// page: "unique across all clients and all lock requests").
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Owner(u128);

impl Owner {
    /// The owner with these bits, for hosts that generate them and for tests.
    pub const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }

    /// The bits, as [`from_bits`](Self::from_bits) takes them.
    pub const fn to_bits(self) -> u128 {
        self.0
    }

    /// The first eight digits, for logs. The small values of models and tests are written as they
    /// are: `A`.
    pub fn short(self) -> String {
        if self.0 <= u128::from(u32::MAX) {
            return format!("{:X}", self.0);
        }
        let mut text = self.to_string();
        text.truncate(8);
        text
    }
}

impl fmt::Display for Owner {
    /// 32 hexadecimal digits, as stored at the node.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Format by hand, because every request needs this and `{:032x}` is several times slower.
        let mut digits = [0; 32];
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(self.0.to_be_bytes()) {
            *pair = [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
        }
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl FromStr for Owner {
    type Err = ParseOwnerError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.len() == 32 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if !digits {
            return Err(ParseOwnerError);
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| ParseOwnerError)
    }
}

/// The text is not an owner value: 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct ParseOwnerError;

impl fmt::Display for ParseOwnerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an owner value is 32 lower-case hexadecimal digits")
    }
}

impl core::error::Error for ParseOwnerError {}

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
pub const MAX_NUMBER: u64 = (1 << 53) - 1;

/// A hint that exceeds a node's counter by more than this is ignored, so that one wrong hint cannot exhaust
/// the tokens.
pub const MAX_HINT_LEAD: u64 = 1 << 32;

/// A vote: the counter and the epoch that a node returns to the key's owner.
///
/// A counter becomes the token when a quorum has returned equal votes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Stand {
    /// The node's counter for the lock.
    pub number: u64,
    /// The node's epoch. Votes of different epochs never combine.
    pub epoch: u64,
}

impl Stand {
    /// The vote of classic mode, which has no counter. All are equal, so any quorum of grants wins.
    pub const CLASSIC: Self = Self { number: 0, epoch: 0 };
}

/// How far [`Record::high`] is set ahead of the largest counter, so that most grants need not write it.
pub const HIGH_LEAD: u64 = 4_096;

/// The node record: the reply to a handshake and to every step of a join (`R10`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Record {
    /// The node's epoch. `None` for a non-voting node, which is new, has restarted or has lost its data.
    pub epoch: Option<u64>,
    /// The epoch of the join that has claimed this non-voting node.
    pub joining: Option<u64>,
    /// An upper bound on every counter that the node has returned. `None` if it has no counters.
    pub high: Option<u64>,
    /// The cluster's settings. `None` if the node has no counters.
    pub terms: Option<Terms>,
}

/// The settings that all nodes of a cluster record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Terms {
    /// The cluster's ID: the epoch of its first bootstrap.
    pub cluster: u64,
    /// How many nodes every client's list has.
    pub nodes: u8,
    /// The longest TTL in use, in milliseconds. A lease that a node has lost can stay valid for this long.
    pub longest: u64,
    /// An operator vouches that a restart loses nothing: `appendfsync always`, and no replica that
    /// may be promoted.
    pub trusts_restarts: bool,
}

/// The handshake, or a step of a join. A node executes it atomically, and returns its [`Record`].
///
/// A request about a lock is an [`Operation`](crate::redlock::Operation).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Request {
    /// Set the key if it is absent, and raise the counter.
    #[deprecated(since = "0.6.0", note = "use `redlock::Operation`")]
    Acquire {
        /// The owner value to store in the lock key.
        owner: Owner,
        /// The key's TTL.
        ttl: Ttl,
        /// A proposed lower bound for the counter. Any value is safe.
        hint: u64,
    },
    /// Classic Redlock: set the key if it is absent.
    #[deprecated(since = "0.6.0", note = "use `redlock::Operation`")]
    AcquireClassic {
        /// The owner value to store in the lock key.
        owner: Owner,
        /// The key's TTL.
        ttl: Ttl,
    },
    /// If the owner has the key, raise the counter to at least `number`, and return it.
    #[deprecated(since = "0.6.0", note = "use `redlock::Operation`")]
    Confirm {
        /// The value that the key must have.
        owner: Owner,
        /// The lower bound for the counter.
        number: u64,
    },
    /// If the owner has the key, raise its remaining TTL to `ttl`. Never creates a key or shortens a TTL.
    #[deprecated(since = "0.6.0", note = "use `redlock::Operation`")]
    Extend {
        /// The value that the key must have.
        owner: Owner,
        /// The new TTL, counted from now.
        ttl: Ttl,
    },
    /// If the owner has the key, delete it.
    #[deprecated(since = "0.6.0", note = "use `redlock::Operation`")]
    Release {
        /// The value that the key must have.
        owner: Owner,
    },
    /// The handshake, which is the first request on every connection and returns the node record. If another
    /// incarnation of the server wrote that record, its epoch and claim are cleared first.
    Greet {
        /// The longest TTL that the client uses.
        longest: Ttl,
    },
    /// Join: claim a non-voting node, replacing any earlier claim.
    Claim {
        /// The join's new epoch.
        epoch: u64,
    },
    /// Join: if the node has this claim and no counters, record that it is new and has issued no token.
    Begin {
        /// The join's new epoch.
        epoch: u64,
    },
    /// Join: if the node is in the epoch `from`, move it to the new epoch.
    Raise {
        /// The node's epoch at the join's probe.
        from: u64,
        /// The join's new epoch.
        epoch: u64,
    },
    /// Join: if the non-voting node has this claim, give it a vote in the new epoch.
    Admit {
        /// The join's new epoch.
        epoch: u64,
        /// Where the node's counters start: above every token issued so far.
        floor: u64,
        /// The cluster's settings.
        terms: Terms,
    },
    /// Join: if the node is in the epoch `from`, revoke its vote. It keeps its counters.
    Forget {
        /// The node's epoch at the join's probe.
        from: u64,
    },
}
