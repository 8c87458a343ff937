//! Implements the specification's storage traits on this node's keyspace, for one lock.

use bytes::Bytes;

use crate::node::keyspace::Keyspace;
use crate::node::reply::Fault;
use crate::node::state::State;
use crate::proto::lua::{CONFLICTS, INDEX, QUARANTINE, TOMBSTONE_PREFIX};
use crate::proto::message::{MAX_NUMBER, Owner, Record, Reply, Terms};
use crate::proto::node::{Entries, Obstacle, Store, perform};
use crate::proto::operation::{Ending, Operation};
use crate::proto::scripts::RESERVED;
use crate::proto::validity::Ttl;

/// The values of the node record's field `restarts`.
pub(super) const TRUSTED: &[u8] = b"trusted";
pub(super) const CHECKED: &[u8] = b"checked";

/// The value of the field `longest`, which stops the clients of older releases.
const STOP: &[u8] = b"node record 3: upgrade this client";

/// Parses an unsigned integer without a sign or leading zeros.
pub(super) fn whole(text: &[u8]) -> Option<u64> {
    let number: u64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

/// The key of an owner's tombstone.
pub(super) fn tombstone(owner: Owner) -> Vec<u8> {
    format!("{TOMBSTONE_PREFIX}{owner}").into_bytes()
}

/// The keys that one operation reads and writes.
pub(super) struct Resource<'a> {
    space: &'a mut Keyspace,
    pub(super) incarnation: String,
    lock: &'a [u8],
    /// `None` for a script that reads no node record. Such a script adds nothing to the index.
    record: Option<&'a Bytes>,
    /// The field of the node record that holds the lock's counter.
    slot: &'a [u8],
    pub(super) has_released: bool,
}

impl<'a> Resource<'a> {
    /// `None` if the keys overlap, or hold data that only the Lua script can handle.
    pub(super) fn new(
        state: &'a mut State,
        lock: &'a [u8],
        record: Option<&'a Bytes>,
        slot: &'a [u8],
    ) -> Option<Self> {
        state.space.sorted_set(INDEX.as_bytes()).ok()?;
        let overlaps = lock.starts_with(RESERVED.as_bytes()) || record.is_some_and(|record| record == lock);
        let incarnation = format!("{}.{}", state.identity.run_id, state.identity.replid);
        let resource = Self { space: &mut state.space, incarnation, lock, record, slot, has_released: false };
        (!overlaps && !resource.has_conflict() && resource.is_well_written()).then_some(resource)
    }

    pub(super) fn perform(&mut self, operation: Operation) -> Result<Reply, Fault> {
        perform(self, operation, self.space.mutants).map_err(|obstacle| match obstacle {
            Obstacle::WrongType => Fault::WRONG_TYPE,
            Obstacle::NoTtl => Fault::new("NOTTL the key has no TTL: it is not a lock"),
            Obstacle::Exhausted => Fault::new("EXHAUSTED the numbers end at 2^53 - 1"),
        })
    }

    /// The remaining TTL of the lock key, as `PTTL` reports it.
    pub(super) fn left(&self) -> i64 {
        self.space.left(self.lock)
    }

    pub(super) fn is_held_by(&self, owner: Owner) -> bool {
        self.is_signed_by(owner) == Ok(true)
    }

    pub(super) fn field(&self, name: &[u8]) -> Option<&Bytes> {
        self.space.hash(self.record?).ok().flatten()?.get(name)
    }

    pub(super) fn put(&mut self, name: &[u8], data: &[u8]) {
        if let Some(record) = self.record.filter(|_| self.field(name).is_none_or(|old| old != data)) {
            // The specification has already read the record, so the key is a hash.
            let _ = self.space.put_field(record, name, data);
        }
    }

    fn put_number(&mut self, name: &[u8], number: Option<u64>) {
        match (number, self.record) {
            (Some(number), _) => self.put(name, number.to_string().as_bytes()),
            (None, Some(record)) => drop(self.space.remove_field(record, name)),
            (None, None) => {}
        }
    }

    fn number_in(&self, name: &[u8]) -> Option<u64> {
        self.field(name).and_then(|text| whole(text)).filter(|number| *number <= MAX_NUMBER)
    }

    /// Whether the lock holds the conflict value. Only the Lua scripts maintain its list of owners.
    fn has_conflict(&self) -> bool {
        self.space.contains(CONFLICTS.as_bytes()) && self.is_held_by(Owner::CONFLICT)
    }

    fn is_well_written(&self) -> bool {
        let Some(Ok(Some(_))) = self.record.map(|record| self.space.hash(record)) else { return true };
        let has = |name: &[u8], value: &[u8]| self.field(name).is_some_and(|found| found == value);
        let is_number = |name: &&[u8]| self.field(name).is_none() || self.number_in(name).is_some();
        let numbers = [&b"vote"[..], b"claim", b"floor", b"high", b"cluster", b"nodes", b"ttl", self.slot];
        let terms = [&b"floor"[..], b"cluster", b"nodes", b"ttl", b"restarts"];
        let complete = match terms.iter().filter(|name| self.field(name).is_some()).count() {
            0 => self.field(b"vote").is_none(),
            known => {
                known == terms.len()
                    && self.field(b"high").is_some()
                    && self.number_in(b"ttl") > Some(0)
                    && self.number_in(b"nodes") <= Some(u8::MAX.into())
                    && (has(b"restarts", TRUSTED) || has(b"restarts", CHECKED))
            }
        };
        // A mutant that votes before it has joined leaves an incomplete record.
        let complete =
            (complete && self.field(b"incarnation").is_some()) || self.space.mutants.name().is_some();
        has(b"version", b"3") && has(b"longest", STOP) && numbers.iter().all(is_number) && complete
    }

