//! What the holder of a claim or of an MCP lock has read, which its writes state unless the client states a version.
//!
//! The protocol's [`ReadVersion`] decides which version is remembered. A [`Reader`](super::memory::Reader) records
//! the reads, and a [`Write`](super::write::Write) states and advances them.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use redfence::memory::recipes::Claim;
use redfence::memory::{Entry, Read, SharedMemory, StoreError};
use redfence::sync::Mutex;
use redfence_proto::memory::read_version::{Rank, ReadVersion};

use super::Service;
use super::claim_reads::ClaimReads;
use super::client::{Client, Forbidden, Right};
use super::versions::version_of;

/// Of how many keys a lock remembers the read. A result for any other needs its version or a read under its claim.
const MAX_LOCK_READS: usize = 10_000;

/// The shared memory as the holder of a claim uses it.
pub(crate) struct ClaimMemory {
    /// Fails with [`StoreError::StaleClaim`] once the claim has ended.
    pub(super) memory: SharedMemory,
    pub(super) reads: ClaimReads,
}

impl Service {
    pub(crate) fn memory_of_claim(
        &self,
        client: &Client,
        queue: &str,
        claim: &Claim,
    ) -> Result<ClaimMemory, Forbidden> {
        let memory = self.queue(client, Right::Write, queue)?.fenced_without_reads(claim);
        Ok(ClaimMemory { memory, reads: ClaimReads::new(&self.memory, queue, claim) })
    }

    /// Drops what the server has kept for a claim that has ended without results.
    pub(crate) async fn forget_claim(&self, queue: &str, claim: &Claim) {
        ClaimReads::new(&self.memory, queue, claim).forget().await;
    }
}

/// The reads under one lock of an MCP session. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LockReads(Arc<Mutex<HashMap<String, ReadVersion>>>);

impl LockReads {
    pub(super) fn version(&self, key: &str) -> Option<u64> {
        self.reads().get(key).map(|read| read.version())
    }

    fn note_read(&self, key: &str, version: u64) {
        let mut reads = self.reads();
        if let Some(read) = reads.get_mut(key) {
            read.note_read(version, Rank::Leased);
        } else if reads.len() < MAX_LOCK_READS {
            reads.insert(key.to_owned(), ReadVersion::new(version, Rank::Leased));
        }
    }

    fn reads(&self) -> MutexGuard<'_, HashMap<String, ReadVersion>> {
        self.0.lock()
    }
}

/// Whether a read of one key is recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recording {
    Always,
    /// For the read of an update, whose write expects the version, and for one that may show only a part.
    Never,
}

/// The reads of the holders that one request names.
#[derive(Clone, Default)]
pub(super) struct Reads {
    pub(super) claim: Option<ClaimReads>,
    pub(super) lock: Option<LockReads>,
}

impl Reads {
    /// Records the store's answer to a read of one key, unless that is a refusal.
    pub(super) async fn note_read(
        &self,
        key: &str,
        read: &Read<Entry>,
        recording: Recording,
    ) -> Result<(), StoreError> {
        match version_of(read) {
            Some(version) => self.note_version(key, version, recording).await,
            None => Ok(()),
        }
    }

    /// Records that the client knows this version of a key.
    pub(super) async fn note_version(
        &self,
        key: &str,
        version: u64,
        recording: Recording,
    ) -> Result<(), StoreError> {
        if recording == Recording::Never {
            return Ok(());
        }
        if let Some(claim) = &self.claim {
            // No rank is higher, so the earlier read need not be loaded.
            let read = ReadVersion::new(version, Rank::Leased);
            claim.replace(key, read).await?;
        }
        if let Some(lock) = &self.lock {
            lock.note_read(key, version);
        }
        Ok(())
    }

    /// Records the hits of a search under a claim, in one commit.
    pub(super) async fn note_hits(&self, hits: &[Entry]) -> Result<(), StoreError> {
        let Some(claim) = &self.claim else { return Ok(()) };
        let keys: Vec<_> = hits.iter().map(|hit| hit.key.as_str()).collect();
        let records = claim.load(&keys).await?;
        let mut reads = Vec::new();
        for hit in hits {
            let mut read = records.get(&hit.key).unwrap_or(ReadVersion::new(hit.version, Rank::Hit));
            read.note_read(hit.version, Rank::Hit);
            reads.push((hit.key.as_str(), read));
        }
        claim.update(&records, reads).await
    }
}
