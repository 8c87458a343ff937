//! Implements the specification's storage traits on this node's keyspace, for one lock.

use bytes::Bytes;

use crate::node::keyspace::Keyspace;
use crate::node::reply::ErrorReply;
use crate::node::state::State;
use crate::proto::Request;
use crate::proto::node::keys::RESERVED;
use crate::proto::node::lua::{CONFLICTS, INDEX, QUARANTINE, TOMBSTONE_PREFIX};
use crate::proto::node::{Entries, Obstacle, Store, apply, join};
use crate::proto::redlock::{Operation, Reply};
use crate::proto::values::validity::Ttl;
use crate::proto::values::{Ending, MAX_COUNTER, Owner, Record, Terms};

/// The values of the node record's field `restarts`.
pub(super) const TRUSTED: &[u8] = b"trusted";
pub(super) const CHECKED: &[u8] = b"checked";

/// The value of the field `longest`, which stops the clients of older releases.
const UPGRADE_MESSAGE: &[u8] = b"node record 3: upgrade this client";

/// Parses an unsigned integer without a sign or leading zeros.
pub(super) fn parse_u64(text: &[u8]) -> Option<u64> {
    let number: u64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

/// The key of an owner's tombstone.
pub(super) fn tombstone(owner: Owner) -> Vec<u8> {
    format!("{TOMBSTONE_PREFIX}{owner}").into_bytes()
}

/// The keys that one operation reads and writes.
pub(in crate::node) struct LockStore<'a> {
    keyspace: &'a mut Keyspace,
    pub(super) incarnation: String,
    lock: &'a [u8],
    /// `None` for a script that reads no node record. Such a script adds nothing to the index.
    record: Option<&'a Bytes>,
    /// The field of the node record that holds the lock's counter.
    slot: &'a [u8],
    pub(super) has_released: bool,
}

impl<'a> LockStore<'a> {
    /// `None` if the keys overlap, or hold data that only the Lua script can handle.
    pub(in crate::node) fn new(
        state: &'a mut State,
        lock: &'a [u8],
        record: Option<&'a Bytes>,
        slot: &'a [u8],
    ) -> Option<Self> {
        state.keyspace.sorted_set(INDEX.as_bytes()).ok()?;
        let overlaps = lock.starts_with(RESERVED.as_bytes()) || record.is_some_and(|record| record == lock);
        let incarnation = format!("{}.{}", state.identity.run_id, state.identity.replid);
        let store =
            Self { keyspace: &mut state.keyspace, incarnation, lock, record, slot, has_released: false };
        (!overlaps && !store.has_conflict() && store.is_well_formed()).then_some(store)
    }

    pub(in crate::node) fn perform(&mut self, operation: Operation) -> Result<Reply, ErrorReply> {
        apply(self, operation, self.keyspace.mutants).map_err(|obstacle| match obstacle {
            Obstacle::WrongType => ErrorReply::WRONG_TYPE,
            Obstacle::NoTtl => ErrorReply::new("NOTTL the key has no TTL: it is not a lock"),
            Obstacle::Exhausted => ErrorReply::new("EXHAUSTED the numbers end at 2^53 - 1"),
        })
    }

    pub(in crate::node) fn join(&mut self, request: Request) -> Result<Record, Obstacle> {
        join(self, request, self.keyspace.mutants)
    }

    /// The remaining TTL of the lock key, as `PTTL` reports it.
    pub(super) fn remaining_ttl(&self) -> i64 {
        self.keyspace.remaining_ttl(self.lock)
    }

    pub(super) fn is_held_by(&self, owner: Owner) -> bool {
        self.is_signed_by(owner) == Ok(true)
    }

    pub(super) fn field(&self, name: &[u8]) -> Option<&Bytes> {
        self.keyspace.hash(self.record?).ok().flatten()?.get(name)
    }

    pub(super) fn put(&mut self, name: &[u8], data: &[u8]) {
        if let Some(record) = self.record
            && self.field(name).is_none_or(|old| old != data)
        {
            // The specification has already read the record, so the key is a hash.
            let _ = self.keyspace.put_field(record, name, data);
        }
    }

    fn put_number(&mut self, name: &[u8], number: Option<u64>) {
        match (number, self.record) {
            (Some(number), _) => self.put(name, number.to_string().as_bytes()),
            (None, Some(record)) => drop(self.keyspace.remove_field(record, name)),
            (None, None) => {}
        }
    }

    fn number_field(&self, name: &[u8]) -> Option<u64> {
        self.field(name).and_then(|text| parse_u64(text)).filter(|number| *number <= MAX_COUNTER)
    }

    /// Whether the lock holds the conflict value. Only the Lua scripts maintain its list of owners.
    fn has_conflict(&self) -> bool {
        self.keyspace.contains(CONFLICTS.as_bytes()) && self.is_held_by(Owner::CONFLICT)
    }

