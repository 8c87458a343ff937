//! Directories that only this user can read, outside the home directory.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

/// TMPDIR is ignored, because it can differ between processes that must find the same files.
pub(crate) const RUNTIME_ROOT: &str = "/tmp";

/// Roots for data that has no other place. The first usually survives a reboot.
pub(crate) const FALLBACK_ROOTS: [&str; 2] = ["/var/tmp", RUNTIME_ROOT];

/// Creates the directory with mode 0700, and its parents with the default mode.
pub(crate) fn make_directory(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    DirBuilder::new().mode(0o700).recursive(true).create(path)
}

/// This user's directory below a root that all users can write.
pub(crate) fn private_directory(root: &str, create: bool) -> io::Result<PathBuf> {
    let user = geteuid().as_raw();
    let path = Path::new(root).join(format!("redfence-{user}"));
    if create {
        make_directory(&path)?;
    }
    let found = path.symlink_metadata()?;
    match found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0 {
        true => Ok(path),
        false => Err(io::Error::other(format!("{} is not a private directory of this user", path.display()))),
    }
}
