//! Keys, their values, and their expiry times in milliseconds.
//!
//! Time is frozen while a command runs: [`Keyspace::begin`] sets it until the next call. As in Redis, a key
//! expires once the time is past its expiry. It is removed when it is next written or swept.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::reply::ErrorReply;
use super::sorted_set::SortedSet;
use crate::proto::mutant::Mutants;

/// The maximum number of expired keys that one command removes, so that a mass expiry does not stall a
/// client.
const MAX_SWEPT_KEYS: usize = 64;

/// What a key holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Value {
    String(Bytes),
    Hash(BTreeMap<Bytes, Bytes>),
    SortedSet(SortedSet),
}

impl Value {
    pub(crate) const fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Hash(_) => "hash",
            Self::SortedSet(_) => "zset",
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::String(_) => false,
            Self::Hash(fields) => fields.is_empty(),
            Self::SortedSet(members) => members.is_empty(),
        }
    }
}

#[derive(Clone, Debug)]
struct StoredValue {
    value: Value,
    /// The last millisecond in which the key exists.
    expires_at: Option<u64>,
}

/// One change, as the command that replays it.
pub(crate) type Effect = Vec<Bytes>;

/// All keys of a node.
#[derive(Clone, Default, Debug)]
pub(crate) struct Keyspace {
    entries: BTreeMap<Bytes, StoredValue>,
    by_expiry: BTreeSet<(u64, Bytes)>,
    now: u64,
    /// The changes since the last `take_effects`; `None` unless they are recorded.
    effects: Option<Vec<Effect>>,
    /// Deliberate defects in the lock's scripts, for tests. Empty in a release.
    pub(crate) mutants: Mutants,
}

impl Keyspace {
    /// Sets the time, and removes a few expired keys.
    pub(crate) fn begin(&mut self, now: u64) {
        self.now = now;
        for _ in 0..MAX_SWEPT_KEYS {
            match self.by_expiry.first() {
                Some((end, key)) if *end < now => {
                    let key = key.clone();
                    self.remove(&key);
                }
                _ => break,
            }
        }
    }

    /// Milliseconds since the Unix epoch, as set by [`Keyspace::begin`].
    pub(crate) const fn now(&self) -> u64 {
        self.now
    }

    /// Starts recording changes for the log.
    pub(crate) fn record_effects(&mut self) {
        self.effects.get_or_insert_default();
    }

    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        self.effects.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn entry(&self, key: &[u8]) -> Option<&StoredValue> {
        self.entries.get(key).filter(|entry| entry.expires_at.is_none_or(|end| end >= self.now))
    }

    pub(crate) fn value(&self, key: &[u8]) -> Option<&Value> {
        self.entry(key).map(|entry| &entry.value)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.entry(key).is_some()
    }

    /// When the key expires: `None` if there is no key, `Some(None)` if it has no TTL.
    pub(crate) fn expiry(&self, key: &[u8]) -> Option<Option<u64>> {
        self.entry(key).map(|entry| entry.expires_at)
    }

    /// The remaining TTL in milliseconds, as `PTTL` reports it: -1 without a TTL, and -2 without a key.
    pub(crate) fn remaining_ttl(&self, key: &[u8]) -> i64 {
        match self.expiry(key) {
            None => -2,
            Some(None) => -1,
            Some(Some(end)) => i64::try_from(end - self.now).unwrap_or(i64::MAX),
        }
    }

