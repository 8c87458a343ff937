//! Starts a shared server. Only `redfence attach` does this.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use rustix::fs::OFlags;
use rustix::process::{Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::error::Error;
use super::files;
use super::handle::{POLL_INTERVAL, RunningServer, ServerHandle};
use super::upgrade::{self, Replacement};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a server is started if each is killed before it is ready.
const MAX_STARTS: u32 = 3;

/// The shell exits at once, so no process manager sees the command as a child of its worker.
const DETACH_SCRIPT: &str = r#"exec 3<&0; "$@" <&3 3<&- &"#;

/// Returns when a server accepts connections. Starts one if there is none, or if an older one can be replaced.
pub(super) async fn ensure_running(handle: &ServerHandle) -> Result<RunningServer, Error> {
    let running = await_server(handle).await;
    files::restore_ownership(&handle.paths.directory);
    running
}

async fn await_server(handle: &ServerHandle) -> Result<RunningServer, Error> {
    let clock = SystemClock::default();
    let until = clock.now() + START_TIMEOUT;
    let paths = &handle.paths;
    let failed = |error| paths.file_error(error);
    let mut started: Option<Child> = None;
    let mut starts = 0;
    let mut stopped = None;
    let mut awaited_lock = None;
    while clock.now() < until {
        let is_new = started.is_some();
        match handle.find().await? {
            Some(running) if stopped.is_some() && running.pid == stopped => {}
            Some(running)
                if !is_new && upgrade::decide(&handle.settings, &running).await == Replacement::Now =>
            {
                stopped = running.pid.filter(|pid| kill_process(*pid, Signal::TERM).is_ok());
                if stopped.is_none() {
                    return Ok(running);
                }
                if awaited_lock.is_none() {
                    awaited_lock = Some(await_lock(handle).map_err(failed)?);
                }
            }
            Some(running) => return Ok(RunningServer { is_new, ..running }),
            None => {
                let lock = match awaited_lock.take_if(|waiter| waiter.is_finished()) {
                    Some(waiter) => waiter.await.map_err(io::Error::other).flatten().map(Some),
                    None => try_lock(handle),
                };
                if let Some(lock) = lock.map_err(failed)? {
                    // The lock is free, so the server has ended.
                    if let Some(server) = &mut started {
                        check_restart(handle, server.wait().await.map_err(failed)?, starts)?;
                    }
                    started = Some(launch(handle, lock)?);
                    starts += 1;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::Timeout(paths.directory.clone()))
}

/// Fails unless the server was stopped from outside, and may be started again. After SIGTERM, it exits with 0.
fn check_restart(handle: &ServerHandle, status: ExitStatus, starts: u32) -> Result<(), Error> {
    let was_stopped = status.signal().is_some() || status.success();
    match (was_stopped, starts < MAX_STARTS) {
        (true, true) => Ok(()),
        (true, false) => Err(Error::Killed(starts, status, end_of_log(handle))),
        (false, _) => Err(Error::NotStarted(handle.paths.directory.clone(), status, end_of_log(handle))),
    }
}

fn open_lock(handle: &ServerHandle) -> io::Result<File> {
    files::open_private(&handle.paths.file(files::LOCK), OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)
}

/// Opens and locks the server's lock file. Returns `None` if another process has locked it.
fn try_lock(handle: &ServerHandle) -> io::Result<Option<File>> {
    let file = open_lock(handle)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(std::fs::TryLockError::WouldBlock) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Waits for the lock file in the kernel, and so usually gets it before the older clients. Those poll for it,
/// and would start their own release again.
fn await_lock(handle: &ServerHandle) -> io::Result<JoinHandle<io::Result<File>>> {
    let file = open_lock(handle)?;
    Ok(tokio::task::spawn_blocking(move || {
        while let Err(error) = file.lock() {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        Ok(file)
    }))
}

fn end_of_log(handle: &ServerHandle) -> String {
    let log = handle.paths.read(files::LOG);
    log[log.ceil_char_boundary(log.len().saturating_sub(2000))..].to_owned()
}

/// A command whose process outlives this one, and is not its child.
pub(super) fn detached(program: &Path) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", DETACH_SCRIPT, "sh"]).arg(program).process_group(0);
    command
}

/// The server is a child of this process, which learns how it has ended, and which exits soon.
fn launch(handle: &ServerHandle, lock: File) -> Result<Child, Error> {
    let ServerHandle { paths, settings, .. } = handle;
    let mut command = Command::new(&handle.program);
    command.process_group(0);
    command.args(["serve", "--stop-with-stdin"]).args(&settings.flags);
    command.arg("--listen").arg(format!("unix:{}", paths.socket(files::HTTP_SOCKET)?.display()));
    command.arg("--shared-server").arg(&paths.directory);
    if let Some((path, _)) = &handle.guard {
        command.arg("--shared-guard").arg(path);
    }
    if !settings.has_external_locks() {
        command.arg("--data-dir").arg(&paths.directory);
    }
    // Clients quote this server's log in their messages, so it must be plain text.
    command.env_remove(crate::global::LOG_FORMAT_VARIABLE);
    command.envs(settings.variables()).env("REDFENCE_STORE", settings.store_in(&paths.directory));
    redirect(handle, &mut command, lock).map_err(|error| paths.file_error(error))?;
    command.spawn().map_err(|error| paths.file_error(error))
}

fn redirect(handle: &ServerHandle, command: &mut Command, lock: File) -> io::Result<()> {
    let paths = &handle.paths;
    let identity = handle.settings.identity();
    lock.set_len(0)?;
    if paths.read(files::SETTINGS) != identity {
        files::create_private(&paths.file(files::SETTINGS))?.write_all(identity.as_bytes())?;
    }
    let clients = files::open_reader(&paths.file(files::CLIENTS))?;
    command.stdin(clients).stdout(lock).stderr(super::log::begin(paths)?);
    Ok(())
}
