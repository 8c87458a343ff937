//! Finds out whether any process has a file open for writing. Python's `_files.read_lease` does the same.

use std::fs::File;

/// While it lives, Linux lets no process open the file for writing.
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
pub(super) struct ReadLease<'a>(&'a File);

impl<'a> ReadLease<'a> {
    /// Returns `None` if a process has the file open for writing.
    ///
    /// Only the file's owner can take a lease, and only on Linux. For others, the result protects nothing.
    pub(super) fn take(file: &'a File) -> Option<Self> {
        if is_refused(file) { None } else { Some(Self(file)) }
    }
}

#[cfg(target_os = "linux")]
fn is_refused(file: &File) -> bool {
    /// The crate `libc` lacks it for most targets.
    const F_SETSIG: libc::c_int = 10;
    // An attempt to open the file signals the holder. The default, SIGIO, would kill this process.
    let taken =
        control(file, F_SETSIG, libc::SIGURG).and_then(|()| control(file, libc::F_SETLEASE, libc::F_RDLCK));
    taken.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

#[cfg(not(target_os = "linux"))]
fn is_refused(_: &File) -> bool {
    false
}

#[cfg(target_os = "linux")]
impl Drop for ReadLease<'_> {
    /// Closing the file would not end the lease if a child has inherited the descriptor.
    fn drop(&mut self) {
        let _ = control(self.0, libc::F_SETLEASE, libc::F_UNLCK);
    }
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix has no call for file leases")]
fn control(file: &File, command: libc::c_int, argument: libc::c_int) -> std::io::Result<()> {
    // SAFETY: the descriptor is open, and both commands take an integer.
    let result = unsafe { libc::fcntl(std::os::fd::AsRawFd::as_raw_fd(file), command, argument) };
    if result == -1 { Err(std::io::Error::last_os_error()) } else { Ok(()) }
}
