//! What writes have erased from a value, with the writer and the time.

mod record;
mod recording;
mod slots;

use std::cmp::Reverse;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use crate::memory::store::error::{invalid, unsupported};
use crate::memory::{Committed, Entry, Expiry, Put, Query, Read, SharedMemory, StoreError, checked_key};
pub use record::{Erased, HistoryRecord};
use recording::Recorder;
pub use recording::{Passage, PendingRecord};
pub(in crate::memory) use slots::is_history;

/// The size at which a page of records ends.
const PAGE_BYTES: usize = 4 << 20;

const MAX_NAME_BYTES: usize = 200;

/// The history of one key: what MCP's tools, Python's updates with `history=True` and [`write`](Self::write) have
/// erased from its value. Other writes and removals in Rust neither add records nor erase them.
///
/// A key keeps its latest 1,024 passages, 32 values of up to 256 KiB, and four larger ones. The store needs
/// [transactions](crate::memory::Capabilities::transactions).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use redfence::memory::recipes::History;
/// use redfence::memory::{InProcessStore, SharedMemory};
///
/// let memory = SharedMemory::new(InProcessStore::default());
/// let history = History::new(memory.clone(), "notes");
/// history.write(b"likes tea", 0).await?;
/// let current = history.write(b"rubbish", 1).await?;
///
/// let records = history.records().await?;
/// history.restore(records[0].version, current).await?;
/// assert_eq!(memory.get("notes").await?.unwrap(), b"likes tea");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct History {
    recorder: Recorder,
}

