//! What a lease is for, as its owner value shows to other clients.
//!
//! A role never affects who holds a lock. A random value can have one by chance.

use crate::Owner;

const ROLE_SHIFT: u32 = 32;

/// The purpose of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    /// A reader is passing the gate of a read-write lock.
    Reader,
    /// The lease is a leader's term in an election. Its label holds the value that the leader announces.
    Leader,
}

impl Role {
    /// The owner value with this role.
    pub const fn record(self, owner: Owner) -> Owner {
        let (mask, value): (u128, u128) = match self {
            Self::Reader => (0xffff, 0x7264),
            // Use only 10 bits: a leader's owner value authenticates its lease ID, and must keep 84
            // random bits.
            Self::Leader => (0x3ff, 0x164),
        };
        let other_bits = owner.to_bits() & !(mask << ROLE_SHIFT);
        Owner::from_bits(other_bits | (value << ROLE_SHIFT))
    }

    /// Whether the owner value has this role.
    pub fn is_recorded_in(self, owner: Owner) -> bool {
        self.record(owner) == owner
    }
}
