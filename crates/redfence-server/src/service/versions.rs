//! What a read has found.

use redfence::memory::{Read, Store, StoreError};

/// `None` if the read was refused.
pub(crate) fn version_of<T>(read: &Read<T>) -> Option<u64> {
    match read {
        Read::Value { version, .. } | Read::Missing { version } => Some(*version),
        Read::Fenced { .. } => None,
    }
}

/// Reports a missing reply as an outage, for a request that cannot have changed a value.
pub(crate) fn without_effect(error: StoreError) -> StoreError {
    match error {
        StoreError::Unknown { store, source } => StoreError::Unavailable { store, source },
        error => error,
    }
}

/// Whether the key is at another version than `known`.
pub(super) async fn has_changed(store: &dyn Store, key: &str, known: u64) -> Result<bool, StoreError> {
    Ok(version_of(&store.read(key, None).await?) != Some(known))
}
