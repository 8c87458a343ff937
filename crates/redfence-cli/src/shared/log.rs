//! The log of a shared server, which is its stderr.

use std::fs::{self, File};
use std::io::{self, ErrorKind};

use super::files;
use super::paths::ServerPaths;

const MAX_BYTES: i64 = 8 << 20;

/// Creates an empty log. The present one becomes the previous one.
pub(super) fn begin(paths: &ServerPaths) -> io::Result<File> {
    match fs::rename(paths.file(files::LOG), paths.file(files::PREVIOUS_LOG)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => files::create_private(&paths.file(files::LOG)),
    }
}

/// Begins a new log if this process has filled its own.
pub(super) fn replace_if_full(paths: &ServerPaths) -> io::Result<()> {
    // While one thread holds this, no other can log, or replace the log too.
    let stderr = io::stderr().lock();
    if rustix::fs::fstat(&stderr)?.st_size >= MAX_BYTES {
        nix::unistd::dup2_stderr(begin(paths)?)?;
    }
    Ok(())
}
