//! How one write states the [reads](super::reads) of its holder, and advances them.

use redfence::memory::{Action, StoreError};
use redfence_proto::memory::read_version::ReadVersion;
use tokio::sync::OnceCell;

use super::claim_reads::Records;
use super::puts::Part;
use super::reads::{Reads, Recording};

/// What an applied write means for the reads of its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum AfterWrite {
    /// Later writes can build on it, if the key was read.
    #[default]
    Advance,
    /// The write is a read of its own value.
    CountAsRead,
    /// The write has ended the claim.
    Forget,
}

/// The reads that one write is based on.
#[derive(Default)]
pub(super) struct WriteReads {
    pub(super) reads: Reads,
    pub(super) after_write: AfterWrite,
    /// The claim's records, once they were needed.
    records: OnceCell<Records>,
}

impl WriteReads {
    pub(super) fn new(reads: Reads, after_write: AfterWrite) -> Self {
        Self { reads, after_write, records: OnceCell::new() }
    }

    /// The version that one of the parts states: the client's, or else the lock's, or else the claim's. `None` if
    /// its key is unread, or if it has a condition.
    pub(super) async fn version(&self, parts: &[Part<'_>], index: usize) -> Result<Option<u64>, StoreError> {
        let Part { put, read_version, .. } = parts[index];
        if put.expected.is_some() {
            return Ok(None);
        }
        let under_lock = || self.reads.lock.as_ref()?.version(put.key);
        if let Some(version) = read_version.or_else(under_lock) {
            return Ok(Some(version));
        }
        Ok(self.records(parts).await?.get(put.key).map(ReadVersion::version))
    }

    /// `version` is the store's answer, which describes only a write of a single value.
    pub(super) async fn note_applied(
        &self,
        parts: &[Part<'_>],
        version: Option<u64>,
    ) -> Result<(), StoreError> {
        if let (AfterWrite::CountAsRead, Some(version)) = (self.after_write, version) {
            return self.reads.note_version(parts[0].put.key, version, Recording::Always).await;
        }
        let Some(claim) = &self.reads.claim else { return Ok(()) };
        let records = self.records(parts).await?;
        if self.after_write == AfterWrite::Forget {
            if !records.is_empty() {
                claim.forget().await;
            }
            return Ok(());
        }
        let mut advanced = Vec::new();
        for (index, Part { put, .. }) in parts.iter().enumerate() {
            if put.action != Action::Check
                && let Some(mut read) = records.get(put.key)
                && let Some(created) = version.or(put.expected.map(|expected| expected + 1))
            {
                if self.version(parts, index).await? == Some(read.version()) {
                    read.note_write(created);
                } else {
                    read.note_own_change(created);
                }
                advanced.push((put.key, read));
            }
        }
        claim.update(records, advanced).await
    }

    /// Takes a conflict of one of the parts.
    pub(super) async fn note_conflict(&self, parts: &[Part<'_>], index: usize) -> Result<(), StoreError> {
        let Some(claim) = &self.reads.claim else { return Ok(()) };
        let Some(stated) = self.version(parts, index).await? else { return Ok(()) };
        let key = parts[index].put.key;
        let records = self.records(parts).await?;
        if let Some(mut read) = records.get(key)
            && read.version() == stated
        {
            read.note_refusal();
            claim.update(records, vec![(key, read)]).await?;
        }
        Ok(())
    }

    async fn records(&self, parts: &[Part<'_>]) -> Result<&Records, StoreError> {
        let load = || async {
            let Some(claim) = &self.reads.claim else { return Ok(Records::default()) };
            if self.after_write == AfterWrite::Forget {
                // The same request then shows whether there is anything to delete.
                return claim.load_all().await;
            }
            let keys: Vec<_> = parts.iter().map(|part| part.put.key).collect();
            claim.load(&keys).await
        };
        // Boxed to keep the future of every write small.
        Box::pin(self.records.get_or_try_init(load)).await
    }
}
