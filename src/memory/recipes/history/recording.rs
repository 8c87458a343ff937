//! The record that accompanies a conditional write.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join;

use super::super::json::{from_json, to_json};
use super::History;
use super::record::{Erased, HistoryRecord};
use super::slots::{Counts, LARGE_BYTES, counts_key};
use crate::memory::store::error::invalid;
use crate::memory::{Action, Entry, Expiry, Fetch, MAX_VALUE_BYTES, Put, Read, StoreError};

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
    period: Duration,
}

impl PendingRecord {
    /// They have no conditions, and so never refuse the commit.
    pub fn puts(&self) -> [Put<'_>; 2] {
        [
            Put::set(&self.slot, &self.record).expiry(self.expiry),
            Put::set(&self.counts_key, &self.counts).expiry(Expiry::After(self.period)),
        ]
    }

    /// The size of the record.
    pub fn bytes(&self) -> usize {
        self.record.len()
    }
}

impl History {
    /// For the servers: reads what `put` would erase, in one round trip. A value above `max_bytes` is only listed.
    ///
    /// `None` if it erases nothing, or if the key is not at the version that it expects. The commit is then refused,
    /// or is a repetition. A put that expects no version is never recorded: making it conditional would skip the
    /// check of its token.
    ///
    /// # Errors
    /// Any error of a read.
    #[doc(hidden)]
    pub async fn prepare(
        &self,
        put: &Put<'_>,
        passage: Option<Passage<'_>>,
        max_bytes: usize,
    ) -> Result<Option<PendingRecord>, StoreError> {
        let store = self.memory.store();
        let Action::Set(new) = put.action else { return Ok(None) };
        let is_kept = !self.period.is_zero() && store.capabilities().transactions;
        if !is_kept || put.expected.is_none_or(|expected| expected == 0) {
            return Ok(None);
        }
        let counts_key = counts_key(&self.key);
        let (old, counts) =
            match try_join(store.fetch(&self.key, Fetch::default()), store.read(&counts_key, None)).await {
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
        let Some(erased) = erased(old, new, passage, shortens_expiry, max_bytes) else { return Ok(None) };

        let mut counts: Counts = match counts {
            Read::Value { value, .. } => from_json(&value).unwrap_or_default(),
            _ => Counts::default(),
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
        Ok(Some(PendingRecord { slot, record, expiry, counts_key, counts, period: self.period }))
    }
}

fn erased(
    old: Entry,
    new: &[u8],
    passage: Option<Passage<'_>>,
    shortens_expiry: bool,
    max_bytes: usize,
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
    if old.value.len() > max_bytes.min(MAX_RECORDED_BYTES) {
        return Some(Erased::TooLarge { bytes: old.value.len() });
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
