//! Decides when the server of an older release is replaced, and refuses one that is too old.
//!
//! It is replaced as soon as that ends no lease. Read and write locks end with their server, and other leases
//! continue. A server does not report which kind it holds, so once it may have granted a read or write lock, it
//! is replaced only while it holds no lease.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use rustix::process::test_kill_process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::error::Error;
use super::files;
use super::handle::{RunningServer, ServerHandle, probe};
use super::paths::ServerPaths;
use super::settings::Settings;
use crate::announcement::Announcement;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Longer than a server waits for its health check before it returns its metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// When a server is to be replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Replacement {
    Now,
    Later,
    /// Not by this client.
    Never,
}

pub(super) async fn decide(settings: &Settings, server: &RunningServer) -> Replacement {
    let Some(announced) = &server.announcement else { return Replacement::Never };
    if !is_replaceable(settings, server) {
        return Replacement::Never;
    }
    // A successor with other lock names would grant the locks that are held.
    if settings.lock_names != Some((announced.prefix.clone(), announced.namespace.clone())) {
        return Replacement::Never;
    }
    let response = tokio::time::timeout(METRICS_TIMEOUT, get_metrics(&server.socket)).await;
    let Ok(Some(response)) = response else { return Replacement::Later };
    // With `--metrics`, they are at another address.
    if !response.contains("\nredfence_build_info{") {
        return Replacement::Never;
    }
    let counts = LeaseCounts::of(&response);
    match counts.held == 0 || (counts.are_all_portable() && !settings.has_transient_locks()) {
        true => Replacement::Now,
        false => Replacement::Later,
    }
}

/// Whether this server is older, and this process may replace it once its leases allow that.
pub(super) fn is_replaceable(settings: &Settings, server: &RunningServer) -> bool {
    server.announcement.as_ref().is_some_and(Announcement::is_outdated)
        && settings.may_upgrade()
        && !settings.has_transient_store()
        && server.pid.is_some_and(|pid| test_kill_process(pid).is_ok())
}

/// What the server says about itself. Fails if it is too old for this build.
pub(super) fn accept<'a>(paths: &ServerPaths, server: &'a RunningServer) -> Result<&'a Announcement, Error> {
    match &server.announcement {
        Some(announced) if !announced.is_too_old() => Ok(announced),
        Some(announced) => Err(Error::TooOld(paths.directory.clone(), Some(announced.version.clone()))),
        None => Err(Error::TooOld(paths.directory.clone(), None)),
    }
}

/// What a user can do about this server, if it is older.
pub(super) fn advice(handle: &ServerHandle, server: &RunningServer) -> Option<String> {
    let announced = server.announcement.as_ref()?;
    if !announced.is_outdated() {
        return None;
    }
    let remedy = if is_replaceable(&handle.settings, server) {
        "it is replaced when its clients have released their locks, or else when all of them have ended"
    } else {
        "end all its clients, and the next one starts the current release. A store that is in-process ends with it"
    };
    let directory = handle.paths.directory.display();
    Some(format!("the shared server in {directory} has version {}; {remedy}", announced.version))
}

/// Waits until the server can be replaced, without keeping it running. Returns false if that is no longer
/// needed.
pub(super) async fn wait_until_due(paths: &ServerPaths, settings: &Settings) -> Result<bool, Error> {
    loop {
        let replacement = match probe(paths).await? {
            Some(server) => decide(settings, &server).await,
            // After a crash, an older client can start its own release again.
            None if files::has_clients(&paths.directory) => Replacement::Later,
            None => Replacement::Never,
        };
        if replacement != Replacement::Later {
            return Ok(replacement == Replacement::Now);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Locks the directory, so that only one process waits for its server. `None` if another has done so.
pub(super) fn lock_directory(paths: &ServerPaths) -> Option<File> {
    let directory = File::open(&paths.directory).ok()?;
    directory.try_lock().is_ok().then_some(directory)
}

async fn get_metrics(socket: &Path) -> Option<String> {
    let mut server = UnixStream::connect(socket).await.ok()?;
    server.write_all(b"GET /metrics HTTP/1.0\r\nhost: localhost\r\n\r\n").await.ok()?;
    let mut response = String::new();
    server.read_to_string(&mut response).await.ok()?;
    (!response.is_empty()).then_some(response)
}

/// What a server's metrics say about its leases.
struct LeaseCounts {
    held: u64,
    /// The locks that it has acquired on the nodes.
    acquired: u64,
    /// The requests for one lease that it has granted.
    granted: u64,
}

impl LeaseCounts {
    fn of(metrics: &str) -> Self {
        let sum = |name: &str, labels: &[&str]| {
            let series = metrics.lines().filter(|line| line.starts_with(name));
            let series = series.filter(|line| labels.iter().all(|label| line.contains(label)));
            series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
        };
        let grant = [r#"route="/v1/leases""#, r#"status="201""#];
        Self {
            held: sum("redfence_locks_held{", &[]),
            acquired: sum("redfence_acquire_duration_seconds_count{", &[r#"outcome="acquired""#]),
            granted: sum("http_server_request_duration_seconds_count{", &grant),
        }
    }

    /// A read or write lock takes several acquisitions for one grant, and an MCP session's lock takes one
    /// without a grant.
    const fn are_all_portable(&self) -> bool {
        self.acquired == self.granted
    }
}
