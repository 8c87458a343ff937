//! What `redfence serve` does in addition when a client has started it as a shared server.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::Connector;
use redfence::memory::StoreUrl;
use rustix::fs::OFlags;
use rustix::io::ioctl_fionbio;
use tokio::net::{UnixListener, UnixStream};

use super::error::Error;
use super::files;
use super::paths::ServerPaths;
use crate::announcement::Announcement;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;

/// The pause after a connection could not be accepted, usually because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Starts a new session and closes inherited descriptors, such as a shell's file lock. Call this before the
/// process opens anything.
pub(crate) fn detach() {
    let _ = rustix::process::setsid();
    let open = fs::read_dir("/dev/fd").into_iter().flatten().flatten();
    let open: Vec<RawFd> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        let _ = nix::unistd::close(descriptor);
    }
}

/// The additional sockets of a shared server, which are removed on drop.
#[derive(Debug)]
pub(crate) struct SharedServer {
    paths: ServerPaths,
    sockets: Vec<PathBuf>,
    _guard: Option<File>,
}

impl SharedServer {
    /// `guard` is the file that the starting client has claimed.
    pub(crate) fn new(
        directory: &Path,
        guard: Option<&Path>,
        store: Option<&StoreUrl>,
    ) -> Result<Self, Failure> {
        let paths = ServerPaths::at(directory);
        prepare_files(&paths, store).map_err(|error| paths.file_error(error))?;
        let log_paths = ServerPaths::at(directory);
        // If that fails, the log goes on in the present file.
        crate::telemetry::before_each_event(move || drop(super::log::replace_if_full(&log_paths)));
        let lock_shared = |path| {
            let file = files::open_guard(path)?;
            file.lock_shared()?;
            io::Result::Ok(file)
        };
        let guard = guard.map(lock_shared).transpose().map_err(|error| paths.file_error(error))?;
        Ok(Self { paths, sockets: Vec::new(), _guard: guard })
    }

    /// Tells the clients that the server is ready, and returns when the last one has gone.
    pub(crate) async fn serve(
        &mut self,
        global: &GlobalArgs,
        node: Option<Arc<dyn Connector>>,
        store: Arc<dyn Connector>,
    ) -> Result<(), Failure> {
        let socket = self.paths.socket(files::STORE_SOCKET)?;
        self.relay(socket, 0o600, store).map_err(|error| self.paths.file_error(error))?;
        self.listen(node)?;
        let announcement = Announcement {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            prefix: global.prefix.clone(),
            namespace: global.namespace.clone(),
            offers_store: true,
        };
        let waited = tokio::task::spawn_blocking(move || await_last_client(&announcement)).await;
        Ok(waited.map_err(io::Error::other).flatten().map_err(|error| self.paths.file_error(error))?)
    }

    fn listen(&mut self, node: Option<Arc<dyn Connector>>) -> Result<(), Error> {
        if let Some(node) = node {
            let socket = self.paths.socket(files::NODE_SOCKET)?;
            self.relay(socket, 0o600, node).map_err(|error| self.paths.file_error(error))?;
        }
        let http: Arc<dyn Connector> = Arc::new(Socket(self.paths.socket(files::HTTP_SOCKET)?));
        if let Some(workers) = self.paths.workers_directory() {
            let opened = fs::create_dir_all(&workers)
                .and_then(|()| fs::set_permissions(&workers, Permissions::from_mode(0o711)))
                .and_then(|()| self.relay(workers.join(files::HTTP_SOCKET), 0o666, http));
            if let Err(error) = opened {
                note!(
                    "warning: workers that change their user cannot connect: {}: {error}",
                    workers.display()
                );
            }
        }
        Ok(())
    }

    /// Passes each connection on `socket` to `target`.
    fn relay(&mut self, socket: PathBuf, mode: u32, target: Arc<dyn Connector>) -> io::Result<()> {
        // This server has the directory's lock, so an existing socket is that of a killed one.
        if socket.symlink_metadata().is_ok_and(|file| file.file_type().is_socket()) {
            fs::remove_file(&socket)?;
        }
        let listener = UnixListener::bind(&socket)?;
        fs::set_permissions(&socket, Permissions::from_mode(mode))?;
        self.sockets.push(socket);
        tokio::spawn(async move {
            loop {
                let Ok((mut client, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let target = Arc::clone(&target);
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut target.connect("").await?).await
                });
            }
        });
        Ok(())
    }
}

/// This must precede SQLite, because closing a descriptor would release its locks on that file.
fn prepare_files(paths: &ServerPaths, store: Option<&StoreUrl>) -> io::Result<()> {
    // On a full disk, the server can still serve reads.
    let _ = writeln!(files::create_private(&paths.file(files::PID))?, "{}", std::process::id());
    for path in files::DATA_FILES.iter().chain(&[files::PREVIOUS_LOG]).map(|name| paths.file(name)) {
        // SQLite gives its other files the mode of the database.
        let is_store = matches!(store, Some(StoreUrl::Sqlite(file)) if *file == path);
        let path = if path.ends_with(files::PREVIOUS_LOG) { path } else { files::follow_own_link(&path)? };
        match files::open_private(&path, if is_store { OFlags::CREATE } else { OFlags::RDONLY }) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

impl Drop for SharedServer {
    fn drop(&mut self) {
        for socket in &self.sockets {
            let _ = fs::remove_file(socket);
        }
    }
}

#[derive(Debug)]
struct Socket(PathBuf);

impl Connector for Socket {
    fn connect<'a>(&'a self, _: &'a str) -> redfence::lock::ConnectFuture<'a> {
        Box::pin(async {
            Ok(Box::new(UnixStream::connect(&self.0).await?) as Box<dyn redfence::lock::ByteStream>)
        })
    }
}

/// A new client opens the FIFO and then reads the announcement. The server withdraws the announcement and
/// then checks the FIFO. So it never stops under a client that has found it ready.
fn await_last_client(announcement: &Announcement) -> io::Result<()> {
    let mut clients = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut lock = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let text = serde_json::to_vec(announcement)?;
    loop {
        lock.write_all(&text)?;
        ioctl_fionbio(&clients, false)?;
        io::Read::read_to_end(&mut clients, &mut Vec::new())?;
        lock.set_len(0)?;
        ioctl_fionbio(&clients, true)?;
        if !files::has_writers(&clients) {
            return Ok(());
        }
    }
}
