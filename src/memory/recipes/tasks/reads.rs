//! The versions that the claims of this process have read, which their writes and results state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::memory::{Action, Put, Store, StoreError, is_reserved};
use crate::proto::Timestamp;
use crate::proto::memory::may_have_only_expired;
use crate::proto::memory::read_version::{Rank, ReadVersion};
use crate::sync::Mutex;

/// After this time, the reads of a claim that was never ended here are dropped, unless its memory is still in use.
const RETENTION: Duration = Duration::from_hours(24);

/// The reads of each claim, by the key of its task's record and its number.
#[derive(Default)]
pub(in super::super) struct ReadsByClaim(Mutex<Claims>);

#[derive(Default)]
struct Claims {
    reads: BTreeMap<(String, u32), (Timestamp, Arc<Reads>)>,
    /// How many there were after the latest search for abandoned claims.
    swept_count: usize,
}

impl ReadsByClaim {
    pub(super) fn get_or_create(&self, record: String, number: u32, now: Timestamp) -> Arc<Reads> {
        let mut claims = self.0.lock();
        if claims.reads.len() > 2 * claims.swept_count {
            claims.reads.retain(|_, (since, reads)| now < *since + RETENTION || Arc::strong_count(reads) > 1);
            claims.swept_count = claims.reads.len();
        }
        let (_, reads) = claims.reads.entry((record, number)).or_insert_with(|| (now, Arc::default()));
        Arc::clone(reads)
    }

    pub(super) fn get(&self, record: String, number: u32) -> Option<Arc<Reads>> {
        self.0.lock().reads.get(&(record, number)).map(|(_, reads)| Arc::clone(reads))
    }

    pub(super) fn forget(&self, record: String, number: u32) {
        self.0.lock().reads.remove(&(record, number));
    }
}

/// What one claim has read.
#[derive(Debug, Default)]
pub(super) struct Reads(Mutex<BTreeMap<String, ReadVersion>>);

impl Reads {
    pub(super) fn note_read(&self, key: &str, version: u64, rank: Rank) {
        if is_reserved(key) {
            return;
        }
        let mut versions = self.0.lock();
        versions.entry(key.to_owned()).or_insert(ReadVersion::new(version, rank)).note_read(version, rank);
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.lock().contains_key(key)
    }

    /// Makes each write without an expected version state the one that was read.
    pub(super) fn state<'a>(&'a self, requested: &'a [Put<'a>]) -> StatedPuts<'a> {
        let versions = self.0.lock();
        let mut puts = requested.to_vec();
        for put in &mut puts {
            if put.expected.is_none() && matches!(put.action, Action::Set(_) | Action::Remove) {
                put.expected = versions.get(put.key).map(|read| read.version());
            }
        }
        StatedPuts { reads: self, requested, puts }
    }
}

/// The puts of one commit, with the versions that they state.
pub(super) struct StatedPuts<'a> {
    reads: &'a Reads,
    requested: &'a [Put<'a>],
    pub(super) puts: Vec<Put<'a>>,
}

impl StatedPuts<'_> {
    /// Takes a conflict of the put with this index. Returns whether to commit again, because the value that was read
    /// has only expired.
    pub(super) async fn is_repeated_after(
        &mut self,
        store: &dyn Store,
        index: usize,
        current: u64,
    ) -> Result<bool, StoreError> {
        let Some(Put { key, expected: None, .. }) = self.requested.get(index) else { return Ok(false) };
        if has_only_expired(store, key, self.puts[index].expected, current).await? {
            self.puts[index].expected = Some(current);
            return Ok(true);
        }
        if let Some(read) = self.reads.0.lock().get_mut(*key) {
            read.note_refusal();
        }
        Ok(false)
    }

    /// Follows the commit, which has created these versions.
    pub(super) fn note_applied(&self, created: &[u64]) {
        let mut versions = self.reads.0.lock();
        for (put, &created) in self.requested.iter().zip(created) {
            if matches!(put.action, Action::Forget) {
                versions.remove(put.key);
            }
            let Some(read) = versions.get_mut(put.key) else { continue };
            if put.expected.is_none() {
                read.note_write(created);
            } else {
                read.note_own_change(created);
            }
        }
    }
}

/// Whether nothing but an expiry lies between the version that a client has `read` and the `current` one.
///
/// # Errors
/// Any error of the store.
pub async fn has_only_expired(
    store: &dyn Store,
    key: &str,
    read: Option<u64>,
    current: u64,
) -> Result<bool, StoreError> {
    Ok(read.is_some_and(|read| may_have_only_expired(read, current)) && store.is_expiry(key, current).await?)
}
