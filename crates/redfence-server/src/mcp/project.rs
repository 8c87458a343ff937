//! The directory of a session on stdio, and which of its files a model may reach.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::paths;

/// The directory to which lock names and the paths of the file tools are relative.
#[derive(Clone, Debug)]
pub struct Project {
    pub(super) directory: PathBuf,
    /// Resolved, and relative to the directory.
    allowed_paths: Vec<String>,
    /// The files of this process's SQLite store.
    store_files: Vec<PathBuf>,
}

impl Project {
    /// `directory` must be a canonical path.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), allowed_paths: Vec::new(), store_files: Vec::new() }
    }

    /// Lets the file tools reach this file or directory, but no `.git` below it.
    /// The path need not exist, and its links are resolved now.
    ///
    /// # Errors
    /// If the path is empty, or leads outside the project.
    pub fn allow_path(mut self, path: &str) -> io::Result<Self> {
        let relative = self.relative(path).filter(|relative| !relative.is_empty()).ok_or_else(|| {
            io::Error::new(
                ErrorKind::InvalidInput,
                format!("{path:?} is no path in {}", self.directory.display()),
            )
        })?;
        self.allowed_paths.push(relative);
        Ok(self)
    }

    /// Keeps the file tools from opening the files of this SQLite database, which must exist. A process that closes
    /// such a file loses all its POSIX locks on it, including those that SQLite relies on.
    #[must_use]
    pub fn with_sqlite_store(mut self, database: &Path) -> Self {
        let Some(database) = paths::existing_file(database) else { return self };
        for suffix in ["", "-wal", "-shm", "-journal"] {
            let mut file = database.clone().into_os_string();
            file.push(suffix);
            self.store_files.push(file.into());
        }
        self
    }

    /// Whether this resolved path is a file of the store, under any name.
    #[cfg(unix)]
    pub(super) fn is_store_file(&self, path: &Path) -> bool {
        use std::os::unix::fs::MetadataExt;

        let identity = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
        let wanted = identity(path);
        self.store_files.iter().any(|file| file == path || (wanted.is_some() && identity(file) == wanted))
    }

    /// The lock name of a path, unless it leads outside.
    pub(super) fn relative(&self, path: &str) -> Option<String> {
        Some(paths::lock_name(&self.directory, path)).filter(|name| is_inside(name))
    }

    /// Whether the file tools reach this resolved path.
    pub(super) fn allows(&self, path: &Path) -> bool {
        // Some file systems ignore case.
        let is_git = |name: &OsStr| name.eq_ignore_ascii_case(".git");
        let is_below = |allowed: &String| {
            path.strip_prefix(self.directory.join(allowed)).is_ok_and(|rest| !rest.iter().any(is_git))
        };
        self.allowed_paths.iter().any(is_below)
    }

    /// Tells a model what it may reach.
    #[cfg(unix)]
    pub(super) fn limits(&self) -> String {
        format!("The file tools reach only {:?}, and no .git below them.", self.allowed_paths)
    }

    /// The file that has this lock name, if it exists or the file tools can create it.
    pub(super) fn locked_file(&self, lock_name: &str) -> Option<PathBuf> {
        let path = self.directory.join(lock_name);
        if is_inside(lock_name) && self.allows(&path) && !path.exists() {
            return Some(path);
        }
        paths::existing_file(&path)
    }
}

fn is_inside(lock_name: &str) -> bool {
    !Path::new(lock_name).is_absolute() && !lock_name.contains("://")
}
