//! The version that a read has found.

use redfence::memory::{Read, Store, StoreError};

/// `None` if the read was refused.
pub(crate) fn version_of<T>(read: &Read<T>) -> Option<u64> {
    match read {
        Read::Value { version, .. } | Read::Missing { version } => Some(*version),
        Read::Fenced { .. } => None,
    }
}

/// Whether the key is at another version than `known`.
pub(super) async fn has_changed(store: &dyn Store, key: &str, known: u64) -> Result<bool, StoreError> {
    Ok(version_of(&store.read(key, None).await?) != Some(known))
}