    fn is_well_formed(&self) -> bool {
        let Some(Ok(Some(_))) = self.record.map(|record| self.keyspace.hash(record)) else { return true };
        let has = |name: &[u8], value: &[u8]| self.field(name).is_some_and(|found| found == value);
        let is_number = |name: &&[u8]| self.field(name).is_none() || self.number_field(name).is_some();
        let numbers = [&b"vote"[..], b"claim", b"floor", b"high", b"cluster", b"nodes", b"ttl", self.slot];
        let terms = [&b"floor"[..], b"cluster", b"nodes", b"ttl", b"restarts"];
        let complete = match terms.iter().filter(|name| self.field(name).is_some()).count() {
            0 => self.field(b"vote").is_none(),
            known => {
                known == terms.len()
                    && self.field(b"high").is_some()
                    && self.number_field(b"ttl") > Some(0)
                    && self.number_field(b"nodes") <= Some(u8::MAX.into())
                    && (has(b"restarts", TRUSTED) || has(b"restarts", CHECKED))
            }
        };
        // A mutant that votes before it has joined leaves an incomplete record.
        let complete =
            (complete && self.field(b"incarnation").is_some()) || self.keyspace.mutants.name().is_some();
        has(b"version", b"3") && has(b"longest", UPGRADE_MESSAGE) && numbers.iter().all(is_number) && complete
    }

    fn add_to_index(&mut self, key: &[u8]) {
        if self.record.is_some() {
            // `new` has checked the type of the index.
            let _ = self.keyspace.set_score(INDEX.as_bytes(), key, Some(0));
        }
    }
}

impl Store for LockStore<'_> {
    fn record(&self) -> Result<Record, Obstacle> {
        self.record.map(|record| self.keyspace.hash(record)).transpose().map_err(|_| Obstacle::WrongType)?;
        let terms = self.number_field(b"cluster").map(|cluster| Terms {
            cluster,
            nodes: self.number_field(b"nodes").and_then(|nodes| u8::try_from(nodes).ok()).unwrap_or(0),
            longest: self.number_field(b"ttl").unwrap_or(0),
            trusts_restarts: self.field(b"restarts").is_some_and(|restarts| restarts == TRUSTED),
        });
        let epoch = self.number_field(b"vote");
        let joining = self.number_field(b"claim");
        Ok(Record { epoch, joining, high: self.number_field(b"high"), terms })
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
        self.put(b"longest", UPGRADE_MESSAGE);
    }

    fn replace_record(&mut self, record: Record, floor: u64) {
        if let Some(key) = self.record {
            self.keyspace.remove(key);
        }
        self.set_record(record);
        self.put_number(b"floor", Some(floor));
    }

    fn is_of_another_incarnation(&self) -> bool {
        self.field(b"incarnation").is_none_or(|known| known != self.incarnation.as_bytes())
    }

    fn record_incarnation(&mut self) {
        let incarnation = self.incarnation.clone();
        self.put(b"incarnation", incarnation.as_bytes());
    }

    fn counter(&self) -> u64 {
        self.number_field(self.slot).or_else(|| self.number_field(b"floor")).unwrap_or(0)
    }

    fn set_counter(&mut self, counter: u64) {
        self.put_number(self.slot, Some(counter));
    }

    fn is_locked(&self) -> bool {
        self.keyspace.contains(self.lock)
    }

    fn lock_obstacle(&self) -> Result<(), Obstacle> {
        self.keyspace.string(self.lock).map_err(|_| Obstacle::WrongType)?;
        if self.keyspace.expiry(self.lock) == Some(None) { Err(Obstacle::NoTtl) } else { Ok(()) }
    }

    fn is_signed_by(&self, owner: Owner) -> Result<bool, Obstacle> {
        let holder = self.keyspace.string(self.lock).map_err(|_| Obstacle::WrongType)?;
        Ok(holder.is_some_and(|holder| *holder == owner.to_string().as_bytes()))
    }

    fn set_lock(&mut self, owner: Owner, ttl: Ttl) {
        let end = self.keyspace.now() + ttl.as_millis();
        self.keyspace.put_string(self.lock, owner.to_string().as_bytes(), Some(end));
        self.add_to_index(self.lock);
    }

    fn extend_lock(&mut self, ttl: Ttl) {
        let end = self.keyspace.now() + ttl.as_millis();
        if self.keyspace.expiry(self.lock).flatten().is_none_or(|old| old < end) {
            self.keyspace.expire_at(self.lock, end);
        }
        self.add_to_index(self.lock);
    }

    fn delete_lock(&mut self) {
        self.keyspace.remove(self.lock);
        let _ = self.keyspace.set_score(INDEX.as_bytes(), self.lock, None);
        self.has_released = true;
    }
}

impl Entries for LockStore<'_> {
    fn remaining_ttl(&self) -> u64 {
        u64::try_from(self.remaining_ttl()).unwrap_or(0)
    }

    fn is_quarantined(&mut self) -> bool {
        let is_quarantined =
            self.field(b"quarantine").is_some() && self.keyspace.contains(QUARANTINE.as_bytes());
        if !is_quarantined {
            self.put_number(b"quarantine", None);
        }
        is_quarantined
    }

    fn is_ended(&self, owner: Owner) -> bool {
        self.keyspace.contains(&tombstone(owner))
    }

    fn end(&mut self, owner: Owner, ending: Ending, ttl_ms: u64) {
        let key = tombstone(owner);
        let end = self.keyspace.now() + ttl_ms;
        if self.keyspace.expiry(&key).flatten().is_none_or(|old| old < end) {
            let first = self.keyspace.string(&key).ok().flatten().cloned();
            self.keyspace.put_string(&key, first.as_deref().unwrap_or(ending.as_str().as_bytes()), Some(end));
        }
        self.add_to_index(&key);
    }
}
