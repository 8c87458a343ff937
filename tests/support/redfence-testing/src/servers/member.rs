//! One server process of a cluster, which a test can freeze, kill, and restart with its data.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::reaper::KillOnDrop;
use super::scratch_folder;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Member {
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    process: Mutex<Option<KillOnDrop>>,
}

impl Member {
    pub(super) fn new(program: impl Into<PathBuf>, arguments: Vec<String>, log: PathBuf) -> Self {
        Self { program: program.into(), arguments, log, process: Mutex::new(None) }
    }

    pub(super) fn launch(&self) {
        let log = File::options().create(true).append(true).open(&self.log).expect("a log");
        let mut command = Command::new(&self.program);
        command
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a handle"))
            .stderr(log);
        *self.process() = Some(KillOnDrop::spawn(&mut command).expect("the server starts"));
    }

    /// Returns the server's log if the process has exited.
    pub(super) fn log_if_exited(&self) -> Option<String> {
        let ended = self.process().as_mut().is_none_or(KillOnDrop::has_ended);
        ended.then(|| std::fs::read_to_string(&self.log).unwrap_or_default())
    }

    pub(super) fn is_started(&self) -> bool {
        self.process().is_some()
    }

    pub(super) fn kill(&self) {
        *self.process() = None;
    }

    pub(super) fn freeze(&self) {
        self.process().as_ref().expect("a process to freeze: it is down").freeze();
    }

    pub(super) fn thaw(&self) {
        self.process().as_ref().expect("a process to thaw: it is down").thaw();
    }

    fn process(&self) -> MutexGuard<'_, Option<KillOnDrop>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends a request, and reads the response until the server closes the connection.
pub(super) fn tcp_request(addr: SocketAddr, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&addr, REQUEST_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

/// Creates a temporary folder that is removed on drop, or when this process dies.
pub(super) fn folder(prefix: &str, durable: bool) -> tempfile::TempDir {
    let parent = if durable { std::env::temp_dir() } else { scratch_folder() };
    let folder = tempfile::Builder::new().prefix(prefix).tempdir_in(parent).expect("a temporary folder");
    super::remove_at_the_end(folder.path());
    folder
}

/// Checks that `program argument` succeeds. The error ends with `hint`.
pub(super) fn require(program: &str, argument: &str, hint: &str) -> Result<(), String> {
    match Command::new(program).arg(argument).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("{program} {argument} ends with {}: {hint}", output.status)),
        Err(error) => Err(format!("{program} cannot be run ({error}): {hint}")),
    }
}

pub(super) fn path_string(path: &Path) -> String {
    path.display().to_string()
}
