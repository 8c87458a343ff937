//! Creates a database that only its owner can read. SQLite gives its other files the same mode.

use std::path::Path;

use rusqlite::Connection;

/// Opens the database at `path`. An existing file keeps its mode.
#[cfg(unix)]
pub(super) fn open(path: &Path) -> rusqlite::Result<Connection> {
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};

    use rusqlite::OpenFlags;

    // Closing a descriptor releases this process's locks on its file, so no thread may open that file meanwhile.
    static CREATING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _creating = CREATING.lock();
    let existing = Connection::open_with_flags(path, OpenFlags::default() - OpenFlags::SQLITE_OPEN_CREATE);
    if existing.is_ok() {
        return existing;
    }
    if path.as_os_str().as_encoded_bytes().starts_with(b"file:") {
        // Only SQLite knows which file a URI names.
        let connection = Connection::open(path)?;
        if let Some(file) = connection.path()
            && fs::metadata(file).is_ok_and(|file| file.len() == 0)
        {
            let _ = fs::set_permissions(file, Permissions::from_mode(0o600));
        }
        return Ok(connection);
    }
    if !path.exists() {
        // SQLite reports a failure.
        let _ = File::options().append(true).create(true).mode(0o600).open(path);
    }
    Connection::open(path)
}

#[cfg(not(unix))]
pub(super) fn open(path: &Path) -> rusqlite::Result<Connection> {
    Connection::open(path)
}
