//! Registers a client of a shared server, and finds that server.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::stat::Mode;
use redfence::lock::clock::{Clock, SystemClock};
use rustix::fs::OFlags;
use rustix::process::Pid;
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::error::Error;
use super::files;
use super::paths::ServerPaths;
use super::settings::Settings;
use crate::announcement::Announcement;

/// How long to wait for a server to notice that its last client has left.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The server runs for as long as this value, or a copy of its files, exists.
pub(super) struct ServerHandle {
    pub(super) paths: ServerPaths,
    pub(super) settings: Settings,
    /// The inode of `_clients`.
    pub(super) fifo: String,
    _clients: File,
    pub(super) guard: Option<(PathBuf, File)>,
    /// Looked up early, because Linux no longer reports the path after an upgrade has replaced the file.
    pub(super) program: PathBuf,
}

/// A server that accepts connections.
pub(super) struct RunningServer {
    pub(super) socket: PathBuf,
    /// `None` if its lock file holds something else, as that of 0.3.0 does.
    pub(super) announcement: Option<Announcement>,
    /// Whether this process has started it.
    pub(super) is_new: bool,
    /// `None` if it is in another PID namespace.
    pub(super) pid: Option<Pid>,
}

impl ServerHandle {
    /// Registers as a client. `held` is the FIFO inode of an earlier handle, which must still match the
    /// directory's FIFO.
    pub(super) async fn take(
        paths: ServerPaths,
        settings: Settings,
        held: Option<&str>,
    ) -> Result<Self, Error> {
        let clock = SystemClock::default();
        let path = paths.file(files::CLIENTS);
        let until = clock.now() + STOP_TIMEOUT;
        if held.is_some_and(|held| !is_fifo_of(&paths, held)) {
            return Err(Error::Deleted(paths.directory));
        }
        match nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR) {
            Ok(()) => files::restore_ownership(&paths.directory),
            Err(nix::Error::EEXIST) => {}
            Err(error) => return Err(paths.file_error(error)),
        }
        // A server with other settings whose last client has just left must not be kept running.
        while paths.read(files::SETTINGS) != settings.identity()
            && !files::has_clients(&paths.directory)
            && probe(&paths).await?.is_some()
            && clock.now() < until
        {
            sleep(POLL_INTERVAL).await;
        }
        let failed = |error| paths.file_error(error);
        let clients = files::open_private(&path, OFlags::RDWR).map_err(failed)?;
        let fifo = files::inode(&clients.metadata().map_err(failed)?);
        let guard = paths.guard().and_then(|path| files::open_guard(&path).ok().map(|file| (path, file)));
        while let Some((_, file)) = &guard
            && !files::claim_guard(file, &fifo).map_err(failed)?
        {
            if clock.now() > until {
                return Err(Error::Deleted(paths.directory.clone()));
            }
            sleep(POLL_INTERVAL).await;
        }
        let program = std::env::current_exe().map_err(failed)?;
        Ok(Self { paths, settings, fifo, _clients: clients, guard, program })
    }

    /// The directory's server, if it is ready. Fails if this client may not use it.
    pub(super) async fn find(&self) -> Result<Option<RunningServer>, Error> {
        let Self { paths, settings, fifo, .. } = self;
        if !is_fifo_of(paths, fifo) {
            return Err(Error::Deleted(paths.directory.clone()));
        }
        match probe(paths).await? {
            Some(_) if paths.read(files::SETTINGS) != settings.identity() => {
                Err(Error::OtherSettings(paths.directory.clone()))
            }
            found => Ok(found),
        }
    }
}

fn is_fifo_of(paths: &ServerPaths, fifo: &str) -> bool {
    paths.file(files::CLIENTS).metadata().is_ok_and(|found| files::inode(&found) == fifo)
}

/// The server, if it is ready. It binds first, and writes to its lock file when the store is open.
pub(super) async fn probe(paths: &ServerPaths) -> Result<Option<RunningServer>, Error> {
    let socket = paths.socket(files::HTTP_SOCKET)?;
    if socket.is_symlink() {
        return Ok(None);
    }
    let Ok(stream) = UnixStream::connect(&socket).await else { return Ok(None) };
    let text = paths.read(files::LOCK);
    if text.is_empty() {
        return Ok(None);
    }
    // The file with the PID can be stale, or come from another container.
    let pid = stream.peer_cred().ok().and_then(|peer| Pid::from_raw(peer.pid()?));
    let announcement = serde_json::from_str(&text).ok();
    Ok(Some(RunningServer { socket, announcement, is_new: false, pid }))
}