    /// All unexpired keys, in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let alive = |(_, entry): &(&Bytes, &StoredValue)| entry.expires_at.is_none_or(|end| end >= self.now);
        self.entries.iter().filter(alive).map(|(key, _)| key)
    }

    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<&Bytes>, ErrorReply> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::String(data)) => Ok(Some(data)),
            Some(_) => Err(ErrorReply::WRONG_TYPE),
        }
    }

    pub(crate) fn hash(&self, key: &[u8]) -> Result<Option<&BTreeMap<Bytes, Bytes>>, ErrorReply> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::Hash(fields)) => Ok(Some(fields)),
            Some(_) => Err(ErrorReply::WRONG_TYPE),
        }
    }

    /// Sets the key to a string, whatever it was.
    pub(crate) fn put_string(&mut self, key: &[u8], data: &[u8], expires_at: Option<u64>) {
        // A copy: a slice of the request would keep the whole read buffer alive for as long as the
        // key.
        let key = Bytes::copy_from_slice(key);
        let data = Bytes::copy_from_slice(data);
        self.record(|| {
            let mut effect = vec![Bytes::from_static(b"SET"), key.clone(), data.clone()];
            if let Some(end) = expires_at {
                effect.extend([Bytes::from_static(b"PXAT"), end.to_string().into()]);
            }
            effect
        });
        self.replace(key, StoredValue { value: Value::String(data), expires_at });
    }

    /// Removes the key. Returns whether it existed and had not expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let alive = self.contains(key);
        let Some((key, entry)) = self.entries.remove_entry(key) else {
            return false;
        };
        if let Some(end) = entry.expires_at {
            self.by_expiry.remove(&(end, key.clone()));
        }
        self.record(|| vec![Bytes::from_static(b"DEL"), key]);
        alive
    }

    /// Sets the expiry time of a key. Returns whether the key exists.
    pub(crate) fn expire_at(&mut self, key: &[u8], end: u64) -> bool {
        if !self.contains(key) {
            return false;
        }
        let Some((key, mut entry)) = self.entries.remove_entry(key) else {
            return false;
        };
        if let Some(old) = entry.expires_at {
            self.by_expiry.remove(&(old, key.clone()));
        }
        entry.expires_at = Some(end);
        self.record(|| vec![Bytes::from_static(b"PEXPIREAT"), key.clone(), end.to_string().into()]);
        self.replace(key, entry);
        true
    }

    /// Sets a field of a hash. Returns whether the field is new.
    pub(crate) fn put_field(&mut self, key: &[u8], field: &[u8], data: &[u8]) -> Result<bool, ErrorReply> {
        let field = Bytes::copy_from_slice(field);
        let data = Bytes::copy_from_slice(data);
        self.record_checked(key, b"HSET", &[&field, &data], |value| matches!(value, Value::Hash(_)))?;
        let value = self.value_mut(key, || Value::Hash(BTreeMap::new()));
        let Value::Hash(fields) = value else {
            return Err(ErrorReply::WRONG_TYPE);
        };
        Ok(fields.insert(field, data).is_none())
    }

    /// Removes a field of a hash. Returns whether it existed.
    pub(crate) fn remove_field(&mut self, key: &[u8], field: &[u8]) -> Result<bool, ErrorReply> {
        if !self.hash(key)?.is_some_and(|fields| fields.contains_key(field)) {
            return Ok(false);
        }
        self.record_checked(key, b"HDEL", &[field], |_| true)?;
        if let Value::Hash(fields) = self.value_mut(key, || Value::Hash(BTreeMap::new())) {
            fields.remove(field);
        }
        self.drop_if_empty(key);
        Ok(true)
    }

    pub(crate) fn sorted_set(&self, key: &[u8]) -> Result<Option<&SortedSet>, ErrorReply> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::SortedSet(members)) => Ok(Some(members)),
            Some(_) => Err(ErrorReply::WRONG_TYPE),
        }
    }

    /// Sets the score of a member of a sorted set, or removes the member. Returns its previous score.
    pub(crate) fn set_score(
        &mut self,
        key: &[u8],
        member: &[u8],
        score: Option<u64>,
    ) -> Result<Option<u64>, ErrorReply> {
        let old = self.sorted_set(key)?.and_then(|members| members.score(member));
        match score {
            _ if score == old => return Ok(old),
            Some(score) => {
                self.record_checked(key, b"ZADD", &[score.to_string().as_bytes(), member], |_| true)?
            }
            None => self.record_checked(key, b"ZREM", &[member], |_| true)?,
        }
        if let Value::SortedSet(members) = self.value_mut(key, || Value::SortedSet(SortedSet::default())) {
            members.set(member, score);
        }
        self.drop_if_empty(key);
        Ok(old)
    }

    /// Removes every key.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.by_expiry.clear();
        self.record(|| vec![Bytes::from_static(b"FLUSHALL")]);
    }

    /// Replaces all keys with those of a snapshot.
    pub(crate) fn restore(&mut self, older: &Self) {
        self.clear();
        for (key, entry) in &older.entries {
            match &entry.value {
                Value::String(data) => self.put_string(key, data, entry.expires_at),
                Value::SortedSet(members) => {
                    for (score, member) in members.iter() {
                        let _ = self.set_score(key, member, Some(*score));
                    }
                    if let Some(end) = entry.expires_at {
                        self.expire_at(key, end);
                    }
                }
                Value::Hash(fields) => {
                    for (field, data) in fields {
                        // The key is new, so its type is right.
                        let _ = self.put_field(key, field, data);
                    }
                    if let Some(end) = entry.expires_at {
                        self.expire_at(key, end);
                    }
                }
            }
        }
    }

    /// The commands that rebuild this keyspace.
    pub(crate) fn contents(&self) -> Vec<Effect> {
        // Time stays at zero, as in a replay, so that nothing expires while it is copied.
        let mut copy = Self::default();
        copy.record_effects();
        copy.restore(self);
        copy.take_effects()
    }

    fn record(&mut self, effect: impl FnOnce() -> Effect) {
        if let Some(effects) = &mut self.effects {
            effects.push(effect());
        }
    }

    /// Records a change to a hash or a sorted set. Fails if the key holds a value of another type.
    fn record_checked(
        &mut self,
        key: &[u8],
        name: &'static [u8],
        parts: &[&[u8]],
        has_right_type: impl FnOnce(&Value) -> bool,
    ) -> Result<(), ErrorReply> {
        self.remove_if_expired(key);
        if self.value(key).is_some_and(|value| !has_right_type(value)) {
            return Err(ErrorReply::WRONG_TYPE);
        }
        self.record(|| {
            let parts = parts.iter().map(|part| Bytes::copy_from_slice(part));
            [Bytes::from_static(name), Bytes::copy_from_slice(key)].into_iter().chain(parts).collect()
        });
        Ok(())
    }

    fn remove_if_expired(&mut self, key: &[u8]) {
        if self.entries.contains_key(key) && !self.contains(key) {
            self.remove(key);
        }
    }

    fn value_mut(&mut self, key: &[u8], empty: impl FnOnce() -> Value) -> &mut Value {
        let fresh = || StoredValue { value: empty(), expires_at: None };
        &mut self.entries.entry(Bytes::copy_from_slice(key)).or_insert_with(fresh).value
    }

    fn drop_if_empty(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.get(key).filter(|entry| entry.value.is_empty()) {
            if let Some(end) = entry.expires_at {
                self.by_expiry.remove(&(end, Bytes::copy_from_slice(key)));
            }
            self.entries.remove(key);
        }
    }

    fn replace(&mut self, key: Bytes, entry: StoredValue) {
        if let Some(end) = entry.expires_at {
            self.by_expiry.insert((end, key.clone()));
        }
        let new_end = entry.expires_at;
        if let Some(old) = self.entries.insert(key.clone(), entry)
            && let Some(end) = old.expires_at
            && new_end != Some(end)
        {
            self.by_expiry.remove(&(end, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(now: u64) -> Keyspace {
        let mut keyspace = Keyspace::default();
        keyspace.begin(now);
        keyspace
    }

    /// The recorded changes, one string per command.
    fn changes(keyspace: &mut Keyspace) -> Vec<String> {
        let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
        keyspace
            .take_effects()
            .iter()
            .map(|words| words.iter().map(text).collect::<Vec<_>>().join(" "))
            .collect()
    }

    #[test]
    fn a_key_lives_through_its_last_millisecond() {
        let mut keyspace = at(1000);
        keyspace.put_string(b"k", b"v", Some(1500));
        keyspace.begin(1500);
        assert_eq!((keyspace.contains(b"k"), keyspace.remaining_ttl(b"k")), (true, 0));
        keyspace.begin(1501);
        assert_eq!((keyspace.contains(b"k"), keyspace.remaining_ttl(b"k")), (false, -2));
        assert!(!keyspace.remove(b"k"), "the dead are not removed a second time");
    }

    #[test]
    fn a_backward_clock_jump_lengthens_ttls() {
        let mut keyspace = at(1000);
        keyspace.put_string(b"k", b"v", Some(1500));
        keyspace.begin(400);
        assert_eq!(keyspace.remaining_ttl(b"k"), 1100);
    }

    #[test]
    fn expired_keys_are_invisible_and_swept_in_batches() {
        let mut keyspace = at(0);
        for number in 0..3 * MAX_SWEPT_KEYS {
            keyspace.put_string(number.to_string().as_bytes(), b"v", Some(10));
        }
        keyspace.put_string(b"alive", b"v", Some(100));
        keyspace.put_string(b"for ever", b"v", None);
        keyspace.begin(11);
        assert_eq!(keyspace.entries.len(), 2 * MAX_SWEPT_KEYS + 2);
        assert_eq!(keyspace.keys().count(), 2);
        keyspace.begin(11);
        keyspace.begin(11);
        assert_eq!((keyspace.entries.len(), keyspace.by_expiry.len()), (2, 1));
    }

    #[test]
    fn a_new_value_replaces_the_ttl() {
        let mut keyspace = at(0);
        keyspace.put_string(b"k", b"v", Some(10));
        keyspace.put_string(b"k", b"w", None);
        assert_eq!((keyspace.remaining_ttl(b"k"), keyspace.by_expiry.len()), (-1, 0));
        keyspace.expire_at(b"k", 20);
        keyspace.expire_at(b"k", 30);
        assert_eq!((keyspace.remaining_ttl(b"k"), keyspace.by_expiry.len()), (30, 1));
        keyspace.put_string(b"k", b"x", Some(30));
        assert_eq!(keyspace.by_expiry.len(), 1);
        keyspace.begin(31);
        keyspace.put_field(b"k", b"f", b"1").unwrap();
        assert_eq!(keyspace.remaining_ttl(b"k"), -1, "a hash in the place of a dead string");
    }

    #[test]
    fn changes_are_recorded_as_commands_with_absolute_times() {
        let mut keyspace = at(1000);
        keyspace.record_effects();
        keyspace.put_string(b"k", b"v", Some(1500));
        keyspace.put_string(b"k", b"v", None);
        keyspace.expire_at(b"k", 1200);
        keyspace.put_field(b"h", b"f", b"1").unwrap();
        keyspace.remove_field(b"h", b"f").unwrap();
        keyspace.remove(b"k");
        keyspace.clear();
        let expected = [
            "SET k v PXAT 1500",
            "SET k v",
            "PEXPIREAT k 1200",
            "HSET h f 1",
            "HDEL h f",
            "DEL k",
            "FLUSHALL",
        ];
        assert_eq!(changes(&mut keyspace), expected);
    }

    #[test]
    fn restoring_a_snapshot_replaces_all_keys_and_is_recorded() {
        let mut keyspace = at(1000);
        keyspace.put_string(b"k", b"v", Some(1500));
        keyspace.put_field(b"h", b"f", b"1").unwrap();
        let older = keyspace.clone();
        keyspace.record_effects();
        keyspace.put_string(b"new", b"v", None);
        keyspace.remove(b"h");
        keyspace.take_effects();
        keyspace.restore(&older);
        assert_eq!(keyspace.keys().collect::<Vec<_>>(), [&b"h"[..], b"k"]);
        assert_eq!((keyspace.remaining_ttl(b"k"), keyspace.remaining_ttl(b"new")), (500, -2));
        assert_eq!(changes(&mut keyspace), ["FLUSHALL", "HSET h f 1", "SET k v PXAT 1500"]);
    }

    #[test]
    fn failed_and_ineffective_commands_are_not_recorded() {
        let mut keyspace = at(0);
        keyspace.put_string(b"k", b"v", None);
        keyspace.record_effects();
        assert!(keyspace.put_field(b"k", b"f", b"1").is_err());
        assert_eq!(keyspace.remove_field(b"absent", b"f"), Ok(false));
        assert!(!keyspace.remove(b"absent") && !keyspace.expire_at(b"absent", 10));
        assert_eq!(changes(&mut keyspace), [""; 0]);
    }
}
