//! A store that is usable only while one claim is the latest of its task.
//!
//! Every commit also checks the version of the task's record, so the store's own
//! [rule](crate::proto::memory::fencing::admit) orders it against the next claim. The claim's number is not
//! used as a fencing token: a key would record a token for every task that ever wrote it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;

use super::super::local;
use super::index::decode;
use super::reads::Reads;
use super::{Claim, TaskQueue};
use crate::memory::store::adapters;
use crate::memory::store::error::unsupported;
use crate::memory::store::removed_scan::RemovedKeys;
use crate::memory::store::snapshot::StoreSnapshot;
use crate::memory::updates::receipt::UNREACHABLE_VERSION;
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Finding, Operation, Page, Put, Query,
    Read, SharedMemory, Store, StoreError, VectorIndex, Written, checked_key,
};
use crate::proto::memory::read_version::Rank;

impl TaskQueue {
    /// This queue's memory, as the holder of `claim` may use it. Once the task is claimed again, given back
    /// or completed, every write and every read of a single key fails with [`StoreError::StaleClaim`]. A
    /// write is checked in the same transaction that applies it.
    ///
    /// A claim excludes only other claims of its task. So this memory remembers the version of each key that it reads,
    /// and a write or a [result](Self::complete_with) of that key is a conflict if another writer has changed it
    /// since. [Update](SharedMemory::update) a key that workers share, to repeat the work after a conflict. Writes that
    /// were accepted stay, so a successor must expect part of the work to be done.
    ///
    /// The store needs [transactions](Capabilities::transactions). Complete the task through this queue,
    /// not through one on the returned memory.
    pub fn fenced(&self, claim: &Claim) -> SharedMemory {
        let record = self.record_key(&claim.task);
        let reads =
            local(&self.memory).claim_reads.get_or_create(record, claim.number, self.memory.clock.now());
        self.fenced_with(claim, Some(reads))
    }

    /// For the servers, which keep a claim's reads in the store: [`fenced`](Self::fenced), without remembering any.
    #[doc(hidden)]
    pub fn fenced_without_reads(&self, claim: &Claim) -> SharedMemory {
        self.fenced_with(claim, None)
    }

    /// What the claim has read through its memory.
    pub(super) fn reads(&self, claim: &Claim) -> Arc<Reads> {
        local(&self.memory).claim_reads.get(self.record_key(&claim.task), claim.number).unwrap_or_default()
    }

    /// Those of these keys that the claim has not read.
    pub(in super::super) fn unread(&self, claim: &Claim, mut keys: Vec<String>) -> Vec<String> {
        let reads = self.reads(claim);
        keys.retain(|key| !reads.contains(key));
        keys
    }

    fn fenced_with(&self, claim: &Claim, reads: Option<Arc<Reads>>) -> SharedMemory {
        self.memory.with_store(Arc::new(ClaimFencedStore {
            store: Arc::clone(self.memory.store()),
            record: self.record_key(&claim.task),
            task: claim.task.clone(),
            number: claim.number,
            version: AtomicU64::new(UNREACHABLE_VERSION),
            reads,
        }))
    }
}

#[derive(Debug)]
struct ClaimFencedStore {
    store: Arc<dyn Store>,
    /// The key of the task's record.
    record: String,
    task: String,
    number: u32,
    /// A version of the record at which the claim was the latest. Every renewal outdates it. It begins as
    /// an unreachable one, so the first commit is either a replay, or a conflict that returns the record.
    version: AtomicU64,
    reads: Option<Arc<Reads>>,
}

impl ClaimFencedStore {
    /// Remembers this version of the record if it shows the claim, and fails otherwise.
    fn accept(&self, record: Option<&[u8]>, version: u64) -> Result<(), StoreError> {
        let record = record
            .map(decode)
            .transpose()
            .map_err(|error| StoreError::Refused { store: self.name().to_owned(), source: error.into() })?;
        if !record.is_some_and(|record| record.is_claimed_by(self.number)) {
            return Err(StoreError::StaleClaim { task: self.task.clone(), number: self.number });
        }
        self.version.store(version, Ordering::Relaxed);
        Ok(())
    }

