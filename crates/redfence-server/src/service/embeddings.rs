//! Keeps computed embeddings in line with their values.
//!
//! A conditional write keeps the embeddings that a caller supplied, but must replace those that were computed
//! from the old text. Computed embeddings are therefore written together with a reserved key that holds two
//! digests: one of the embeddings, and one of the value. A search by meaning uses the digests to detect a
//! value that was changed by a writer without an embeddings service.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::memory::{Entry, Fetch, Put, RESERVED, Read, Store, StoreError, checked_key};
use ring::digest::{SHA256, digest};

use super::embedder::{Embedded, Embedder, EmbedderError};

/// How many pieces of a value are embedded. The rest is stored without embeddings.
const MAX_PIECES: usize = 32;

/// How long a write waits for optional embeddings. HTTP clients time out after 15 s.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long writes go without optional embeddings after the service has been unavailable.
const OUTAGE_BACKOFF: Duration = Duration::from_secs(5);

const DIGEST_BYTES: usize = 16;

/// Computes the embeddings of values and queries, if there is a service.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Embeddings {
    embedder: Option<Embedder>,
    clock: SystemClock,
    suspended_until: AtomicU64,
}

/// The embeddings to write with a value.
#[doc(hidden)]
#[derive(Debug)]
pub struct Computed {
    /// Empty if the service failed.
    pub vectors: Vec<Vec<f32>>,
    /// How many bytes they cover, unless that is the whole text.
    pub(crate) partial: Option<usize>,
    key: String,
    digests: Vec<u8>,
}

impl Computed {
    fn new(key: &str, value: &[u8], Embedded { vectors, bytes }: Embedded, length: usize) -> Self {
        let digests = [digest_of_vectors(&vectors), digest_of(value)].concat();
        Self { vectors, partial: (bytes < length).then_some(bytes), key: digests_key(key), digests }
    }

    /// The put that must be committed together with the vectors.
    pub fn metadata(&self) -> Option<Put<'_>> {
        (!self.vectors.is_empty()).then(|| Put::set(&self.key, &self.digests))
    }
}

impl Embeddings {
    pub fn new(embedder: Option<Embedder>) -> Self {
        Self { embedder, ..Self::default() }
    }

    /// The embedding of a query and, if the model accepted only its beginning, the length of that.
    pub(crate) async fn of_query(
        &self,
        text: &str,
    ) -> Result<Option<(Vec<f32>, Option<usize>)>, EmbedderError> {
        let Some(embedder) = &self.embedder else { return Ok(None) };
        let Some(Embedded { mut vectors, bytes }) = embedder.embed(text, 1).await? else { return Ok(None) };
        let vector = vectors.pop().ok_or_else(|| EmbedderError::new("the query is empty"))?;
        Ok(Some((vector, (bytes < text.len()).then_some(bytes))))
    }

    /// Computes embeddings for a write that must fail if the service does. `None` unless this process was
    /// configured with the service. `value` is the stored form of `text`.
    pub(crate) async fn required(
        &self,
        key: &str,
        text: &str,
        value: &[u8],
    ) -> Result<Option<Computed>, EmbedderError> {
        let Some(embedder) = self.embedder.as_ref().filter(|embedder| embedder.is_own()) else {
            return Ok(None);
        };
        Ok(embedder
            .embed(text, MAX_PIECES)
            .await?
            .map(|embedded| Computed::new(key, value, embedded, text.len())))
    }

    /// Computes embeddings for a write that succeeds even if the service fails. `expected` is the version
    /// whose embeddings the write would keep. `None` leaves the write as it is.
    pub async fn optional(
        &self,
        store: &dyn Store,
        key: &str,
        value: &[u8],
        expected: Option<u64>,
    ) -> Result<Option<Computed>, StoreError> {
        let Some(embedder) = &self.embedder else { return Ok(None) };
        checked_key(key)?;
        if matches!(embedder.embed("", 0).await, Ok(None)) {
            return Ok(None);
        }
        if let Some(expected @ 1..) = expected
            && let Read::Value { value: old, version } =
                store.fetch(key, Fetch::default().with_embeddings()).await?
        {
            let is_supplied = !old.embeddings.is_empty() && source_of(store, &old).await?.is_none();
            if is_supplied || version > expected {
                return Ok(None);
            }
        }
        let text = text_of(value).unwrap_or_default();
        Ok(Some(Computed::new(
            key,
            value,
            self.try_embed(embedder, &text).await.unwrap_or_default(),
            text.len(),
        )))
    }

    async fn try_embed(&self, embedder: &Embedder, text: &str) -> Option<Embedded> {
        if self.clock.now().as_micros() < self.suspended_until.load(Ordering::Relaxed) {
            return None;
        }
        match tokio::time::timeout(TIMEOUT, embedder.embed(text, MAX_PIECES)).await {
            Ok(Ok(embedded)) => embedded,
            Ok(Err(error)) if !error.is_transient => None,
            _ => {
                tracing::warn!(
                    "the embeddings service is unavailable; values get no embeddings for {OUTAGE_BACKOFF:?}"
                );
                self.suspended_until
                    .store((self.clock.now() + OUTAGE_BACKOFF).as_micros(), Ordering::Relaxed);
                None
            }
        }
    }
}

/// Removes the scores that belong to a former text, moves those entries to the end, and counts them.
pub(super) async fn demote_outdated(store: &dyn Store, entries: &mut [Entry]) -> Result<u64, StoreError> {
    let mut outdated = 0;
    for entry in &mut *entries {
        if source_of(store, entry).await?.is_some_and(|source| source != digest_of(&entry.value)) {
            (entry.score, outdated) = (None, outdated + 1);
        }
    }
    entries.sort_by_key(|entry| entry.score.is_none());
    Ok(outdated)
}

/// The digest of the value from which this entry's embeddings were computed, unless a caller supplied them.
async fn source_of(store: &dyn Store, entry: &Entry) -> Result<Option<Vec<u8>>, StoreError> {
    let Read::Value { value, .. } = store.read(&digests_key(&entry.key), None).await? else {
        return Ok(None);
    };
    Ok(value.strip_prefix(&digest_of_vectors(&entry.embeddings)[..]).map(<[u8]>::to_vec))
}

/// `None` for binary data, and for a value without a letter, such as a counter.
fn text_of(value: &[u8]) -> Option<String> {
    let text = match serde_json::from_slice(value) {
        Ok(serde_json::Value::String(text)) => text,
        // This decodes the escapes that Python writes for all letters outside ASCII.
        Ok(document) => document.to_string(),
        Err(_) => str::from_utf8(value).ok()?.to_owned(),
    };
    text.contains(char::is_alphabetic).then_some(text)
}

fn digests_key(key: &str) -> String {
    format!("{RESERVED}embedded/{key}")
}

fn digest_of(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref()[..DIGEST_BYTES].to_vec()
}

fn digest_of_vectors(vectors: &[Vec<f32>]) -> Vec<u8> {
    digest_of(&vectors.iter().flatten().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>())
}
