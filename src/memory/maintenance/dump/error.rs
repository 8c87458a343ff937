//! The errors of export and import.

use std::io;

use super::unfinished::UnfinishedImport;
use crate::memory::StoreError;

/// Why an export or import failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DumpError {
    /// The dump could not be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A record is invalid, or the dump is incomplete. Nothing was imported.
    #[error("line {line}: {problem}; nothing was imported")]
    Record {
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong.
        problem: String,
    },
    /// The store failed. After [`StoreError::Unknown`], either all records or none were imported.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An import in batches stopped, and the store may hold a part of the dump. Repeating the import
    /// is safe.
    #[error("the import stopped after {written} of {records} records")]
    Interrupted {
        /// The number of records that are known to be written.
        written: u64,
        /// The number of records in the dump.
        records: u64,
        /// Why it stopped.
        source: Box<DumpError>,
    },
    /// The store cannot be exported, because it may hold only a part of an imported dump.
    #[error("{0}, so an export could lack records")]
    Unfinished(UnfinishedImport),
    /// The store changed during the export, which could therefore have one half of a change of several keys.
    #[error("{} during the export, which could be inconsistent", describe_change(key.as_deref()))]
    Changed {
        /// A key that was written, or `None` after a removal.
        key: Option<String>,
    },
}

fn describe_change(key: Option<&str>) -> String {
    key.map_or_else(|| "a value was removed".to_owned(), |key| format!("{key:?} was written"))
}
