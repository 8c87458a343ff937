//! The owners that a conflict value stands for (`R21`).
//!
//! A lock key has one value, but a rejoin can find two owners that may each hold the lock. It then writes
//! [`Owner::CONFLICT`], which release 0.4.0 reads as a lease of every owner. No release would ever delete
//! that value, and later rejoins would spread it until it blocked the lock.
//!
//! A node therefore lists the owners beside the key, and deletes the key when the last of them has released
//! it. A node may forget a list at any time. It must do so when a rejoin by release 0.4.0 may have added an
//! owner.
//!
//! In a page or a write, the list is encoded as one entry per owner, directly before the lock's
//! entry with the conflict value. A host that keeps no lists applies the entries in order, and so
//! stores the conflict value.

use std::collections::BTreeSet;

use super::message::{Entry, Kind};
use crate::Owner;

/// The owners whose leases one lock key protects. [`Owner::CONFLICT`] among them means every owner.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Owners(BTreeSet<Owner>);

impl Owners {
    /// The owners of the lease at this position of a page or a write.
    pub fn of(entries: &[Entry], at: usize) -> Self {
        let entry = &entries[at];
        if entry.owner != Owner::CONFLICT {
            return entry.owner.into();
        }
        // An entry with a TTL of 0 is a deletion, and lists no owner.
        let is_listed = |other: &&Entry| {
            other.kind == entry.kind && other.owner != Owner::CONFLICT && other.remaining_ttl > 0
        };
        let listed = entries[..at].iter().rev().take_while(is_listed);
        // Without a list, the conflict value stands for every owner.
        Self::new(listed.map(|other| other.owner)).unwrap_or_default()
    }

    /// `None` if there is no owner.
    pub(super) fn new(owners: impl Iterator<Item = Owner>) -> Option<Self> {
        let owners = Self(owners.collect());
        if owners.0.is_empty() {
            None
        } else if owners.covers_all_owners() {
            Some(Self::default())
        } else {
            Some(owners)
        }
    }

    /// Whether the key protects this owner's lease.
    pub fn contains(&self, owner: Owner) -> bool {
        self.0.contains(&owner) || self.covers_all_owners()
    }

    /// The entries that represent a lock key with this value.
    pub fn entries(&self, name: &str, value: Owner, remaining_ttl: u64) -> impl Iterator<Item = Entry> {
        let listed = self.iter().filter(move |owner| value == Owner::CONFLICT && *owner != value);
        listed.chain([value]).map(move |owner| Entry {
            kind: Kind::Lease(name.to_owned()),
            owner,
            remaining_ttl,
        })
    }

    /// Removes an owner that releases a key with this `value`. A listed owner becomes the value, so that the
    /// release finds a key of its own (`R31`). Returns whether the key must then be put back for other owners.
    #[must_use]
    pub fn release(&mut self, owner: Owner, value: &mut Owner) -> bool {
        if *value != Owner::CONFLICT || !self.0.remove(&owner) {
            return false;
        }
        *value = owner;
        if self.0.is_empty() {
            *self = Self::default();
            return false;
        }
        true
    }

    /// The value of a key that protects these owners.
    pub(super) fn value(&self) -> Owner {
        match self.0.first() {
            Some(&owner) if self.0.len() == 1 => owner,
            _ => Owner::CONFLICT,
        }
    }

    pub(super) fn intersection(&self, other: &Self) -> Option<Self> {
        // Try the owners of both lists, because one may stand for every owner without naming them.
        let all = self.iter().chain(other.iter());
        Self::new(all.filter(|owner| self.contains(*owner) && other.contains(*owner)))
    }

    /// Whether this list has an owner that `needed` lacks, so that the key should be rewritten. A
    /// conflict value without a list is rewritten only to a single owner, because its node may be
    /// unable to store lists.
    pub(super) fn exceeds(&self, needed: &Self) -> bool {
        if self.covers_all_owners() {
            needed.value() != Owner::CONFLICT
        } else {
            self.iter().any(|owner| !needed.contains(owner))
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Owner> {
        self.0.iter().copied()
    }

    fn covers_all_owners(&self) -> bool {
        self.0.contains(&Owner::CONFLICT)
    }
}

/// Every owner, as for a conflict value without a list.
impl Default for Owners {
    fn default() -> Self {
        Owner::CONFLICT.into()
    }
}

impl From<Owner> for Owners {
    fn from(owner: Owner) -> Self {
        Self(BTreeSet::from([owner]))
    }
}
