//! The file that a path leads to.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::content::Content;
use super::error::FileError;
use super::snapshot::Snapshot;

/// As in Linux.
const MAX_LINKS: u32 = 40;

/// The name of the lock that every update of this file takes: its absolute path, with all links resolved.
///
/// # Errors
/// If the file's directory does not exist or cannot be searched.
pub fn lock_name(path: impl AsRef<Path>) -> Result<String, FileError> {
    Ok(resolve(path.as_ref())?.to_string_lossy().into_owned())
}

/// What the function of an update would receive now. It takes no lock, and blocks the thread.
///
/// # Errors
/// [`FileError::Io`] or [`FileError::Format`].
pub fn read_file<C: Content>(path: impl AsRef<Path>) -> Result<Option<C>, FileError> {
    let path = resolve(path.as_ref())?;
    let snapshot = Snapshot::read(&path).map_err(|error| FileError::io("read", &path, error))?;
    let Some(snapshot) = snapshot else { return Ok(None) };
    C::decode(&snapshot.content).map_err(|problem| FileError::format(&path, problem))
}

/// The absolute path without links. The file need not exist.
pub(super) fn resolve<E>(path: &Path) -> Result<PathBuf, FileError<E>> {
    follow_links(path).map_err(|error| FileError::io("resolve", path, error))
}

fn follow_links(path: &Path) -> io::Result<PathBuf> {
    if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(ErrorKind::IsADirectory.into());
    }
    let mut path = std::path::absolute(path)?;
    for _ in 0..MAX_LINKS {
        let (directory, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::IsADirectory)?;
        let directory = directory.canonicalize()?;
        let resolved = directory.join(name);
        match resolved.read_link() {
            Ok(target) => path = directory.join(target),
            Err(_) => return Ok(resolved),
        }
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// The directory of a resolved path.
pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().expect("a resolved path has a directory")
}

/// Fails if a link has replaced one of the path's directories, as can happen during a wait or the function.
pub(super) fn check_resolved(path: &Path) -> io::Result<()> {
    let directory = directory_of(path);
    match directory.canonicalize()? == directory {
        true => Ok(()),
        false => Err(io::Error::other("its directory was replaced by a symbolic link")),
    }
}
