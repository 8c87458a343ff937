//! The files through which a shared server and its clients coordinate.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;

pub(super) const CLIENTS: &str = "clients";
pub(super) const HTTP_SOCKET: &str = "socket";
pub(super) const NODE_SOCKET: &str = "node.socket";
pub(super) const STORE_SOCKET: &str = "store.socket";
pub(super) const SETTINGS: &str = "settings";
pub(super) const LOCK: &str = "server.lock";
pub(super) const PID: &str = "server.pid";
pub(super) const LOG: &str = "server.log";
pub(super) const PREVIOUS_LOG: &str = "server.previous.log";
pub(super) const STORE: &str = "memory.sqlite";

/// The files that the lock node and SQLite open.
pub(super) const DATA_FILES: [&str; 4] = ["node.aof", STORE, "memory.sqlite-wal", "memory.sqlite-shm"];

/// Identifies a file for as long as any process keeps it open.
pub(super) fn inode(file: &Metadata) -> String {
    format!("{}:{}", file.dev(), file.ino())
}

/// Opens the FIFO for reading, which does not count as a client.
pub(super) fn open_reader(fifo: &Path) -> io::Result<File> {
    open_private(fifo, OFlags::RDONLY)
}

/// Opens a file of the directory, and takes away other users' access to it. The directory's owner may not be
/// trusted, so this refuses a link, and does not wait for the other end of a FIFO.
pub(super) fn open_private(path: &Path, flags: OFlags) -> io::Result<File> {
    let link = || io::Error::other(format!("{} is a link; replace it with the file itself", path.display()));
    let private = Mode::RUSR | Mode::WUSR;
    let file = match rustix::fs::open(
        path,
        flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
        private,
    ) {
        Err(Errno::LOOP) => return Err(link()),
        opened => File::from(opened?),
    };
    let found = file.metadata()?;
    // Allow a hard link, as backups create, only if the file belongs to the directory's owner.
    if found.nlink() > 1 && path.with_file_name(".").metadata()?.uid() != found.uid() {
        return Err(link());
    }
    if found.mode() & 0o077 != 0 {
        // Some file systems have no permissions.
        let _ = rustix::fs::fchmod(&file, private);
    }
    Ok(file)
}

/// The target of a symbolic link that this user has made in a directory of their own. Otherwise `path`.
pub(super) fn follow_own_link(path: &Path) -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let directory = path.with_file_name(".");
    let is_own_link = path.symlink_metadata().is_ok_and(|link| link.is_symlink() && link.uid() == user);
    if !is_own_link || directory.metadata()?.uid() != user {
        return Ok(path.to_owned());
    }
    // The target need not exist yet.
    path.canonicalize().or_else(|_| Ok(directory.join(path.read_link()?)))
}

/// Creates or empties a file, as [`open_private`] allows.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    let file = open_private(path, OFlags::WRONLY | OFlags::CREATE)?;
    file.set_len(0).map(|()| file)
}

/// Whether any process has this non-blocking FIFO open for writing.
pub(super) fn has_writers(fifo: impl AsFd) -> bool {
    rustix::io::read(fifo, &mut [0_u8; 1]) != Ok(0)
}

pub(super) fn has_clients(directory: &Path) -> bool {
    open_reader(&directory.join(CLIENTS)).is_ok_and(has_writers)
}

/// For the guard, whose lock changes between exclusive and shared. `File::try_lock` does not promise that.
fn try_lock(file: &File, operation: FlockOperation) -> io::Result<bool> {
    match flock(file, operation) {
        Err(Errno::WOULDBLOCK) => Ok(false),
        locked => Ok(locked.map(|()| true)?),
    }
}

pub(super) fn open_guard(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)
}

/// Takes a shared lock on the guard, unless it is held for another FIFO.
pub(super) fn claim_guard(mut guard: &File, fifo: &str) -> io::Result<bool> {
    let names_fifo = |guard: &File| {
        let mut named = [0; 100];
        guard.read_at(&mut named, 0).map(|length| &named[..length] == fifo.as_bytes())
    };
    if try_lock(guard, FlockOperation::NonBlockingLockExclusive)? && !names_fifo(guard)? {
        guard.set_len(0)?;
        guard.write_all(fifo.as_bytes())?;
    }
    if try_lock(guard, FlockOperation::NonBlockingLockShared)? && names_fifo(guard)? {
        return Ok(true);
    }
    flock(guard, FlockOperation::Unlock)?;
    Ok(false)
}

/// Gives the files that root has created to the directory's owner, who could otherwise no longer use them.
pub(super) fn restore_ownership(directory: &Path) {
    let Ok(owner) = directory.metadata() else { return };
    if owner.uid() == 0 || !rustix::process::geteuid().is_root() {
        return;
    }
    for name in [CLIENTS, HTTP_SOCKET, NODE_SOCKET, STORE_SOCKET, SETTINGS, LOCK, PID, LOG, PREVIOUS_LOG]
        .iter()
        .chain(&DATA_FILES)
    {
        let path = directory.join(name);
        // A link may lead to a file elsewhere, which must keep its owner.
        if path.symlink_metadata().is_ok_and(|file| file.uid() == 0 && file.nlink() == 1) {
            let _ = std::os::unix::fs::lchown(&path, Some(owner.uid()), Some(owner.gid()));
        }
    }
}
