//! Detects a database that was deleted or replaced while open. SQLite would keep writing to it.

use std::{fs, io};

use rusqlite::Connection;

use crate::memory::StoreError;

/// The database file and its write-ahead log, with their inode numbers.
#[derive(Debug)]
pub(super) struct OpenFiles(Vec<(String, u64)>);

impl OpenFiles {
    pub(super) fn of(connection: &Connection) -> Self {
        let path = connection.path().filter(|path| !path.is_empty());
        let paths = path.into_iter().flat_map(|path| [path.to_owned(), format!("{path}-wal")]);
        Self(paths.filter_map(|path| inode(&path).ok().map(|inode| (path, inode))).collect())
    }

    pub(super) fn verify(&self, store: &str) -> Result<(), StoreError> {
        let gone = self.0.iter().find(|(path, opened)| match inode(path) {
            Ok(current) => current != *opened,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        });
        let Some((path, _)) = gone else { return Ok(()) };
        // A restart would create an empty store in place of a moved one, or apply the old log to another file.
        let evidence = format!(
            "{path} was deleted or replaced while open; stop the store's clients. If the file was moved, move it back. \
             If the database was replaced, move its old -wal and -shm files away. Then restart them"
        );
        Err(StoreError::DataLoss { store: store.to_owned(), evidence })
    }
}

#[cfg(unix)]
fn inode(path: &str) -> io::Result<u64> {
    fs::metadata(path).map(|file| std::os::unix::fs::MetadataExt::ino(&file))
}

#[cfg(not(unix))]
fn inode(path: &str) -> io::Result<u64> {
    fs::metadata(path).map(|_| 0)
}
