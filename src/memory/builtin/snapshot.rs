//! Reads without a token, which do not wait for writers.
//!
//! Such a read can find a value expired while a write that found it alive is committing. Both would give the next
//! version to a different state. A read therefore reports an expiry only after the write path has recorded it, as
//! [`Guarded::expire`](crate::memory::Guarded::expire) specifies.

use std::error::Error;

use std::time::{Duration, UNIX_EPOCH};

use crate::memory::{Entry, Put, Read, Store, StoreError, is_reserved, new_operation};

/// A key as it is stored, and the store's time in microseconds.
pub(in crate::memory) struct Snapshot {
    pub(in crate::memory) read: Read<Entry>,
    pub(in crate::memory) now: i64,
}

impl Snapshot {
    /// Whether the value has expired, but is still stored.
    fn is_expired(&self) -> bool {
        let Read::Value { value: entry, .. } = &self.read else { return false };
        let now = UNIX_EPOCH + Duration::from_micros(self.now.max(0).cast_unsigned());
        entry.expires_at.is_some_and(|deadline| deadline <= now)
    }
}

/// Reads `key` through `take`, and records any expiry first.
///
/// A reader that may not record it, such as a read-only role, gets no value at version 0, so a write that expects
/// this version meets a conflict. Any later version could still belong to a value, through a commit in progress.
/// So does the reader of a standby, whose refusal `is_read_only` recognizes. Any other failure fails the read.
pub(in crate::memory) async fn read<F>(
    store: &dyn Store,
    key: &str,
    take: impl Fn() -> F,
    is_read_only: fn(&(dyn Error + 'static)) -> bool,
) -> Result<Read<Entry>, StoreError>
where
    F: Future<Output = Result<Snapshot, StoreError>>,
{
    // The loop repeats if the key has got another value meanwhile, which has expired too.
    loop {
        let snapshot = take().await?;
        if !snapshot.is_expired() {
            return Ok(snapshot.read);
        }
        if is_reserved(key) {
            return Ok(Read::Missing { version: 0 });
        }
        match store.commit(&[Put::check(key)], new_operation()).await {
            Ok(_) => {}
            Err(error @ (StoreError::Denied { .. } | StoreError::Refused { .. })) => {
                tracing::debug!(key, error = error.with_causes(), "an expiry was not recorded");
                return Ok(Read::Missing { version: 0 });
            }
            Err(StoreError::Unavailable { source, .. }) if is_read_only(&*source) => {
                return Ok(Read::Missing { version: 0 });
            }
            // The caller has written nothing, so it has no outcome to resolve.
            Err(StoreError::Unknown { store, source }) => {
                return Err(StoreError::Unavailable { store, source });
            }
            Err(error) => return Err(error),
        }
    }
}
