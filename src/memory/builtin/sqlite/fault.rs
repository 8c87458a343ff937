//! Converts SQLite errors to [`StoreError`].

use std::io;
use std::path::Path;

use rusqlite::{ErrorCode, ffi};

use crate::memory::StoreError;
use crate::memory::store::fault::ErrorClass;

/// Why a job on the connection did not succeed.
#[derive(Debug)]
pub(super) enum JobError {
    /// SQLite failed before the commit, so the transaction was rolled back.
    BeforeCommit(rusqlite::Error),
    /// The commit failed, and may still have taken effect.
    Commit(rusqlite::Error),
    /// One of the store's own checks rejected the request.
    Store(StoreError),
}

impl From<rusqlite::Error> for JobError {
    fn from(error: rusqlite::Error) -> Self {
        Self::BeforeCommit(error)
    }
}

impl From<StoreError> for JobError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl JobError {
    pub(super) fn into_store_error(self, store: &str) -> StoreError {
        match self {
            Self::Store(error) => error,
            // A commit that fails as busy leaves the transaction open, and it is then rolled back. Any other
            // failure leaves its outcome unknown.
            Self::Commit(error) if !is_busy(&error) => {
                StoreError::Unknown { store: store.to_owned(), source: error.into() }
            }
            Self::BeforeCommit(error) | Self::Commit(error) => {
                classify(&error).into_store_error(store, error)
            }
        }
    }
}

/// Whether another connection holds a conflicting lock on the database.
pub(super) fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

fn classify(error: &rusqlite::Error) -> ErrorClass {
    let Some(error) = error.sqlite_error() else { return ErrorClass::Permanent };
    match error.code {
        // The file was moved or replaced while open.
        ErrorCode::ReadOnly if error.extended_code.get() == ffi::SQLITE_READONLY_DBMOVED => {
            ErrorClass::Permanent
        }
        ErrorCode::PermissionDenied | ErrorCode::ReadOnly | ErrorCode::AuthorizationForStatementDenied => {
            ErrorClass::Denied
        }
        ErrorCode::DatabaseBusy
        | ErrorCode::DatabaseLocked
        | ErrorCode::CannotOpen
        | ErrorCode::DiskFull
        | ErrorCode::FileLockingProtocolFailed
        | ErrorCode::OperationInterrupted
        | ErrorCode::OutOfMemory
        | ErrorCode::SchemaChanged
        | ErrorCode::SystemIoFailure => ErrorClass::Transient,
        _ => ErrorClass::Permanent,
    }
}

/// SQLite does not report why it cannot open a file, so this opens it directly to get the operating system's
/// error.
pub(super) fn open_error(path: &Path, store: &str, error: rusqlite::Error) -> JobError {
    if error.sqlite_error().is_some_and(|error| error.extended_code.get() == ffi::SQLITE_READONLY_DIRECTORY) {
        return read_only_folder(store);
    }
    if error.sqlite_error_code() != Some(ErrorCode::CannotOpen) {
        return error.into();
    }
    if path.as_os_str().as_encoded_bytes().starts_with(b"file:") {
        // The operating system would take an SQLite URI for a literal file name.
        return ErrorClass::Permanent.into_store_error(store, error).into();
    }
    match std::fs::OpenOptions::new().read(true).append(true).create(true).open(path) {
        Ok(_) => error.into(),
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem && path.is_file() => {
            read_only_folder(store)
        }
        Err(error) => classify_io(error.kind()).into_store_error(store, error).into(),
    }
}

fn read_only_folder(store: &str) -> JobError {
    let cause = "the folder is read-only, and SQLite creates the files -wal and -shm there even to read; copy \
                 the store, with its -wal file, to a writable folder, or, if it has no -wal file and nothing writes to it, open \
                 sqlite:file:PATH?immutable=1";
    ErrorClass::Denied.into_store_error(store, cause).into()
}

fn classify_io(kind: io::ErrorKind) -> ErrorClass {
    match kind {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => ErrorClass::Denied,
        io::ErrorKind::NotFound
        | io::ErrorKind::NotADirectory
        | io::ErrorKind::IsADirectory
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::InvalidFilename => ErrorClass::Permanent,
        _ => ErrorClass::Transient,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn failure(code: i32) -> rusqlite::Error {
        rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)
    }

    #[test]
    fn sqlite_error_codes_are_classified() {
        use ErrorClass::{Denied, Permanent, Transient};
        let table: [(ErrorClass, &[i32]); 3] = [
            (
                Transient,
                &[
                    ffi::SQLITE_BUSY,
                    ffi::SQLITE_BUSY_SNAPSHOT,
                    ffi::SQLITE_LOCKED,
                    ffi::SQLITE_FULL,
                    ffi::SQLITE_IOERR,
                    ffi::SQLITE_NOMEM,
                    ffi::SQLITE_INTERRUPT,
                    ffi::SQLITE_PROTOCOL,
                    ffi::SQLITE_SCHEMA,
                    ffi::SQLITE_CANTOPEN,
                ],
            ),
            (
                Denied,
                &[ffi::SQLITE_PERM, ffi::SQLITE_READONLY, ffi::SQLITE_READONLY_DIRECTORY, ffi::SQLITE_AUTH],
            ),
            (
                Permanent,
                &[
                    ffi::SQLITE_CORRUPT,
                    ffi::SQLITE_NOTADB,
                    ffi::SQLITE_READONLY_DBMOVED,
                    ffi::SQLITE_ERROR,
                    ffi::SQLITE_CONSTRAINT,
                    ffi::SQLITE_MISMATCH,
                    ffi::SQLITE_MISUSE,
                    ffi::SQLITE_TOOBIG,
                ],
            ),
        ];
        for (expected, codes) in table {
            for code in codes {
                assert_eq!(classify(&failure(*code)), expected, "{code}");
            }
        }
        assert_eq!(classify(&rusqlite::Error::QueryReturnedNoRows), Permanent);
    }

    #[test]
    fn a_failed_commit_has_an_unknown_outcome_unless_it_was_busy() {
        for code in [ffi::SQLITE_IOERR, ffi::SQLITE_FULL, ffi::SQLITE_CORRUPT] {
            let error = JobError::Commit(failure(code)).into_store_error("store");
            assert_matches!(error, StoreError::Unknown { .. });
        }
        // A commit that fails as busy is rolled back.
        let error = JobError::Commit(failure(ffi::SQLITE_BUSY)).into_store_error("store");
        assert_matches!(error, StoreError::Unavailable { .. });
    }

    #[test]
    fn a_read_only_folder_is_named_as_the_cause() {
        let fault = open_error(Path::new("m"), "sqlite:m", failure(ffi::SQLITE_READONLY_DIRECTORY));
        let error = fault.into_store_error("sqlite:m");
        let text = error.with_causes();
        assert_matches!(error, StoreError::Denied { .. }, "{text}");
        assert!(text.contains("folder is read-only") && !text.contains("password"), "{text}");
    }

    #[test]
    fn a_file_that_may_not_be_opened_is_denied() {
        assert_eq!(classify_io(io::ErrorKind::PermissionDenied), ErrorClass::Denied);
        assert_eq!(classify_io(io::ErrorKind::ReadOnlyFilesystem), ErrorClass::Denied);
        assert_eq!(classify_io(io::ErrorKind::QuotaExceeded), ErrorClass::Transient);
    }
}
