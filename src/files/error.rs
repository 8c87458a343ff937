//! Why a file was not updated.

use std::io;
use std::path::{Path, PathBuf};

use crate::lease::error::AcquireError;

/// Why an update of a file has failed. Except after [`NotSynced`](Self::NotSynced), it has not changed the file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError<E = !> {
    /// The file's lock was not acquired.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The file system has refused a step, or the path is not that of a regular file with one name.
    #[error("cannot {action} {}: {source}", path.display())]
    #[non_exhaustive]
    Io {
        /// The file.
        path: PathBuf,
        /// What was attempted.
        action: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The file or the function's result is not in the requested format.
    #[error("{}: {problem}", path.display())]
    #[non_exhaustive]
    Format {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        problem: String,
    },
    /// Every attempt met another writer, or outlasted its lease.
    #[error("no result was written to {}: {}", path.display(), why_conflicts(*attempts, *is_open))]
    #[non_exhaustive]
    Conflicts {
        /// The file.
        path: PathBuf,
        /// The number of attempts.
        attempts: u32,
        /// Whether the last one has found the file open for writing.
        is_open: bool,
    },
    /// The lease that was passed to [`under`](super::FileRequest::under) has ended.
    #[error("{} was not updated: the lease has ended", path.display())]
    #[non_exhaustive]
    LeaseLost {
        /// The file.
        path: PathBuf,
    },
    /// The file has the new content, but a power cut may undo the update. Do not repeat it.
    #[error("{} was updated, but its directory cannot be synced: {source}", path.display())]
    #[non_exhaustive]
    NotSynced {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The function has failed.
    #[error(transparent)]
    Work(E),
}

fn why_conflicts(attempts: u32, is_open: bool) -> String {
    if is_open {
        return "a process keeps it open for writing, and would lose what it writes later; close it there. NFS and SMB can \
                report that for every file, so keep it on a local file system"
            .to_owned();
    }
    format!("each of {attempts} attempts met another writer or lost the lock")
}

impl<E> FileError<E> {
    /// Separates the function's own error from the others.
    ///
    /// # Errors
    /// Any error but [`Work`](Self::Work).
    pub fn split(self) -> Result<E, FileError> {
        Err(match self {
            Self::Work(error) => return Ok(error),
            Self::Acquire(error) => FileError::Acquire(error),
            Self::Io { path, action, source } => FileError::Io { path, action, source },
            Self::Format { path, problem } => FileError::Format { path, problem },
            Self::Conflicts { path, attempts, is_open } => FileError::Conflicts { path, attempts, is_open },
            Self::LeaseLost { path } => FileError::LeaseLost { path },
            Self::NotSynced { path, source } => FileError::NotSynced { path, source },
        })
    }

    /// Returns the function's own error, or converts any other to its type. This lets `?` follow an update whose
    /// function fails with `anyhow::Error` or a boxed error, as in `.map_err(FileError::flatten)?`.
    pub fn flatten(self) -> E
    where
        E: From<FileError>,
    {
        self.split().unwrap_or_else(E::from)
    }

    pub(super) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.to_owned(), action, source }
    }

    pub(super) fn format(path: &Path, problem: String) -> Self {
        Self::Format { path: path.to_owned(), problem }
    }
}
