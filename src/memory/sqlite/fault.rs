//! Converts SQLite errors to [`StoreError`].

use std::io;
use std::path::Path;

use rusqlite::{ErrorCode, ffi};

use crate::memory::StoreError;
use crate::memory::fault::Verdict;

/// Why a job on the connection did not succeed.
#[derive(Debug)]
pub(super) enum Fault {
    /// SQLite failed before the commit, so the transaction was rolled back.
    Before(rusqlite::Error),
    /// The commit failed, and may still have taken effect.
    Commit(rusqlite::Error),
    /// One of the store's own checks rejected the request.
    Store(StoreError),
}

impl From<rusqlite::Error> for Fault {
    fn from(error: rusqlite::Error) -> Self {
        Self::Before(error)
    }
}

impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl Fault {
    pub(super) fn told(self, store: &str) -> StoreError {
        match self {
            Self::Store(error) => error,
            // A commit that fails as busy leaves the transaction open, and it is then rolled back. Any other
            // failure leaves its outcome unknown.
            Self::Commit(error) if !is_busy(&error) => {
                StoreError::Unknown { store: store.to_owned(), source: error.into() }
            }
            Self::Before(error) | Self::Commit(error) => verdict(&error).told(store, error),
        }
    }
}

/// Whether another connection holds a conflicting lock on the database.
pub(super) fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

fn verdict(error: &rusqlite::Error) -> Verdict {
    let Some(error) = error.sqlite_error() else { return Verdict::Never };
    match error.code {
        // The file was moved or replaced while open.
        ErrorCode::ReadOnly if error.extended_code == ffi::SQLITE_READONLY_DBMOVED => Verdict::Never,
        ErrorCode::PermissionDenied | ErrorCode::ReadOnly | ErrorCode::AuthorizationForStatementDenied => {
            Verdict::Denied
        }
        ErrorCode::DatabaseBusy
        | ErrorCode::DatabaseLocked
        | ErrorCode::CannotOpen
        | ErrorCode::DiskFull
        | ErrorCode::FileLockingProtocolFailed
        | ErrorCode::OperationInterrupted
        | ErrorCode::OutOfMemory
        | ErrorCode::SchemaChanged
        | ErrorCode::SystemIoFailure => Verdict::Later,
        _ => Verdict::Never,
    }
}

/// SQLite does not report why it cannot open a file, so this opens it directly to get the operating system's
/// error.
pub(super) fn why_not_opened(path: &Path, store: &str, error: rusqlite::Error) -> Fault {
    if error.sqlite_error().is_some_and(|error| error.extended_code == ffi::SQLITE_READONLY_DIRECTORY) {
        return read_only_folder(store);
    }
    if error.sqlite_error_code() != Some(ErrorCode::CannotOpen) {
        return error.into();
    }
    if path.as_os_str().as_encoded_bytes().starts_with(b"file:") {
        // The operating system would take an SQLite URI for a literal file name.
        return Verdict::Never.told(store, error).into();
    }
    match std::fs::OpenOptions::new().read(true).append(true).create(true).open(path) {
        Ok(_) => error.into(),
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem && path.is_file() => {
            read_only_folder(store)
        }
        Err(error) => of_file(error.kind()).told(store, error).into(),
    }
}

fn read_only_folder(store: &str) -> Fault {
    let cause = "the folder is read-only, and SQLite creates the files -wal and -shm there even to read; copy \
                 the store to a writable folder, or, if it has no -wal file and nothing writes to it, open \
                 sqlite:file:PATH?immutable=1";
    Verdict::Denied.told(store, cause).into()
}

fn of_file(kind: io::ErrorKind) -> Verdict {
    match kind {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Verdict::Denied,
        io::ErrorKind::NotFound
        | io::ErrorKind::NotADirectory
        | io::ErrorKind::IsADirectory
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::InvalidFilename => Verdict::Never,
        _ => Verdict::Later,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(code: i32) -> rusqlite::Error {
        rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)
    }

    #[test]
    fn every_code_has_its_meaning() {
        use Verdict::{Denied, Later, Never};
        let table: [(Verdict, &[i32]); 3] = [
            (
                Later,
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
                Never,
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
        for (meaning, codes) in table {
            for code in codes {
                assert_eq!(verdict(&failure(*code)), meaning, "{code}");
            }
        }
        assert_eq!(verdict(&rusqlite::Error::QueryReturnedNoRows), Never);
    }

    #[test]
    fn only_a_commit_may_have_done_what_it_did_not_confirm() {
        for code in [ffi::SQLITE_IOERR, ffi::SQLITE_FULL, ffi::SQLITE_CORRUPT] {
            let told = Fault::Commit(failure(code)).told("store");
            assert!(matches!(told, StoreError::Unknown { .. }), "{told:?}");
        }
        // A commit that fails as busy is rolled back.
        let told = Fault::Commit(failure(ffi::SQLITE_BUSY)).told("store");
        assert!(matches!(told, StoreError::Unavailable { .. }), "{told:?}");
    }

    #[test]
    fn a_read_only_folder_is_named_as_the_cause() {
        let fault = why_not_opened(Path::new("m"), "sqlite:m", failure(ffi::SQLITE_READONLY_DIRECTORY));
        let error = fault.told("sqlite:m");
        let text = error.with_causes();
        assert!(matches!(error, StoreError::Denied { .. }), "{text}");
        assert!(text.contains("folder is read-only") && !text.contains("password"), "{text}");
    }

    #[test]
    fn a_file_that_may_not_be_opened_is_denied() {
        assert_eq!(of_file(io::ErrorKind::PermissionDenied), Verdict::Denied);
        assert_eq!(of_file(io::ErrorKind::ReadOnlyFilesystem), Verdict::Denied);
        assert_eq!(of_file(io::ErrorKind::QuotaExceeded), Verdict::Later);
    }
}
