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
}

impl Project {
    /// `directory` must be a canonical path.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), allowed_paths: Vec::new() }
    }

    /// Lets the file tools reach this file or directory, but no `.git` below it.
    /// The path need not exist, and its links are resolved now.
    ///
    /// `lock_acquire` of a file then also takes the lock that programs take to update it.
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

    /// The lock that programs take to update the file with this lock name, if `lock_acquire` takes it too.
    pub(super) fn file_lock_name(&self, lock_name: &str) -> Option<String> {
        if self.allowed_paths.is_empty() || !is_inside(lock_name) {
            return None;
        }
        let path = self.directory.join(lock_name);
        let is_file = path.is_file() || (self.allows(&path) && !path.is_dir());
        is_file.then(|| path.to_string_lossy().into_owned())
    }
}

fn is_inside(lock_name: &str) -> bool {
    !Path::new(lock_name).is_absolute() && !lock_name.contains("://")
}
