//! The record that accompanies a conditional write.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join;

use super::super::json::{from_json, to_json};
use super::record::{Erased, HistoryRecord};
use super::slots::{Counts, LARGE_BYTES, counts_key};
use crate::memory::store::error::invalid;
use crate::memory::{Action, Entry, Expiry, Fetch, MAX_VALUE_BYTES, Put, Read, SharedMemory, StoreError};

/// Leaves room for the header of a record, even if every character of its names is escaped.
const MAX_RECORDED_BYTES: usize = MAX_VALUE_BYTES - 4096;

/// The texts of an edit that replaces one passage.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::exhaustive_structs, missing_docs, reason = "for the servers")]
pub struct Passage<'a> {
    pub old: &'a str,
    pub new: &'a str,
}

/// For the servers: a record that is ready to be committed together with its write.
#[derive(Debug)]
pub struct PendingRecord {
    slot: String,
    record: Vec<u8>,
    expiry: Expiry,
    counts_key: String,
    counts: Vec<u8>,
    counts_expiry: Expiry,
}

impl PendingRecord {
    /// They have no conditions, and so never refuse the commit.
    pub fn puts(&self) -> [Put<'_>; 2] {
        [
            Put::set(&self.slot, &self.record).expiry(self.expiry),
            Put::set(&self.counts_key, &self.counts).expiry(self.counts_expiry),
        ]
    }
}

/// Makes the records of one writer of one key.
#[derive(Clone, Debug)]
pub(super) struct Recorder {
    pub(super) memory: SharedMemory,
    pub(super) key: String,
    pub(super) period: Duration,
    pub(super) client: String,
    pub(super) agent: String,
}

impl Recorder {
    pub(super) async fn prepare(
        &self,
        put: &Put<'_>,
        passage: Option<Passage<'_>>,
        room: &AtomicUsize,
    ) -> Result<Option<PendingRecord>, StoreError> {
        let store = self.memory.store();
        let Action::Set(new) = put.action else { return Ok(None) };
        let is_kept = !self.period.is_zero() && store.capabilities().transactions;
        if !is_kept || put.expected.is_none_or(|expected| expected == 0) {
            return Ok(None);
        }
        let counts_key = counts_key(&self.key);
        let fetch = |key| store.fetch(key, Fetch::default());
        let (old, counts) = match try_join(fetch(&self.key), fetch(&counts_key)).await {
            // A store that has lost a key refuses the write itself, unless that key was only the counts.
            Err(StoreError::KeyLost { .. }) => return Ok(None),
            reads => reads?,
        };
        let Read::Value { value: old, version } = old else { return Ok(None) };
        if Some(version) != put.expected {
            return Ok(None);
        }
        let time = UNIX_EPOCH + Duration::from_millis(self.memory.unix_millis());
        let expires_at = old.expires_at;
        let shortens_expiry = is_shortened(expires_at, put.expiry, time);
        let Some(erased) = erased(old, new, passage, shortens_expiry, room) else { return Ok(None) };

        let (mut counts, counts_expire_at): (Counts, _) = match counts {
            Read::Value { value: entry, .. } => {
                (from_json(&entry.value).unwrap_or_default(), entry.expires_at)
            }
            _ => Default::default(),
        };
        // The counts outlast every record, also that of a writer with a longer period.
        let counts_expiry = match counts_expire_at {
            Some(at) if at > time + self.period => Expiry::At(at),
            _ => Expiry::After(self.period),
        };
        let slot = counts.next_slot(&self.key, version, &erased);
        let ttl = expires_at.map(|at| at.duration_since(time).unwrap_or_default());
        let record = HistoryRecord {
            version,
            time,
            client: self.client.clone(),
            agent: self.agent.clone(),
            erased,
            ttl,
        };
        // This is the expiry before the write, since a writer can erase a value by giving it a short one.
        let expiry = match expires_at {
            Some(at) if at < time + self.period => Expiry::At(at),
            _ => Expiry::After(self.period),
        };
        let record = record.encode().map_err(|error| invalid(error.to_string()))?;
        let counts = to_json(&counts).map_err(|error| invalid(error.to_string()))?;
        Ok(Some(PendingRecord { slot, record, expiry, counts_key, counts, counts_expiry }))
    }
}

fn erased(
    old: Entry,
    new: &[u8],
    passage: Option<Passage<'_>>,
    shortens_expiry: bool,
    room: &AtomicUsize,
) -> Option<Erased> {
    if !shortens_expiry {
        match passage {
            Some(Passage { old, new }) if is_insertion(old.as_bytes(), new.as_bytes()) => return None,
            Some(Passage { old, new }) if old.len() + new.len() <= LARGE_BYTES => {
                return Some(Erased::Passage { old: old.into(), new: new.into() });
            }
            None if is_insertion(&old.value, new) => return None,
            _ => {}
        }
    }
    let bytes = old.value.len();
    let take_room = |left: usize| left.checked_sub(bytes);
    if bytes > MAX_RECORDED_BYTES || room.try_update(Ordering::Relaxed, Ordering::Relaxed, take_room).is_err()
    {
        return Some(Erased::TooLarge { bytes });
    }
    Some(Erased::Value(old.value))
}

/// Whether `new` is `old` with at most one text inserted. Digits alone do not count, since they turn 5 into 50.
fn is_insertion(old: &[u8], new: &[u8]) -> bool {
    let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let Some(inserted) = new[start..].strip_suffix(&old[start..]) else { return false };
    inserted.is_empty() || !inserted.iter().all(|byte| byte.is_ascii_digit() || b".-".contains(byte))
}

fn is_shortened(old: Option<SystemTime>, new: Expiry, now: SystemTime) -> bool {
    let new = match new {
        Expiry::Keep | Expiry::Never => return false,
        Expiry::After(ttl) => now.checked_add(ttl),
        Expiry::At(at) => Some(at),
    };
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}
