//! The server that the processes of one user on one machine share: `--shared`, and `redfence.shared` in
//! Python.
//!
//! The kernel does the bookkeeping, so a killed process leaves nothing to clean up:
//!
//! - The server's stdin is a FIFO that every client holds open. It stops when the last client has gone.
//! - The server's stdout is a file that it inherits with an exclusive flock, so only one server can run. The
//!   file is not empty while the server is ready. A client that cannot connect and obtains the flock starts
//!   the next server. It does so in a process of its own, because a client that was suspended with that flock
//!   would block all others.
//! - The server and its clients hold a shared flock on a guard file outside the directory. It names their
//!   FIFO, so a directory that was deleted and created again cannot grant their locks a second time.
//!
//! Clients and servers of different releases meet here, so file names and the digest of the settings are
//! fixed. Python uses the server's HTTP socket. Commands use the sockets of its lock node and its store.

pub(crate) mod attach;
mod error;
mod files;
mod handle;
mod launch;
mod log;
mod paths;
pub(crate) mod server;
mod settings;
mod upgrade;

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, SharedUsage, StoreServer};
use crate::nodes::Nodes;
use crate::output::note;
use error::Error;
use handle::ServerHandle;
use paths::ServerPaths;
use settings::Settings;

/// The pause after a successful check of the server. [`RETRY_PAUSE`] follows a failed start.
const RECHECK_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Longer than SQLite waits for its write lock.
const STORE_TIMEOUT: Duration = Duration::from_secs(12);

/// Points `global` at the locks and memory of `name`. The server runs until this process ends, or longer.
pub(crate) async fn enter(global: &mut GlobalArgs, name: &str, usage: SharedUsage) -> Result<(), Failure> {
    let settings = Settings::of(global);
    let is_new = !settings.has_external_locks() && ServerPaths::find(name, &settings, false).is_err();
    if is_new && usage.must_exist {
        return Err(Failure::new(Exit::Command(2), "the shared directory does not exist")
            .next("check the name after --shared"));
    }
    let paths = ServerPaths::find(name, &settings, true)?;
    if is_new && usage.only_reads {
        note!("warning: {} did not exist; check the name after --shared", paths.directory.display());
    }
    for warning in paths.warnings(&settings).into_iter().chain(settings.warnings()) {
        note!("warning: {warning}");
    }
    global.lock_refusal = settings.lock_refusal();
    global.store_refusal = settings.store_refusal(&paths.directory);
    if usage.needs_locks
        && let Some(refusal) = global.lock_refusal
    {
        return Err(Failure::new(Exit::Configuration, refusal));
    }
    if global.store_refusal.is_none() {
        global.store_url = Some(settings.store_in(&paths.directory));
    }
    for key in ["nodes", "backend"] {
        if global.from_file.remove(key).is_some() {
            *(if key == "nodes" { &mut global.nodes } else { &mut global.backend }) = None;
        }
    }
    if settings.has_external_locks() {
        let nodes = global.nodes.as_deref().map(Nodes::parse);
        global.allow_weak_quorum |= matches!(nodes, Some(Ok(Nodes::Urls(urls))) if urls.len() == 1);
        return Ok(());
    }
    let (handle, server) = start(global, paths, settings).await?;
    // The server may have read another configuration file, and its lock names are those that Python uses.
    let own_prefix = if global.from_file.contains_key("prefix") { "" } else { &global.prefix };
    *global = GlobalArgs {
        nodes: Some(node_url(&handle.paths.socket(files::NODE_SOCKET)?)),
        prefix: server.prefix + own_prefix,
        namespace: server.namespace,
        allow_weak_quorum: true,
        ..global.clone().without_node_files()
    };
    tokio::spawn(keep_running(handle));
    Ok(())
}

async fn start(
    global: &mut GlobalArgs,
    paths: ServerPaths,
    settings: Settings,
) -> Result<(ServerHandle, crate::announcement::Announcement), Error> {
    let handle = ServerHandle::take(paths, settings, None).await?;
    let running = attach::find_or_start(&handle).await?;
    let server = upgrade::accept(&handle.paths, &running)?.clone();
    global.outdated_server = upgrade::advice(&handle, &running);
    if global.store_url.as_deref() != Some("in-process") {
        let socket = handle.paths.socket(files::STORE_SOCKET)?;
        let announcement = handle.paths.file(files::LOCK);
        global.store_server = Some(StoreServer { socket, announcement, timeout: STORE_TIMEOUT });
    }
    Ok((handle, server))
}

/// Restarts the server whenever it ends.
async fn keep_running(handle: ServerHandle) {
    let mut was_up = true;
    loop {
        if let Ok(socket) = handle.paths.socket(files::HTTP_SOCKET)
            && let Ok(mut server) = UnixStream::connect(socket).await
        {
            // The read returns when the server exits, or closes the idle connection after a minute.
            let _ = server.read_u8().await;
        }
        let found = attach::find_or_start(&handle).await;
        let started = found.and_then(|server| upgrade::accept(&handle.paths, &server).map(drop));
        if let (Err(error), true) = (&started, was_up) {
            note!("warning: {error}");
        }
        was_up = started.is_ok();
        tokio::time::sleep(if was_up { RECHECK_PAUSE } else { RETRY_PAUSE }).await;
    }
}

fn node_url(socket: &Path) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'_').remove(b'-');
    format!("unix://{}", percent_encode(socket.as_os_str().as_bytes(), ENCODED))
}
