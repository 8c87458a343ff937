//! The data of one node with any number of locks, on which the node specification operates.

use std::collections::BTreeMap;

use redfence_proto::node::keys::Slot;
use redfence_proto::node::lua::TOMBSTONE_PREFIX;
use redfence_proto::node::{Entries, Obstacle, Store};
use redfence_proto::rejoin::{Entry, Kind, Owners};
use redfence_proto::values::{Ending, Record};
use redfence_proto::{Owner, Ttl};
use redfence_testing::ReferenceNode;

/// A lock key.
#[derive(Clone, Copy)]
pub(crate) struct Key {
    pub(crate) owner: Owner,
    /// The last millisecond in which the key exists.
    pub(crate) expires_at: u64,
    /// The longest TTL that was requested for the key.
    pub(super) ttl: u64,
    /// A rejoin created it, not its owner.
    pub(super) is_copy: bool,
}

/// What a node has on its disk. All times are milliseconds of its clock.
#[derive(Clone, Default)]
pub(super) struct Keyspace {
    pub(super) record: Record,
    /// The counter of every slot that is not in `counters`.
    pub(super) floor: u64,
    pub(super) counters: BTreeMap<usize, u64>,
    pub(super) keys: BTreeMap<String, Key>,
    /// The owners of the key that a rejoin wrote last.
    pub(super) conflicts: BTreeMap<String, Owners>,
    pub(super) tombstones: BTreeMap<Owner, (Ending, u64)>,
    pub(super) quarantine: Option<u64>,
}

impl Keyspace {
    pub(super) fn counter(&self, lock_name: &str) -> u64 {
        self.counters.get(&Slot::of(lock_name).index()).copied().unwrap_or(self.floor)
    }

    /// Removes expired keys. They stay removed even if the clock later steps back.
    pub(super) fn expire(&mut self, now: u64) {
        self.keys.retain(|_, key| key.expires_at >= now);
        self.tombstones.retain(|_, (_, expires_at)| *expires_at >= now);
        self.quarantine.take_if(|expires_at| *expires_at < now);
    }

    pub(super) fn evict(&mut self, lock: Option<&str>, record: bool) {
        self.keys.retain(|name, _| Some(name.as_str()) != lock);
        if record {
            (self.record, self.floor, self.counters, self.conflicts) = Default::default();
        }
    }

    /// The owners whose leases this lock's key protects.
    pub(super) fn owners(&self, name: &str, key: &Key) -> Owners {
        let listed = self.conflicts.get(name).filter(|_| key.owner == Owner::CONFLICT);
        listed.cloned().unwrap_or_else(|| key.owner.into())
    }

    /// The key, value and remaining TTL of every lease and tombstone, as a complete index lists them.
    pub(super) fn entries(&self, now: u64) -> Vec<(String, String, u64)> {
        let tombstones = self.tombstones.iter().map(|(owner, (ending, expires_at))| {
            (format!("{TOMBSTONE_PREFIX}{owner}"), ending.as_str().to_owned(), expires_at - now + 1)
        });
        let mut entries: Vec<_> = tombstones.collect();
        for (name, key) in &self.keys {
            let row = |entry: Entry| (name.clone(), entry.owner.to_string(), entry.remaining_ttl);
            entries
                .extend(self.owners(name, key).entries(name, key.owner, key.expires_at - now + 1).map(row));
        }
        entries.sort_by(|one, other| one.0.cmp(&other.0));
        entries
    }

    /// An existing tombstone keeps its ending, and is never shortened.
    fn add_tombstone(&mut self, owner: Owner, ending: Ending, expires_at: u64) {
        let (_, expiry) = self.tombstones.entry(owner).or_insert((ending, expires_at));
        *expiry = expires_at.max(*expiry);
    }

    /// Applies one write of a rejoin.
    pub(super) fn write(&mut self, now: u64, quarantine: u64, entries: &[Entry]) {
        self.quarantine = self.quarantine.max((quarantine > 0).then_some(now + quarantine));
        for (at, &Entry { ref kind, owner, remaining_ttl }) in entries.iter().enumerate() {
            let expires_at = now + remaining_ttl;
            match kind {
                Kind::Lease(name) if remaining_ttl == 0 => _ = self.keys.remove(name),
                Kind::Lease(name) => {
                    let existing = self.keys.get(name).filter(|key| key.owner == owner);
                    let (expires_at, ttl) = existing.map_or((expires_at, remaining_ttl), |key| {
                        (key.expires_at.max(expires_at), key.ttl.max(remaining_ttl))
                    });
                    self.keys.insert(name.clone(), Key { owner, expires_at, ttl, is_copy: true });
                    self.conflicts.insert(name.clone(), Owners::of(entries, at));
                }
                Kind::Tombstone(ending) => self.add_tombstone(owner, *ending, expires_at),
            }
        }
    }
}

/// One lock of a keyspace at one time, in the form that the node specification needs.
pub(super) struct LockView<'a> {
    pub(super) node: ReferenceNode,
    pub(super) data: &'a mut Keyspace,
    pub(super) now: u64,
}

impl Entries for LockView<'_> {
    fn remaining_ttl(&self) -> u64 {
        self.node.0.lock.map_or(0, |(_, left)| left)
    }

    fn is_quarantined(&mut self) -> bool {
        self.data.quarantine.is_some()
    }

    fn is_ended(&self, owner: Owner) -> bool {
        self.data.tombstones.contains_key(&owner)
    }

    fn end(&mut self, owner: Owner, ending: Ending, remaining_ttl: u64) {
        self.data.add_tombstone(owner, ending, self.now + remaining_ttl);
    }
}

impl Store for LockView<'_> {
    fn record(&self) -> Result<Record, Obstacle> {
        self.node.record()
    }

    fn set_record(&mut self, record: Record) {
        self.node.set_record(record);
    }

    fn replace_record(&mut self, record: Record, floor: u64) {
        self.node.replace_record(record, floor);
    }

    fn is_of_another_incarnation(&self) -> bool {
        self.node.is_of_another_incarnation()
    }

    fn record_incarnation(&mut self) {
        self.node.record_incarnation();
    }

    fn counter(&self) -> u64 {
        self.node.counter()
    }

    fn set_counter(&mut self, counter: u64) {
        self.node.set_counter(counter);
    }

    fn is_locked(&self) -> bool {
        self.node.is_locked()
    }

    fn lock_obstacle(&self) -> Result<(), Obstacle> {
        self.node.lock_obstacle()
    }

    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle> {
        self.node.is_signed_by(owner)
    }

    fn set_lock(&mut self, owner: Owner, ttl: Ttl) {
        self.node.set_lock(owner, ttl);
    }

    fn extend_lock(&mut self, ttl: Ttl) {
        self.node.extend_lock(ttl);
    }

    fn delete_lock(&mut self) {
        self.node.delete_lock();
    }
}
