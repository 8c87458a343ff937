//! The file of a log, which only one node may have open.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::ops::{Deref, DerefMut};
use std::path::Path;

/// A file that is locked exclusively until it is dropped.
#[derive(Debug)]
pub(super) struct LogFile(File);

impl LogFile {
    /// Opens or creates the file, and locks it. With `is_new`, it must not exist.
    pub(super) fn lock(path: &Path, is_new: bool) -> io::Result<Self> {
        let busy = || io::Error::new(io::ErrorKind::ResourceBusy, "another node uses this log");
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).create_new(is_new);
        // The log contains owner values.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.open(path)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => busy(),
            TryLockError::Error(error) => error,
        })?;
        let locked = Self(file);
        // Another node's rewrite may have replaced the file between opening and locking.
        #[cfg(unix)]
        if std::os::unix::fs::MetadataExt::nlink(&locked.metadata()?) == 0 {
            return Err(busy());
        }
        Ok(locked)
    }
}

impl Deref for LogFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl DerefMut for LogFile {
    fn deref_mut(&mut self) -> &mut File {
        &mut self.0
    }
}

impl Drop for LogFile {
    /// Closing is not enough: a child that another thread is spawning has a copy of the descriptor, and so
    /// keeps the lock, until its exec.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
