//! The marker that an import keeps in the store from its first batch to its last.
//!
//! It is the reserved key `imports/RECORDS/DIGEST`. The digest covers the dump's keys, so only an import of
//! the same keys removes it.

use std::fmt;

use uuid::Uuid;

use crate::memory::{RESERVED, Store, StoreError};

/// The maximum number of unfinished imports that are listed.
const MAX_LISTED: usize = 1000;

/// An import in batches that is running or was interrupted. The store may hold a part of its dump.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnfinishedImport {
    pub(super) key: String,
    records: u64,
}

pub(super) fn prefix() -> String {
    format!("{RESERVED}imports/")
}

/// The digest of one key. A dump's digest is their sum, so it does not depend on the order of the records.
pub(super) fn digest(key: &str) -> u128 {
    Uuid::new_v5(&Uuid::nil(), key.as_bytes()).as_u128()
}

impl UnfinishedImport {
    pub(super) fn new(records: u64, digest: u128) -> Self {
        Self { key: format!("{}{records}/{digest:032x}", prefix()), records }
    }

    /// Returns `None` unless `key` is the marker of an import.
    pub(super) fn from_key(key: &str) -> Option<Self> {
        let (records, _) = key.strip_prefix(&prefix())?.split_once('/')?;
        Some(Self { records: records.parse().ok()?, key: key.to_owned() })
    }

    /// Removes the import's marker without completing it. The records that were written stay.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn abandon(&self, store: &dyn Store) -> Result<(), StoreError> {
        store.forget(&self.key).await
    }
}

impl fmt::Display for UnfinishedImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an import of {} records is still running or was interrupted", self.records)
    }
}

/// Lists the imports that have written their first batch but not their last.
///
/// # Errors
/// [`StoreError`].
pub async fn unfinished_imports(store: &dyn Store) -> Result<Vec<UnfinishedImport>, StoreError> {
    // A store without transactions cannot import in batches.
    if !store.capabilities().transactions {
        return Ok(Vec::new());
    }
    Ok(store
        .keys(&prefix(), None, MAX_LISTED)
        .await?
        .iter()
        .filter_map(|key| UnfinishedImport::from_key(key))
        .collect())
}
