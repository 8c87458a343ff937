//! What is asked of one node, and what it may answer.

use core::fmt;
use core::str::FromStr;

use super::validity::Ttl;

/// The random value that signs a lock key: 128 bits, fresh for each attempt.
///
/// Unique over all clients and all attempts (Redis page: "unique across all clients and all lock
/// requests"); it is drawn by the host, never by a caller, and no two attempts share one (`R6`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Owner(u128);

impl Owner {
    /// The owner with these bits: for hosts that draw them, and for tests.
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
        // Several times as fast as `{:032x}`, and every request needs it.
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
pub struct ParseOwnerError;

impl fmt::Display for ParseOwnerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an owner value is 32 lower-case hexadecimal digits")
    }
}

impl core::error::Error for ParseOwnerError {}

/// A number that grows with each new holder of a resource.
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

/// The largest number a node keeps: Lua computes in doubles, which are exact up to here.
pub const MAX_NUMBER: u64 = (1 << 53) - 1;

/// A hint (a lower bound for the number) further above a node's number than this is ignored, so
/// that one absurd hint cannot use the numbers up.
pub const MAX_HINT_LEAD: u64 = 1 << 32;

/// A node's number for the resource, and the epoch it belongs to, read while the key was the asking
/// owner's.
///
/// The token is a number for which a quorum has answered equal stands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Stand {
    /// The node's counter for the resource.
    pub number: u64,
    /// Which set of intact data the node belongs to.
    pub epoch: u64,
}

impl Stand {
    /// What classic Redlock answers: no number. All such stands are equal, so Q grants are a win.
    pub const CLASSIC: Self = Self { number: 0, epoch: 0 };
}

/// How far a node writes its largest number ahead, so that most grants need not write it.
pub const HIGH_LEAD: u64 = 4_096;

/// What a node says of itself: the answer to a greeting and to every step of a join (`R10`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Record {
    /// `None`: the node is empty (new, restarted, or it lost its data) and does not vote.
    pub epoch: Option<u64>,
    /// An empty node's claim: the epoch of the join that wants it.
    pub joining: Option<u64>,
    /// No number ever told here is larger. `None`: the node has no numbers at all.
    pub high: Option<u64>,
    /// What it has in common with the other nodes; `None` where it has no numbers.
    pub terms: Option<Terms>,
}

/// What all nodes of one cluster have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Terms {
    /// Names the cluster: the epoch of its first start.
    pub cluster: u64,
    /// How many nodes every client's list has.
    pub nodes: u8,
    /// The longest TTL in use, in milliseconds: how long a node may have forgotten a lock for.
    pub longest: u64,
    /// An operator vouches that a restart loses nothing: `appendfsync always`, and no replica that
    /// may be promoted.
    pub trusts_restarts: bool,
}

/// What is asked of one node about one resource. Each is atomic there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Request {
    /// Set the key if it is absent, and raise the number.
    Acquire {
        /// Signs the key.
        owner: Owner,
        /// Life of the key.
        ttl: Ttl,
        /// A lower bound for the number: raise it to at least this. Advice: any value is safe.
        hint: u64,
    },
    /// Classic Redlock: set the key if it is absent.
    AcquireClassic {
        /// Signs the key.
        owner: Owner,
        /// Life of the key.
        ttl: Ttl,
    },
    /// If the key is mine, raise the number to at least `number` and tell it.
    Confirm {
        /// Must have signed the key.
        owner: Owner,
        /// Raise the number to at least this.
        number: u64,
    },
    /// If the key is mine, let it live at least `ttl` from now. Never creates a key, never shortens
    /// its life.
    Extend {
        /// Must have signed the key.
        owner: Owner,
        /// Life of the key from now.
        ttl: Ttl,
    },
    /// If the key is mine, delete it.
    Release {
        /// Must have signed the key.
        owner: Owner,
    },
    /// First on every connection: tell the node record. A record that belongs to another life of
    /// the server loses its epoch and its claim before anything else is asked.
    Greet {
        /// The longest TTL that the client uses.
        longest: Ttl,
    },
    /// Join: if the node is empty, note that this run wants it, whoever wanted it before.
    Claim {
        /// The epoch of the run.
        epoch: u64,
    },
    /// Join: if the node is empty, claimed by this run and without numbers, note that it has told none.
    Begin {
        /// The epoch of the run.
        epoch: u64,
    },
    /// Join: if the node is in the epoch that the run saw, take the one of the run.
    Raise {
        /// The epoch that the run saw.
        from: u64,
        /// The epoch of the run.
        epoch: u64,
    },
    /// Join: if the node is empty and claimed by this run, it takes part from this number on.
    Admit {
        /// The epoch of the run.
        epoch: u64,
        /// Above every number that a quorum of nodes has ever told.
        floor: u64,
        /// What it has in common with the other nodes.
        terms: Terms,
    },
    /// Join: if the node is in the epoch that the run saw, leave it. Its numbers stay known.
    Forget {
        /// The epoch that the run saw.
        from: u64,
    },
}

impl Request {
    /// Who signs the request; `None` if it is about the node itself and not about one lock.
    #[must_use]
    pub const fn owner(self) -> Option<Owner> {
        match self {
            Self::Acquire { owner, .. }
            | Self::AcquireClassic { owner, .. }
            | Self::Confirm { owner, .. }
            | Self::Extend { owner, .. }
            | Self::Release { owner } => Some(owner),
            Self::Greet { .. }
            | Self::Claim { .. }
            | Self::Begin { .. }
            | Self::Raise { .. }
            | Self::Admit { .. }
            | Self::Forget { .. } => None,
        }
    }
}

/// What one node answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Reply {
    /// To an acquire or a confirm: the key is yours, and this is where the node stands.
    Mine(Stand),
    /// To an acquire: the key is another's. The number is the node's, 0 if not told.
    Taken {
        /// The node's number for the resource.
        number: u64,
    },
    /// To a confirm, extend or release: the key is not yours; absent is not yours.
    NotMine,
    /// To an acquire or a confirm: the node has no epoch and does not vote.
    Empty,
    /// To an extend: the key is yours and lives at least the TTL from now.
    Extended,
    /// To a release: the key was yours and is gone.
    Released,
    /// To a greeting and the steps of a join: the node record as it now is.
    Record(Record),
    /// The node did not do it and will not: it answered with an error, or the request never left.
    Refused,
    /// No answer. *Not a refusal: the node may have done it, or may still do it.*
    Unknown,
}
