//! The computed embeddings of 0.5.0, which a store cannot tell from supplied ones.
//!
//! That release marks them with a reserved key, which holds a digest of the embeddings and one of the value. The repair
//! converts these keys. They are still written to a store that keeps no sources, such as a custom one.

use futures_util::future::try_join_all;
use redfence::memory::{
    EmbeddingSource, Entry, Fetch, Put, Query, RESERVED, Read, SourceState, Store, StoreError, new_operation,
};

use crate::service::digest::digest_of;

/// How many keys are converted concurrently.
const PAGE_SIZE: usize = 64;

pub(super) fn digests_key(key: &str) -> String {
    format!("{RESERVED}embedded/{key}")
}

pub(super) fn digests(vectors: &[Vec<f32>], value: &[u8]) -> Vec<u8> {
    [digest_of_vectors(vectors), digest_of(value)].concat()
}

/// The state of this entry's embeddings, if its reserved key marks them as computed.
pub(super) async fn state_of(store: &dyn Store, entry: &Entry) -> Result<Option<SourceState>, StoreError> {
    Ok(match store.read(&digests_key(&entry.key), None).await? {
        Read::Value { value, .. } => state_by(&value, entry),
        _ => None,
    })
}

/// Removes the scores that belong to a former text, moves those entries to the end, and counts them.
pub(super) async fn demote_outdated(store: &dyn Store, entries: &mut [Entry]) -> Result<u64, StoreError> {
    let mut outdated = 0;
    for entry in &mut *entries {
        if state_of(store, entry).await? == Some(SourceState::Outdated) {
            entry.score = None;
            outdated += 1;
        }
    }
    entries.sort_by_key(|entry| entry.score.is_none());
    Ok(outdated)
}

/// Replaces each reserved key by a source without a model.
pub(super) async fn convert_all(store: &dyn Store) -> Result<(), StoreError> {
    let mut listing = Query::prefix(digests_key("")).limit(PAGE_SIZE);
    loop {
        let mut page = store.search(&listing).await?;
        try_join_all(page.entries.iter().map(|marker| convert(store, marker))).await?;
        if !page.more {
            return Ok(());
        }
        listing.after = page.entries.pop().map(|marker| marker.key);
    }
}

/// After a conflict, the next pass tries again.
async fn convert(store: &dyn Store, marker: &Entry) -> Result<(), StoreError> {
    let key = &marker.key[digests_key("").len()..];
    let read = store.fetch(key, Fetch::default().with_embeddings()).await?;
    let source;
    let mut puts = vec![Put::forget(&marker.key).expecting(marker.version)];
    if let Read::Value { value: entry, version } = &read
        && entry.source.is_none()
        && let Some(state) = state_by(&marker.value, entry)
    {
        source = EmbeddingSource::empty(state);
        puts.push(Put::attach(entry, &entry.embeddings, &source).expecting(*version));
    }
    store.commit(&puts, new_operation()).await.map(drop)
}

fn state_by(digests: &[u8], entry: &Entry) -> Option<SourceState> {
    let of_value = digests.strip_prefix(&digest_of_vectors(&entry.embeddings)[..])?;
    Some(if of_value == digest_of(&entry.value) { SourceState::Current } else { SourceState::Outdated })
}

fn digest_of_vectors(vectors: &[Vec<f32>]) -> Vec<u8> {
    digest_of(&vectors.iter().flatten().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>())
}