    async fn check_claim(&self) -> Result<(), StoreError> {
        match self.store.read(&self.record, None).await? {
            Read::Value { value, version } => self.accept(Some(&value), version),
            Read::Missing { .. } | Read::Fenced { .. } => self.accept(None, 0),
        }
    }

    async fn commit_under_claim(
        &self,
        puts: &[Put<'_>],
        operation_id: Operation,
    ) -> Result<Committed, StoreError> {
        if !self.capabilities().transactions {
            return Err(unsupported(self.name(), "a write under a claim needs a store with transactions"));
        }
        // The check goes first, because `Put::stamped` takes its version from the commit's last put.
        let mut all = [&[Put::check(checked_key(&self.record)?)], puts].concat();
        loop {
            all[0].expected = Some(self.version.load(Ordering::Relaxed));
            match self.store.commit(&all, operation_id).await? {
                Committed::Conflict { index: 0, version, value } => self.accept(value.as_deref(), version)?,
                committed => return Ok(committed.without_first(1)),
            }
        }
    }

    fn note_read(&self, key: &str, version: u64, rank: Rank) {
        if let Some(reads) = &self.reads {
            reads.note_read(key, version, rank);
        }
    }
}

#[async_trait]
#[warn(clippy::missing_trait_methods, reason = "a default method would not reach the underlying store")]
impl Store for ClaimFencedStore {
    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let Some(reads) = &self.reads else { return self.commit_under_claim(puts, operation_id).await };
        let mut stated = reads.state(puts);
        loop {
            let committed = self.commit_under_claim(&stated.puts, operation_id).await?;
            if let Committed::Conflict { index, version, .. } = committed
                && stated.is_repeated_after(&*self.store, index, version).await?
            {
                continue;
            }
            if let Committed::Applied { versions, .. } = &committed {
                stated.note_applied(versions);
            }
            return Ok(committed);
        }
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        // Do not check the claim when a reservation is renewed or ended: a locked update must be able to end
        // its reservation after the claim has ended. Nor is that a read.
        if options.is_renewal() {
            return self.store.fetch(key, options).await;
        }
        self.check_claim().await?;
        let read = self.store.fetch(key, options).await?;
        if let Read::Value { version, .. } | Read::Missing { version } = read {
            self.note_read(key, version, Rank::Leased);
        }
        Ok(read)
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        self.check_claim().await?;
        self.store.touch(keys).await
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        adapters::read(self, key, fence).await
    }

    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        adapters::write(self, Put::of(key, change), change.operation).await
    }

    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        adapters::forget(self, key).await
    }

    fn name(&self) -> &str {
        self.store.name()
    }

    fn request_timeout(&self) -> std::time::Duration {
        self.store.request_timeout()
    }

    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.store.keys(prefix, after, limit).await
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        let page = self.store.search(query).await?;
        for entry in &page.entries {
            self.note_read(&entry.key, entry.version, Rank::Hit);
        }
        Ok(page)
    }

    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        self.store.count_unembedded(prefix).await
    }

    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        self.store.count_unranked(query).await
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        self.store.count(prefix).await
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        self.store.purge_expired(limit).await
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        self.store.purge_history().await
    }

    async fn set_vector_index(&self, index: Option<VectorIndex>) -> Result<(), StoreError> {
        self.store.set_vector_index(index).await
    }

    async fn snapshot(&self) -> Result<Option<Box<dyn StoreSnapshot>>, StoreError> {
        self.store.snapshot().await
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        self.store.scan_removed(prefix, cursor).await
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        self.store.count_removed().await
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        self.store.is_expiry(key, version).await
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.store.backend().await
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.store.change_backend(from, to).await
    }

    async fn reset_tokens(&self) -> Result<(), StoreError> {
        self.store.reset_tokens().await
    }

    async fn ready(&self) -> Result<(), StoreError> {
        self.store.ready().await
    }

    async fn is_read_only(&self) -> Result<bool, StoreError> {
        self.store.is_read_only().await
    }

    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        self.store.check().await
    }
}
