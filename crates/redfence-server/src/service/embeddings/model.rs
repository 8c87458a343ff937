//! The store's current model, the only one with which embeddings are repaired.
//!
//! It is that of the server that started last, and lapses soon after the last server with that model has stopped. Two
//! servers with different models therefore do not undo each other's work.

use std::time::{Duration, SystemTime};

use redfence::memory::{
    Committed, EmbeddingSource, Expiry, Fetch, Put, Read, Store, StoreError, new_operation,
};

/// Several intervals of the repair.
const TTL: Duration = Duration::from_mins(5);

/// Makes `model` the current one.
pub(super) async fn set(store: &dyn Store, model: &str) -> Result<(), StoreError> {
    write(store, model, None).await.map(drop)
}

/// Keeps `model` the current one, or makes it that if there is none. Returns false if it is another.
pub(super) async fn renew(store: &dyn Store, model: &str) -> Result<bool, StoreError> {
    let key = EmbeddingSource::model_key();
    match store.read(&key, None).await? {
        Read::Value { value, .. } if value == model.as_bytes() => store.touch(&[&key]).await.map(|()| true),
        Read::Missing { version } => write(store, model, Some(version)).await,
        _ => Ok(false),
    }
}

/// When the current model lapses, if there is one.
pub(super) async fn expiry(store: &dyn Store) -> Result<Option<SystemTime>, StoreError> {
    Ok(match store.fetch(&EmbeddingSource::model_key(), Fetch::default()).await? {
        Read::Value { value: entry, .. } => entry.expires_at,
        _ => None,
    })
}

async fn write(store: &dyn Store, model: &str, expected: Option<u64>) -> Result<bool, StoreError> {
    let key = EmbeddingSource::model_key();
    let mut put = Put::set(&key, model.as_bytes()).expiry(Expiry::After(TTL));
    put.expected = expected;
    Ok(matches!(store.commit(&[put], new_operation()).await?, Committed::Applied { .. }))
}
