//! The folder for the data of test servers.

use std::path::PathBuf;

/// A folder in memory if 1 GiB is free there, because an fsync on a busy disk takes seconds. Docker's default
/// of 64 MB is too small for two PostgreSQL servers. The library that shifts a server's clock is loaded from
/// the same place.
#[cfg(target_os = "linux")]
pub fn scratch_folder() -> PathBuf {
    use rustix::fs::{StatVfsMountFlags, statvfs};

    let memory = "/dev/shm";
    let is_usable = statvfs(memory).is_ok_and(|mount| {
        mount.f_bavail.saturating_mul(mount.f_frsize) >= 1 << 30
            && !mount.f_flag.contains(StatVfsMountFlags::NOEXEC)
    });
    if is_usable { memory.into() } else { std::env::temp_dir() }
}

/// The temporary folder. rustix has no `NOEXEC` flag on macOS or the BSDs.
#[cfg(not(target_os = "linux"))]
pub fn scratch_folder() -> PathBuf {
    std::env::temp_dir()
}
