//! Compares the second pass of an export with the first.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::error::DumpError;
use crate::memory::Entry;
use crate::memory::store::entry::now;

/// How far this machine's clock may be behind that of the store, which decides when a value expires.
const MAX_CLOCK_SKEW: Duration = Duration::from_mins(1);

/// The entries of the first pass that the second has not found yet.
#[derive(Default)]
pub(super) struct Exported {
    hasher: RandomState,
    /// The expiry of each, by a hash of its key and its version, so that long keys take no room.
    entries: HashMap<u64, Option<SystemTime>>,
}

impl Exported {
    pub(super) fn add(&mut self, entry: &Entry) {
        self.entries.insert(self.hash(entry), entry.expires_at);
    }

    /// Fails if the entry was written after the first pass had passed its key.
    pub(super) fn compare(&mut self, entry: &Entry) -> Result<(), DumpError> {
        match self.entries.remove(&self.hash(entry)) {
            Some(_) => Ok(()),
            None => Err(DumpError::Changed { key: Some(entry.key.clone()) }),
        }
    }

    /// Fails if an entry was removed. One that has expired is no change, because it expires in the dump too.
    pub(super) fn finish(self) -> Result<(), DumpError> {
        let now = UNIX_EPOCH + Duration::from_micros(now().cast_unsigned());
        if self.entries.values().all(|expiry| expiry.is_some_and(|expiry| expiry <= now + MAX_CLOCK_SKEW)) {
            return Ok(());
        }
        Err(DumpError::Changed { key: None })
    }

    /// A key that was forgotten starts again at version 1, so the time of its write counts too.
    fn hash(&self, entry: &Entry) -> u64 {
        self.hasher.hash_one((&entry.key, entry.version, entry.updated_at))
    }
}