    fn list(&mut self, key: &[u8]) {
        if self.record.is_some() {
            // `new` has checked the type of the index.
            let _ = self.space.set_score(INDEX.as_bytes(), key, Some(0));
        }
    }
}

impl Store for Resource<'_> {
    fn record(&self) -> Result<Record, Obstacle> {
        self.record.map(|record| self.space.hash(record)).transpose().map_err(|_| Obstacle::WrongType)?;
        let terms = self.number_in(b"cluster").map(|cluster| Terms {
            cluster,
            nodes: self.number_in(b"nodes").and_then(|nodes| u8::try_from(nodes).ok()).unwrap_or(0),
            longest: self.number_in(b"ttl").unwrap_or(0),
            trusts_restarts: self.field(b"restarts").is_some_and(|restarts| restarts == TRUSTED),
        });
        let (epoch, joining) = (self.number_in(b"vote"), self.number_in(b"claim"));
        Ok(Record { epoch, joining, high: self.number_in(b"high"), terms })
    }

    fn set_record(&mut self, record: Record) {
        self.put_number(b"vote", record.epoch);
        self.put_number(b"claim", record.joining);
        self.put_number(b"high", record.high);
        if let Some(terms) = record.terms {
            self.put_number(b"cluster", Some(terms.cluster));
            self.put_number(b"nodes", Some(terms.nodes.into()));
            self.put_number(b"ttl", Some(terms.longest));
            self.put(b"restarts", if terms.trusts_restarts { TRUSTED } else { CHECKED });
        }
        self.put(b"version", b"3");
        self.put(b"longest", STOP);
    }

    fn replace_record(&mut self, record: Record, floor: u64) {
        if let Some(key) = self.record {
            self.space.remove(key);
        }
        self.set_record(record);
        self.put_number(b"floor", Some(floor));
    }

    fn is_of_another_life(&self) -> bool {
        self.field(b"incarnation").is_none_or(|known| known != self.incarnation.as_bytes())
    }

    fn sign_life(&mut self) {
        let incarnation = self.incarnation.clone();
        self.put(b"incarnation", incarnation.as_bytes());
    }

    fn number(&self) -> u64 {
        self.number_in(self.slot).or_else(|| self.number_in(b"floor")).unwrap_or(0)
    }

    fn set_number(&mut self, number: u64) {
        self.put_number(self.slot, Some(number));
    }

    fn is_locked(&self) -> bool {
        self.space.contains(self.lock)
    }

    fn lock_obstacle(&self) -> Result<(), Obstacle> {
        self.space.string(self.lock).map_err(|_| Obstacle::WrongType)?;
        if self.space.end(self.lock) == Some(None) { Err(Obstacle::NoTtl) } else { Ok(()) }
    }

    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle> {
        let signed = self.space.string(self.lock).map_err(|_| Obstacle::WrongType)?;
        Ok(signed.is_some_and(|signed| *signed == owner.to_string().as_bytes()))
    }

    fn set_lock(&mut self, owner: Owner, ttl: Ttl) {
        let end = self.space.now() + ttl.as_millis();
        self.space.put_string(self.lock, owner.to_string().as_bytes(), Some(end));
        self.list(self.lock);
    }

    fn extend_lock(&mut self, ttl: Ttl) {
        let end = self.space.now() + ttl.as_millis();
        if self.space.end(self.lock).flatten().is_none_or(|old| old < end) {
            self.space.end_at(self.lock, end);
        }
        self.list(self.lock);
    }

    fn delete_lock(&mut self) {
        self.space.remove(self.lock);
        let _ = self.space.set_score(INDEX.as_bytes(), self.lock, None);
        self.has_released = true;
    }
}

impl Entries for Resource<'_> {
    fn life(&self) -> u64 {
        u64::try_from(self.left()).unwrap_or(0)
    }

    fn is_quarantined(&mut self) -> bool {
        let is_quarantined =
            self.field(b"quarantine").is_some() && self.space.contains(QUARANTINE.as_bytes());
        if !is_quarantined {
            self.put_number(b"quarantine", None);
        }
        is_quarantined
    }

    fn is_ended(&self, owner: Owner) -> bool {
        self.space.contains(&tombstone(owner))
    }

    fn end(&mut self, owner: Owner, ending: Ending, life: u64) {
        let (key, end) = (tombstone(owner), self.space.now() + life);
        if self.space.end(&key).flatten().is_none_or(|old| old < end) {
            let first = self.space.string(&key).ok().flatten().cloned();
            self.space.put_string(&key, first.as_deref().unwrap_or(ending.as_str().as_bytes()), Some(end));
        }
        self.list(&key);
    }
}
