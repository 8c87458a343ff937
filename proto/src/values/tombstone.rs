//! The record that a lease has ended.

use crate::Ttl;

/// How long a tombstone outlives the TTL of its lease, in milliseconds.
pub const TOMBSTONE_MARGIN: u64 = 90_000;

/// A record that a lease has ended. It refuses the owner's grants and extensions, and a rejoin drops the
/// owner's keys.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Tombstone {
    /// How the lease ended.
    pub ending: Ending,
    /// The lease's TTL, as far as it is known. The tombstone outlives this and the deleted key.
    pub ttl: Ttl,
    /// A node that still votes in this epoch writes no tombstone: no rejoin can have copied the lease.
    pub unless: Option<u64>,
}

/// How a lease ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Ending {
    /// The holder released it.
    Released,
    /// An operator broke it.
    Broken,
}

impl Ending {
    /// The value of the tombstone's key.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Broken => "broken",
        }
    }
}
