//! A conditional write of several keys, all or nothing.

use std::collections::BTreeMap;

use redfence::memory::{Idempotency, KeyedWrite, Put, Store, StoreError};

use super::Service;
use super::content::{Condition, Content};
use super::digest::digest_of;
use super::keys::checked_client_key;
use super::puts::Part;
use super::reads::{ClaimMemory, Reads};
use super::write::{Transaction, Write};
use super::write_reads::{AfterWrite, WriteReads};

/// The keys are limited because the store's transaction can block other writers.
const MAX_KEYS: usize = 1000;

/// One key's part of the write.
pub(crate) struct KeyChange<'a> {
    pub(crate) expected: u64,
    /// `None` only checks the version.
    pub(crate) content: Option<Content<'a>>,
}

/// The transaction of several values. Its receipt is that of the first key.
pub(crate) struct SeveralValues<'a> {
    store: &'a dyn Store,
    first_key: &'a str,
    idempotency: Idempotency,
}

impl Service {
    /// The caller checks the right to write each key. `attempt` is no part of the request's digest.
    pub(crate) fn transaction<'a>(
        &'a self,
        claimed: Option<&'a ClaimMemory>,
        changes: &BTreeMap<&'a str, KeyChange<'a>>,
        idempotency_key: &[u8],
        attempt: &[u8],
    ) -> Result<Write<'a, SeveralValues<'a>>, StoreError> {
        let store = &**claimed.map_or(&self.memory, |claimed| &claimed.memory).store();
        let first_key = match changes.keys().next() {
            Some(&key) if changes.len() <= MAX_KEYS => key,
            _ => {
                let problem = format!("a transaction must have 1 to {MAX_KEYS} keys");
                return Err(StoreError::Invalid { problem });
            }
        };
        if !store.capabilities().transactions {
            let what = "a write of several keys needs a store with transactions".to_owned();
            return Err(StoreError::Unsupported { store: store.name().to_owned(), what });
        }
        let mut parts = Vec::new();
        // Stores keep a digest of this encoding, so servers of all versions must agree on it.
        let mut request = Vec::new();
        for (&key, &KeyChange { expected, content }) in changes {
            let key = checked_client_key(key)?;
            let condition = Condition::Version(expected);
            request.extend(expected.to_be_bytes());
            request.extend(digest_of(&content.map(|content| content.request(condition)).unwrap_or_default()));
            parts.push(match content {
                Some(content) => Part::new(key, content, condition),
                None => Part::check(key, expected),
            });
        }
        let idempotency = Idempotency::new(idempotency_key, request).for_keys(changes.keys().copied());
        let transaction = SeveralValues { store, first_key, idempotency: idempotency.attempt(attempt) };
        let mut write = Write::new(self, store, transaction, parts);
        let reads = Reads { claim: claimed.map(|claimed| claimed.reads.clone()), lock: None };
        write.reads = WriteReads::new(reads, AfterWrite::Advance);
        Ok(write)
    }
}

impl Transaction for SeveralValues<'_> {
    type Error = StoreError;

    async fn commit(
        &self,
        values: &[Put<'_>],
        others: &[Put<'_>],
    ) -> Result<(usize, KeyedWrite), StoreError> {
        assert_eq!(values[0].key, self.first_key);
        self.idempotency.commit_all(self.store, values[0], &[&values[1..], others].concat()).await
    }

    async fn recall(&self) -> Result<Option<KeyedWrite>, StoreError> {
        self.idempotency.recall(self.store, self.first_key).await
    }

    async fn cancel(&self) -> Result<Option<KeyedWrite>, StoreError> {
        self.idempotency.cancel(self.store, self.first_key).await
    }

    fn store_error(error: &StoreError) -> Option<&StoreError> {
        Some(error)
    }
}
