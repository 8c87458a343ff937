//! Applies the [rule](crate::proto::node::durability) by which the node of a shared server defers syncs (`R34`).

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;

use bytes::Bytes;

use super::aof::{Log, is_advisory};
use super::keyspace::{Effect, Keyspace};
use crate::proto::node::durability::{Change, Persistence, Requester, persistence};
use crate::proto::node::keys::{NODE_RECORD, RESERVED};
use crate::proto::node::lua::{INDEX, TOMBSTONE_PREFIX};
use crate::proto::values::Ending;

#[derive(Debug, Default)]
pub(crate) struct Deferral {
    /// The locks that were granted without a sync. Each leaves with its removal, which is logged also if it has expired.
    unsynced: HashSet<Bytes>,
}

impl Deferral {
    /// Replaces the counters of a log that was synced throughout by their bound. They would override the floor.
    pub(super) fn begin(log: &Log, keyspace: &mut Keyspace) -> io::Result<Self> {
        let key = NODE_RECORD.as_bytes();
        let record = keyspace.hash(key).ok().flatten().cloned().unwrap_or_default();
        if let Some(high) = record.get(&b"high"[..]) {
            // The record is a hash, so neither change fails.
            for field in record.keys().filter(|field| is_counter(field)) {
                let _ = keyspace.remove_field(key, field);
            }
            if record.get(&b"floor"[..]) != Some(high) {
                let _ = keyspace.put_field(key, b"floor", high);
            }
        }
        let effects = keyspace.take_effects();
        if !effects.is_empty() {
            log.append(effects)?;
            log.sync()?;
        }
        Ok(Self::default())
    }

    /// Writes the changes of one request, which `keyspace` has applied.
    pub(super) fn append(
        &mut self,
        log: &Log,
        effects: Vec<Effect>,
        keyspace: &Keyspace,
        requester: Requester,
    ) -> io::Result<()> {
        let mut needs_sync = false;
        for effect in effects.iter().filter(|effect| !is_advisory(effect)) {
            let change = self.change(effect, keyspace.now());
            let is_synced = persistence(change, requester) == Persistence::Synced;
            needs_sync |= is_synced;
            match &effect[..] {
                [_, key, ..] if matches!(change, Change::Grant { .. }) && !is_synced => {
                    self.unsynced.insert(key.clone());
                }
                [_, key, ..] => {
                    self.unsynced.remove(key);
                }
                _ => self.unsynced.clear(),
            }
        }
        let stored = self.stored(effects, keyspace, requester);
        if needs_sync { log.append(stored) } else { log.append_unsynced(stored) }
    }

    /// Makes the grants so far need a sync, and their releases too.
    pub(super) fn require_grants(&mut self, log: &Log) {
        self.unsynced.clear();
        log.require_all();
    }

    /// The effects as the log stores them: without the counters, and with their bound as their floor.
    pub(super) fn stored(
        &self,
        mut effects: Vec<Effect>,
        keyspace: &Keyspace,
        requester: Requester,
    ) -> Vec<Effect> {
        let change = |effect: &Effect| self.change(effect, keyspace.now());
        effects.retain(|effect| persistence(change(effect), requester) != Persistence::Omitted);
        if effects.iter().any(|effect| change(effect) == Change::Bound)
            && let Ok(Some(record)) = keyspace.hash(NODE_RECORD.as_bytes())
            && let Some(high) = record.get(&b"high"[..])
        {
            effects.push(vec!["HSET".into(), NODE_RECORD.into(), "floor".into(), high.clone()]);
        }
        effects
    }

    fn change(&self, effect: &Effect, now: u64) -> Change {
        let [command, key, rest @ ..] = &effect[..] else { return Change::Other };
        match (&command[..], rest) {
            (b"HSET", [field, _]) if key == NODE_RECORD => match &field[..] {
                b"high" | b"floor" => Change::Bound,
                field if is_counter(field) => Change::Counter,
                _ => Change::Other,
            },
            (b"ZADD" | b"ZREM", _) if key == INDEX => Change::Upkeep,
            (b"DEL", _) if key.starts_with(TOMBSTONE_PREFIX.as_bytes()) => Change::Upkeep,
            (b"SET", [ending, ..]) if key.starts_with(TOMBSTONE_PREFIX.as_bytes()) => {
                let is_released = ending == Ending::Released.as_str();
                Change::Tombstone(if is_released { Ending::Released } else { Ending::Broken })
            }
            (b"SET", [_, _, end]) if !is_reserved(key) => {
                let end = str::from_utf8(end).ok().and_then(|end| end.parse::<u64>().ok());
                end.map_or(Change::Other, |end| Change::Grant { ttl_ms: end.saturating_sub(now) })
            }
            (b"PEXPIREAT", _) => Change::Extension,
            (b"DEL", _) => Change::Removal { was_synced: !self.unsynced.contains(key) },
            _ => Change::Other,
        }
    }
}

/// Whether this field of the node record is the counter of a slot.
fn is_counter(field: &[u8]) -> bool {
    matches!(field, [b'n', digits @ ..] if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
}

/// Whether this is one of the node's own keys, or any key of a namespace. Those are always synced.
fn is_reserved(key: &[u8]) -> bool {
    key.windows(RESERVED.len()).any(|part| part == RESERVED.as_bytes())
}
