//! A key that a client may write or reserve.

use std::sync::atomic::{AtomicBool, Ordering};

use redfence::memory::{
    Entry, Fence, Fetch, Idempotency, KeyedWrite, Put, Read, SharedMemory, Store, StoreError,
};
use redfence_proto::memory::priority::MAX_PERIOD;

use super::Service;
use super::content::{Condition, Content};
use super::keys::checked_client_key;
use super::puts::Part;
use super::reads::{ClaimMemory, LockReads, Reads, Recording};
use super::reservations::Renewer;
use super::versions::version_of;
use super::write::{Transaction, Write};
use super::write_reads::{AfterWrite, WriteReads};

/// A key that a client may write.
pub(crate) struct Writer<'a> {
    pub(super) service: &'a Service,
    pub(super) memory: &'a SharedMemory,
    pub(super) key: &'a str,
    pub(super) may_read: bool,
    pub(super) reads: Reads,
}

/// The transaction of a single value.
pub(crate) struct OneValue<'a> {
    store: &'a dyn Store,
    key: &'a str,
    idempotency: Idempotency,
    is_original: AtomicBool,
}

impl<'a> Writer<'a> {
    /// Writes through the memory of a claim, if there is one. [`StoreError::StaleClaim`] is then a
    /// permanent refusal.
    pub(crate) fn under_claim(mut self, claimed: Option<&'a ClaimMemory>) -> Self {
        if let Some(claimed) = claimed {
            self.memory = &claimed.memory;
            self.reads.claim = Some(claimed.reads.clone());
        }
        self
    }

    /// Keeps the reads of an MCP lock, if there is one.
    pub(crate) fn under_lock(mut self, reads: Option<LockReads>) -> Self {
        self.reads.lock = reads;
        self
    }

    /// Whether a conflict includes the current value.
    pub(crate) fn may_read(&self) -> bool {
        self.may_read
    }

    /// `attempt` is not part of the request's digest, so the same request may be resent under another lease, or with
    /// another read version.
    pub(crate) fn write(
        &self,
        idempotency_key: &[u8],
        attempt: &[u8],
        condition: Condition,
        content: Content<'a>,
    ) -> Result<Write<'a, OneValue<'a>>, StoreError> {
        let idempotency = Idempotency::new(idempotency_key, content.request(condition)).attempt(attempt);
        let mut write = self.write_once(idempotency, condition, content)?;
        write.reads = WriteReads::new(self.reads.clone(), AfterWrite::Advance);
        Ok(write)
    }

    /// For a caller that computes the content again for each attempt at one request. The client has not seen that
    /// content, so its reads are not advanced.
    pub(crate) fn write_once(
        &self,
        idempotency: Idempotency,
        condition: Condition,
        content: Content<'a>,
    ) -> Result<Write<'a, OneValue<'a>>, StoreError> {
        let key = checked_client_key(self.key)?;
        let mut part = Part::new(key, content, condition);
        part.may_read = self.may_read;
        let transaction =
            OneValue { store: self.store(), key, idempotency, is_original: AtomicBool::new(false) };
        Ok(Write::new(self.service, self.store(), transaction, vec![part]))
    }

    /// Reads the key, and reserves it until it is written, the lease is released or `lost`, or the server stops. If
    /// the client is the `renewer`, the reservation also ends unless it is [renewed](Self::renew). The caller checks
    /// the right to read.
    pub(crate) async fn reserve(
        &self,
        renewer: Renewer,
        options: Fetch<'_>,
        recording: Recording,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Read<Entry>, StoreError> {
        let read = self.fetch_reserving(renewer, options, lost).await?;
        self.reads.note_read(self.key, &read, recording).await?;
        Ok(read)
    }

    async fn fetch_reserving(
        &self,
        renewer: Renewer,
        options: Fetch<'_>,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Read<Entry>, StoreError> {
        let key = checked_client_key(self.key)?.to_owned();
        // A classic lock has no token to reserve with.
        let Some(fence) = options.fence.cloned() else { return self.store().fetch(&key, options).await };
        self.service.turns.give_way(&key).await;
        let read = self.store().fetch(&key, options.reserving(MAX_PERIOD)).await?;
        self.service.reservations.start_renewal(key, fence, &read, renewer, lost);
        Ok(read)
    }

    /// Reserves the key for another period. For the store, this is no read.
    pub(crate) async fn renew(
        &self,
        fence: &Fence,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), StoreError> {
        let key = checked_client_key(self.key)?;
        let read = self.store().fetch(key, Fetch::default().under(fence).renewing(MAX_PERIOD)).await?;
        self.service.reservations.start_renewal(key.to_owned(), fence.clone(), &read, Renewer::Client, lost);
        Ok(())
    }

    /// Reserves the key for an update that has inherited this version, unless the key has been written since.
    pub(crate) async fn reserve_inherited(
        &self,
        fence: &Fence,
        version: u64,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), StoreError> {
        let key = checked_client_key(self.key)?;
        let read = self.store().fetch(key, Fetch::default().under(fence).renewing(MAX_PERIOD)).await?;
        if version_of(&read) == Some(version) {
            self.service.reservations.start_renewal(
                key.to_owned(),
                fence.clone(),
                &read,
                Renewer::Client,
                lost,
            );
        } else {
            self.service.reservations.give_up(key, fence).await;
        }
        Ok(())
    }

    fn store(&self) -> &'a dyn Store {
        &**self.memory.store()
    }
}

impl Transaction for OneValue<'_> {
    type Error = StoreError;

    const REPORTS_VERSION: bool = true;

    async fn commit(
        &self,
        values: &[Put<'_>],
        others: &[Put<'_>],
    ) -> Result<(usize, KeyedWrite), StoreError> {
        assert!(values.len() == 1, "the write has one value");
        let (index, written, is_original) =
            self.idempotency.commit_copy(self.store, values[0], others).await?;
        self.is_original.store(is_original, Ordering::Relaxed);
        Ok((index, written))
    }

    fn is_original(&self) -> bool {
        self.is_original.load(Ordering::Relaxed)
    }

    async fn recall(&self) -> Result<Option<KeyedWrite>, StoreError> {
        self.idempotency.recall(self.store, self.key).await
    }

    async fn cancel(&self) -> Result<Option<KeyedWrite>, StoreError> {
        self.idempotency.cancel(self.store, self.key).await
    }

    fn store_error(error: &StoreError) -> Option<&StoreError> {
        Some(error)
    }
}
