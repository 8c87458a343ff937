//! The records of what clients' writes erase.

use std::sync::atomic::AtomicUsize;

use futures_util::StreamExt;
use redfence::memory::recipes::{History, PendingRecord};
use redfence::memory::{Action, MAX_VALUE_BYTES, Put, StoreError};

use super::Service;
use super::client::{Client, Forbidden, Right};
use super::content::Kept;
use super::puts::Part;
use super::versions::without_effect;
use super::write_log::Author;

/// How many keys of one write are read, or have their histories erased, at once. Each can take 16 MiB.
const CONCURRENT_KEYS: usize = 32;

impl Service {
    /// It needs both rights, so that a mere reader never sees what was redacted.
    pub(crate) fn history(&self, client: &Client, key: &str) -> Result<History, Forbidden> {
        client.require(Right::Read, key)?;
        client.require(Right::Write, key)?;
        Ok(History::new(self.memory.clone(), key))
    }

    /// The records for a commit of these `values`, each from a read of exactly the version that it expects. Together
    /// they are about as large as one value can be.
    pub(super) async fn prepare_records(
        &self,
        author: Author<'_>,
        parts: &[Part<'_>],
        values: &[Put<'_>],
    ) -> Result<Vec<PendingRecord>, StoreError> {
        let room = &AtomicUsize::new(MAX_VALUE_BYTES);
        let mut preparations = Vec::new();
        for (part, put) in parts.iter().zip(values) {
            let passage = match part.kept {
                Kept::Nothing => continue,
                Kept::Value => None,
                Kept::Passage(passage) => Some(passage),
            };
            let history = History::new(self.memory.clone(), put.key).period(self.history_period);
            let history = history.writer(&author.client.name, author.agent);
            // Boxed to keep the future of every other write small.
            preparations.push(Box::pin(async move { history.prepare(put, passage, room).await }));
        }
        let mut records = Vec::new();
        if preparations.is_empty() {
            return Ok(records);
        }
        let mut preparing = futures_util::stream::iter(preparations).buffer_unordered(CONCURRENT_KEYS);
        while let Some(record) = preparing.next().await {
            records.extend(record.map_err(without_effect)?);
        }
        Ok(records)
    }

    /// Erases the histories of the keys that an applied write has removed. `version` is the store's answer, which
    /// describes only a write of a single value.
    ///
    /// A failure is reported as an unknown outcome, so that the client resends the write, which erases them again.
    pub(super) async fn erase_histories(
        &self,
        parts: &[Part<'_>],
        version: Option<u64>,
    ) -> Result<(), StoreError> {
        let mut erasures = Vec::new();
        for Part { put, .. } in parts.iter().filter(|part| part.put.action == Action::Remove) {
            let history = History::new(self.memory.clone(), put.key);
            let removed_at = version.or(put.expected.map(|expected| expected + 1)).unwrap_or(0);
            erasures.push(Box::pin(async move { history.erase_before(removed_at).await }));
        }
        let mut erasing = futures_util::stream::iter(erasures).buffer_unordered(CONCURRENT_KEYS);
        while let Some(erased) = erasing.next().await {
            let store = self.memory.store().name().to_owned();
            erased.map_err(|error| StoreError::Unknown { store, source: error.into() })?;
        }
        Ok(())
    }
}
