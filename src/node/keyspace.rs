//! Keys, their values, and their expiry times in milliseconds.
//!
//! Time is frozen while a command runs: [`Keyspace::begin`] sets it until the next call. As in Redis, a key
//! expires once the time is past its expiry. It is removed when it is next written or swept.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::reply::Fault;
use super::sorted_set::SortedSet;
use crate::proto::mutant::Mutants;

/// The maximum number of expired keys that one command removes, so that a mass expiry does not stall a
/// client.
const SWEEP: usize = 64;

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
struct Entry {
    value: Value,
    /// The last millisecond in which the key exists.
    ends: Option<u64>,
}

/// One change, as the command that replays it.
pub(crate) type Effect = Vec<Bytes>;

/// All keys of a node.
#[derive(Clone, Default, Debug)]
pub(crate) struct Keyspace {
    entries: BTreeMap<Bytes, Entry>,
    ends: BTreeSet<(u64, Bytes)>,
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
        for _ in 0..SWEEP {
            match self.ends.first() {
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
    pub(crate) fn note_effects(&mut self) {
        self.effects.get_or_insert_default();
    }

    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        self.effects.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(key).filter(|entry| entry.ends.is_none_or(|end| end >= self.now))
    }

    pub(crate) fn value(&self, key: &[u8]) -> Option<&Value> {
        self.entry(key).map(|entry| &entry.value)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.entry(key).is_some()
    }

    /// When the key expires: `None` if there is no key, `Some(None)` if it has no TTL.
    pub(crate) fn end(&self, key: &[u8]) -> Option<Option<u64>> {
        self.entry(key).map(|entry| entry.ends)
    }

    /// The remaining TTL in milliseconds, as `PTTL` reports it: -1 without a TTL, and -2 without a key.
    pub(crate) fn left(&self, key: &[u8]) -> i64 {
        match self.end(key) {
            None => -2,
            Some(None) => -1,
            Some(Some(end)) => i64::try_from(end - self.now).unwrap_or(i64::MAX),
        }
    }

    /// All unexpired keys, in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let alive = |(_, entry): &(&Bytes, &Entry)| entry.ends.is_none_or(|end| end >= self.now);
        self.entries.iter().filter(alive).map(|(key, _)| key)
    }

    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<&Bytes>, Fault> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::String(data)) => Ok(Some(data)),
            Some(_) => Err(Fault::WRONG_TYPE),
        }
    }

    pub(crate) fn hash(&self, key: &[u8]) -> Result<Option<&BTreeMap<Bytes, Bytes>>, Fault> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::Hash(fields)) => Ok(Some(fields)),
            Some(_) => Err(Fault::WRONG_TYPE),
        }
    }

    /// Sets the key to a string, whatever it was.
    pub(crate) fn put_string(&mut self, key: &[u8], data: &[u8], ends: Option<u64>) {
        // A copy: a slice of the request would keep the whole read buffer alive for as long as the
        // key.
        let (key, data) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(data));
        self.note(|| {
            let mut effect = vec![Bytes::from_static(b"SET"), key.clone(), data.clone()];
            if let Some(end) = ends {
                effect.extend([Bytes::from_static(b"PXAT"), end.to_string().into()]);
            }
            effect
        });
        self.replace(key, Entry { value: Value::String(data), ends });
    }

    /// Removes the key. Returns whether it existed and had not expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let alive = self.contains(key);
        let Some((key, entry)) = self.entries.remove_entry(key) else {
            return false;
        };
        if let Some(end) = entry.ends {
            self.ends.remove(&(end, key.clone()));
        }
        self.note(|| vec![Bytes::from_static(b"DEL"), key]);
        alive
    }

    /// Sets the expiry time of a key. Returns whether the key exists.
    pub(crate) fn end_at(&mut self, key: &[u8], end: u64) -> bool {
        if !self.contains(key) {
            return false;
        }
        let Some((key, mut entry)) = self.entries.remove_entry(key) else {
            return false;
        };
        if let Some(old) = entry.ends {
            self.ends.remove(&(old, key.clone()));
        }
        entry.ends = Some(end);
        self.note(|| vec![Bytes::from_static(b"PEXPIREAT"), key.clone(), end.to_string().into()]);
        self.replace(key, entry);
        true
    }

    /// Sets a field of a hash. Returns whether the field is new.
    pub(crate) fn put_field(&mut self, key: &[u8], field: &[u8], data: &[u8]) -> Result<bool, Fault> {
        let (field, data) = (Bytes::copy_from_slice(field), Bytes::copy_from_slice(data));
        self.note_checked(key, b"HSET", &[&field, &data], |value| matches!(value, Value::Hash(_)))?;
        let value = self.value_mut(key, || Value::Hash(BTreeMap::new()));
        let Value::Hash(fields) = value else {
            return Err(Fault::WRONG_TYPE);
        };
        Ok(fields.insert(field, data).is_none())
    }

    /// Removes a field of a hash. Returns whether it existed.
    pub(crate) fn remove_field(&mut self, key: &[u8], field: &[u8]) -> Result<bool, Fault> {
        if !self.hash(key)?.is_some_and(|fields| fields.contains_key(field)) {
            return Ok(false);
        }
        self.note_checked(key, b"HDEL", &[field], |_| true)?;
        if let Value::Hash(fields) = self.value_mut(key, || Value::Hash(BTreeMap::new())) {
            fields.remove(field);
        }
        self.drop_if_empty(key);
        Ok(true)
    }

    pub(crate) fn sorted_set(&self, key: &[u8]) -> Result<Option<&SortedSet>, Fault> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::SortedSet(members)) => Ok(Some(members)),
            Some(_) => Err(Fault::WRONG_TYPE),
        }
    }

    /// Sets the score of a member of a sorted set, or removes the member. Returns its previous score.
    pub(crate) fn set_score(
        &mut self,
        key: &[u8],
        member: &[u8],
        score: Option<u64>,
    ) -> Result<Option<u64>, Fault> {
        let old = self.sorted_set(key)?.and_then(|members| members.score(member));
        match score {
            _ if score == old => return Ok(old),
            Some(score) => {
                self.note_checked(key, b"ZADD", &[score.to_string().as_bytes(), member], |_| true)?
            }
            None => self.note_checked(key, b"ZREM", &[member], |_| true)?,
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
        self.ends.clear();
        self.note(|| vec![Bytes::from_static(b"FLUSHALL")]);
    }

    /// Replaces all keys with those of a snapshot.
    pub(crate) fn restore(&mut self, older: &Self) {
        self.clear();
        for (key, entry) in &older.entries {
            match &entry.value {
                Value::String(data) => self.put_string(key, data, entry.ends),
                Value::SortedSet(members) => {
                    for (score, member) in members.iter() {
                        let _ = self.set_score(key, member, Some(*score));
                    }
                    if let Some(end) = entry.ends {
                        self.end_at(key, end);
                    }
                }
                Value::Hash(fields) => {
                    for (field, data) in fields {
                        // The key is new, so its type is right.
                        let _ = self.put_field(key, field, data);
                    }
                    if let Some(end) = entry.ends {
                        self.end_at(key, end);
                    }
                }
            }
        }
    }

    /// The commands that rebuild this keyspace.
    pub(crate) fn contents(&self) -> Vec<Effect> {
        // Time stays at zero, as in a replay, so that nothing expires while it is copied.
        let mut copy = Self::default();
        copy.note_effects();
        copy.restore(self);
        copy.take_effects()
    }

    fn note(&mut self, effect: impl FnOnce() -> Effect) {
        if let Some(effects) = &mut self.effects {
            effects.push(effect());
        }
    }

    /// Records a change to a hash or a sorted set. Fails if the key holds a value of another type.
    fn note_checked(
        &mut self,
        key: &[u8],
        name: &'static [u8],
        parts: &[&[u8]],
        fitting: impl FnOnce(&Value) -> bool,
    ) -> Result<(), Fault> {
        self.forget_if_dead(key);
        if self.value(key).is_some_and(|value| !fitting(value)) {
            return Err(Fault::WRONG_TYPE);
        }
        self.note(|| {
            let parts = parts.iter().map(|part| Bytes::copy_from_slice(part));
            [Bytes::from_static(name), Bytes::copy_from_slice(key)].into_iter().chain(parts).collect()
        });
        Ok(())
    }

    fn forget_if_dead(&mut self, key: &[u8]) {
        if self.entries.contains_key(key) && !self.contains(key) {
            self.remove(key);
        }
    }

    fn value_mut(&mut self, key: &[u8], empty: impl FnOnce() -> Value) -> &mut Value {
        let fresh = || Entry { value: empty(), ends: None };
        &mut self.entries.entry(Bytes::copy_from_slice(key)).or_insert_with(fresh).value
    }

    fn drop_if_empty(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.get(key).filter(|entry| entry.value.is_empty()) {
            if let Some(end) = entry.ends {
                self.ends.remove(&(end, Bytes::copy_from_slice(key)));
            }
            self.entries.remove(key);
        }
    }

    fn replace(&mut self, key: Bytes, entry: Entry) {
        if let Some(end) = entry.ends {
            self.ends.insert((end, key.clone()));
        }
        let new_end = entry.ends;
        if let Some(old) = self.entries.insert(key.clone(), entry)
            && let Some(end) = old.ends
            && new_end != Some(end)
        {
            self.ends.remove(&(end, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(now: u64) -> Keyspace {
        let mut space = Keyspace::default();
        space.begin(now);
        space
    }

    /// The recorded changes, one string per command.
    fn changes(space: &mut Keyspace) -> Vec<String> {
        let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
        space
            .take_effects()
            .iter()
            .map(|words| words.iter().map(text).collect::<Vec<_>>().join(" "))
            .collect()
    }

    #[test]
    fn a_key_lives_through_its_last_millisecond() {
        let mut space = at(1000);
        space.put_string(b"k", b"v", Some(1500));
        space.begin(1500);
        assert_eq!((space.contains(b"k"), space.left(b"k")), (true, 0));
        space.begin(1501);
        assert_eq!((space.contains(b"k"), space.left(b"k")), (false, -2));
        assert!(!space.remove(b"k"), "the dead are not removed a second time");
    }

    #[test]
    fn a_clock_that_falls_back_lengthens_lives() {
        let mut space = at(1000);
        space.put_string(b"k", b"v", Some(1500));
        space.begin(400);
        assert_eq!(space.left(b"k"), 1100);
    }

    #[test]
    fn a_mass_death_is_swept_in_parts_and_never_seen() {
        let mut space = at(0);
        for number in 0..3 * SWEEP {
            space.put_string(number.to_string().as_bytes(), b"v", Some(10));
        }
        space.put_string(b"alive", b"v", Some(100));
        space.put_string(b"for ever", b"v", None);
        space.begin(11);
        assert_eq!(space.entries.len(), 2 * SWEEP + 2);
        assert_eq!(space.keys().count(), 2);
        space.begin(11);
        space.begin(11);
        assert_eq!((space.entries.len(), space.ends.len()), (2, 1));
    }

    #[test]
    fn a_new_value_has_its_own_life() {
        let mut space = at(0);
        space.put_string(b"k", b"v", Some(10));
        space.put_string(b"k", b"w", None);
        assert_eq!((space.left(b"k"), space.ends.len()), (-1, 0));
        space.end_at(b"k", 20);
        space.end_at(b"k", 30);
        assert_eq!((space.left(b"k"), space.ends.len()), (30, 1));
        space.put_string(b"k", b"x", Some(30));
        assert_eq!(space.ends.len(), 1);
        space.begin(31);
        space.put_field(b"k", b"f", b"1").unwrap();
        assert_eq!(space.left(b"k"), -1, "a hash in the place of a dead string");
    }

    #[test]
    fn what_changed_is_noted_as_commands_with_absolute_times() {
        let mut space = at(1000);
        space.note_effects();
        space.put_string(b"k", b"v", Some(1500));
        space.put_string(b"k", b"v", None);
        space.end_at(b"k", 1200);
        space.put_field(b"h", b"f", b"1").unwrap();
        space.remove_field(b"h", b"f").unwrap();
        space.remove(b"k");
        space.clear();
        let told = [
            "SET k v PXAT 1500",
            "SET k v",
            "PEXPIREAT k 1200",
            "HSET h f 1",
            "HDEL h f",
            "DEL k",
            "FLUSHALL",
        ];
        assert_eq!(changes(&mut space), told);
    }

    #[test]
    fn older_data_replace_what_is_there_and_are_noted() {
        let mut space = at(1000);
        space.put_string(b"k", b"v", Some(1500));
        space.put_field(b"h", b"f", b"1").unwrap();
        let older = space.clone();
        space.note_effects();
        space.put_string(b"new", b"v", None);
        space.remove(b"h");
        space.take_effects();
        space.restore(&older);
        assert_eq!(space.keys().collect::<Vec<_>>(), [&b"h"[..], b"k"]);
        assert_eq!((space.left(b"k"), space.left(b"new")), (500, -2));
        assert_eq!(changes(&mut space), ["FLUSHALL", "HSET h f 1", "SET k v PXAT 1500"]);
    }

    #[test]
    fn what_was_refused_or_changed_nothing_is_not_noted() {
        let mut space = at(0);
        space.put_string(b"k", b"v", None);
        space.note_effects();
        assert!(space.put_field(b"k", b"f", b"1").is_err());
        assert_eq!(space.remove_field(b"absent", b"f"), Ok(false));
        assert!(!space.remove(b"absent") && !space.end_at(b"absent", 10));
        assert_eq!(changes(&mut space), [""; 0]);
    }
}