/// Why a recorded write was not applied, or why its outcome is unknown.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// The history has no whole value of this version.
    #[error(
        "the history has no whole value of version {version}: none was recorded, it has expired, or only a passage was kept"
    )]
    NotKept {
        /// The version that was asked for.
        version: u64,
    },
    /// The key has another version than expected. Nothing was written.
    #[error("the key has version {version}; nothing was written")]
    Conflict {
        /// The current version.
        version: u64,
    },
    /// The store failed. After [`StoreError::Unknown`], the write may have been applied.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl History {
    /// How long a record is kept by default.
    pub const DEFAULT_PERIOD: Duration = Duration::from_hours(7 * 24);

    /// The history of this key.
    pub fn new(memory: SharedMemory, key: impl AsRef<str>) -> Self {
        let key = key.as_ref().to_owned();
        let period = Self::DEFAULT_PERIOD;
        Self { recorder: Recorder { memory, key, period, client: String::new(), agent: String::new() } }
    }

    /// Keeps the records of its writes for this long, or until their value would have expired. Zero keeps none.
    pub fn period(self, period: Duration) -> Self {
        Self { recorder: Recorder { period, ..self.recorder } }
    }

    /// Names the writer in its records. Each name is cut after 200 bytes.
    pub fn writer(self, client: &str, agent: &str) -> Self {
        let cut = |name: &str| name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned();
        Self { recorder: Recorder { client: cut(client), agent: cut(agent), ..self.recorder } }
    }

    /// The records, newest first.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn records(&self) -> Result<Vec<HistoryRecord>, StoreError> {
        let (mut records, mut next) = self.page(None).await?;
        while let Some(after) = next {
            let (more, rest) = self.page(Some(&after)).await?;
            records.extend(more);
            next = rest;
        }
        records.sort_by_key(|record| Reverse(record.version));
        Ok(records)
    }

    /// For the HTTP server: about 4 MiB of records in no useful order, and the cursor of the next ones.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn page(
        &self,
        after: Option<&str>,
    ) -> Result<(Vec<HistoryRecord>, Option<String>), StoreError> {
        let (entries, next) = self.entries(after).await?;
        let counts_key = slots::counts_key(&self.recorder.key);
        let mut records = Vec::new();
        for entry in entries.iter().filter(|entry| entry.key != counts_key) {
            let unreadable = |_| {
                invalid(format!(
                    "the history of {:?} has a record that this release cannot read",
                    self.recorder.key
                ))
            };
            records.push(HistoryRecord::decode(&entry.value).map_err(unreadable)?);
        }
        Ok((records, next))
    }

    /// Replaces the value at version `expected`, and records what that erases. Returns the new version. The value keeps
    /// its embeddings and its expiry.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn write(&self, value: &[u8], expected: u64) -> Result<u64, HistoryError> {
        self.commit(Put::set(&self.recorder.key, value).keeping().expecting(expected)).await
    }

    /// For the servers: reads what `put` would erase, in one round trip. It takes the size of a whole value from `room`,
    /// and only lists one for which that is too small.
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
        room: &AtomicUsize,
    ) -> Result<Option<PendingRecord>, StoreError> {
        self.recorder.prepare(put, passage, room).await
    }

    /// Like [`write`](Self::write), with the recorded value of `version`. If that had an expiry, it gets the time
    /// that it had left, and otherwise none.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn restore(&self, version: u64, expected: u64) -> Result<u64, HistoryError> {
        let (value, ttl) = self.value_at(version).await?;
        let expiry = ttl.map_or(Expiry::Never, Expiry::After);
        self.commit(Put::set(&self.recorder.key, &value).keeping().expiry(expiry).expecting(expected)).await
    }

    /// For the HTTP server: the recorded value of this version, and the time that it had left.
    ///
    /// # Errors
    /// [`HistoryError`].
    #[doc(hidden)]
    pub async fn value_at(&self, version: u64) -> Result<(Vec<u8>, Option<Duration>), HistoryError> {
        let mut latest: Option<HistoryRecord> = None;
        let mut after = None;
        loop {
            let (mut records, next) = self.page(after.as_deref()).await?;
            records.retain(|record| record.version == version);
            // The versions of a key begin again once it is forgotten.
            latest = records.into_iter().chain(latest).max_by_key(|record| record.time);
            if next.is_none() {
                break;
            }
            after = next;
        }
        match latest {
            Some(HistoryRecord { erased: Erased::Value(value), ttl, .. }) => Ok((value, ttl)),
            _ => Err(HistoryError::NotKept { version }),
        }
    }

    /// Deletes all records.
    ///
    /// # Errors
    /// [`StoreError`]. Repeating the call is safe.
    pub async fn erase(&self) -> Result<(), StoreError> {
        self.erase_before(u64::MAX).await
    }

    /// For the servers: deletes the records of the versions before that of a removal. A later value keeps its own.
    ///
    /// # Errors
    /// [`StoreError`]. Repeating the call is safe.
    #[doc(hidden)]
    pub async fn erase_before(&self, version: u64) -> Result<(), StoreError> {
        let store = self.recorder.memory.store();
        if !store.capabilities().transactions {
            return Ok(());
        }
        let mut after = None;
        loop {
            let (mut entries, next) = self.entries(after.as_deref()).await?;
            let replaced = |entry: &Entry| record::replaced_version(&entry.value).unwrap_or(0);
            if entries.iter().any(|entry| replaced(entry) >= version) {
                // Nobody has replaced the current version, so such a record is from before the key was forgotten.
                let later = version..self.current_version().await?;
                entries.retain(|entry| !later.contains(&replaced(entry)));
            }
            let mut puts: Vec<_> =
                entries.iter().map(|entry| Put::forget(&entry.key).expecting(entry.version)).collect();
            // A slot that has changed since the listing holds a later record, or none.
            while !puts.is_empty()
                && let Committed::Conflict { index, .. } =
                    store.commit(&puts, self.recorder.memory.new_operation()).await?
            {
                let _ = puts.swap_remove(index);
            }
            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
    }

    async fn current_version(&self) -> Result<u64, StoreError> {
        match self.recorder.memory.store().read(&self.recorder.key, None).await? {
            Read::Value { version, .. } | Read::Missing { version } => Ok(version),
            Read::Fenced { .. } => unreachable!("the read has no fence"),
        }
    }

    /// One page of the stored entries, and the cursor of the next.
    async fn entries(&self, after: Option<&str>) -> Result<(Vec<Entry>, Option<String>), StoreError> {
        let prefix = slots::prefix_of(checked_key(&self.recorder.key)?);
        let mut query = Query::prefix(&prefix).limit(1000).max_bytes(PAGE_BYTES);
        query.after = after.map(|after| format!("{prefix}{after}"));
        let page = self.recorder.memory.store().search(&query).await?;
        let last = if page.more { page.entries.last() } else { None };
        let next = last.map(|last| last.key[prefix.len()..].to_owned());
        Ok((page.entries, next))
    }

    async fn commit(&self, put: Put<'_>) -> Result<u64, HistoryError> {
        let store = self.recorder.memory.store();
        if !store.capabilities().transactions {
            return Err(unsupported(store.name(), "a history needs a store with transactions").into());
        }
        let pending = self.prepare(&put, None, &usize::MAX.into()).await?;
        let mut puts = vec![put];
        puts.extend(pending.iter().flat_map(PendingRecord::puts));
        match store.commit(&puts, self.recorder.memory.new_operation()).await? {
            Committed::Applied { versions, .. } => Ok(versions[0]),
            Committed::Conflict { version, .. } => Err(HistoryError::Conflict { version }),
            refusal => unreachable!("the puts have no fence, and do not yield: {refusal:?}"),
        }
    }
}
