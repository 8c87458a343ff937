//! The version that a read has found.

use redfence::memory::{Read, Store, StoreError};
use redfence_proto::memory::may_have_only_expired;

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

/// Whether nothing but an expiry lies between the version that a client has `read` and the `current` one.
pub(super) async fn has_only_expired(
    store: &dyn Store,
    key: &str,
    read: Option<u64>,
    current: u64,
) -> Result<bool, StoreError> {
    Ok(read.is_some_and(|read| may_have_only_expired(read, current)) && store.is_expiry(key, current).await?)
}
