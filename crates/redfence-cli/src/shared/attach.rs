//! `redfence attach`: finds, starts or replaces a shared server for a client. It is not a documented command.

use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use clap::Args;
use redfence::memory::{RESERVED, StoreError, StoreOptions, StoreUrl};
use rustix::io::Errno;
use serde::Serialize;
use tokio::process::Command;

use super::error::Error;
use super::handle::{RunningServer, ServerHandle};
use super::paths::ServerPaths;
use super::settings::Settings;
use super::{files, launch, upgrade};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, LOG_FORMAT_VARIABLE, METRICS_VARIABLE};
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    /// The `hold` of an earlier report, whose files the caller still has open.
    #[arg(long, value_name = "ID")]
    held: Option<String>,
    /// Only wait until an older server can be replaced, and replace it.
    #[arg(long, requires = "held")]
    pub(crate) upgrade: bool,
    /// The name comes from REDFENCE_SHARED. Refuse it if the name default has data.
    #[arg(long)]
    replaces_default: bool,
}

/// The caller opens `clients` for writing and takes a shared flock on `guard`. Until it sends a line or
/// closes stdin, this process keeps the server running.
#[derive(Debug, Serialize)]
struct Report<'a> {
    schema: &'static str,
    socket: &'a Path,
    directory: &'a Path,
    hold: &'a str,
    clients: PathBuf,
    guard: Option<&'a Path>,
    workers: Option<PathBuf>,
    /// The log of a server that this command has started, or else its warnings about settings.
    log: String,
    warnings: Vec<String>,
    /// What to do about a server of an older release.
    outdated: Option<String>,
}

pub(crate) async fn run(global: &GlobalArgs, args: AttachArgs) -> Result<Exit, Failure> {
    let settings = Settings::of(global);
    let paths =
        ServerPaths::find(global.shared.as_deref().ok_or(Error::Name)?, &settings, args.held.is_none())?;
    if args.upgrade {
        return Ok(replace_when_due(global, paths, args.held.as_deref()).await.map(|()| Exit::Ok)?);
    }
    if args.replaces_default && would_hide_default(&paths, &settings).await {
        return Err(Error::HidesDefault(paths.name).into());
    }
    let warnings = paths.warnings(&settings);
    let handle = ServerHandle::take(paths, settings, args.held.as_deref()).await?;
    let server = launch::ensure_running(&handle).await?;
    upgrade::accept(&handle.paths, &server)?;
    if !server.is_new && upgrade::is_replaceable(&handle.settings, &server) {
        let mut waiter = launch::detached(&handle.program);
        configure(&mut waiter, &handle).arg("--upgrade").stderr(Stdio::null());
        waiter.status().await.map_err(|error| handle.paths.file_error(error))?;
    }
    let log = handle.paths.read(files::LOG);
    let report = Report {
        schema: "redfence.attach/1",
        socket: &server.socket,
        directory: &handle.paths.directory,
        hold: &handle.fifo,
        clients: handle.paths.file(files::CLIENTS),
        guard: handle.guard.as_ref().map(|(path, _)| path.as_path()),
        workers: handle.paths.workers_directory().filter(|path| path.is_dir()),
        log: if server.is_new { log } else { warnings_about_settings(&log) },
        warnings,
        outdated: upgrade::advice(&handle, &server),
    };
    output::line(serde_json::to_string(&report).map_err(|error| handle.paths.file_error(error))?);
    let _ = std::io::stdin().lock().read_line(&mut String::new());
    Ok(Exit::Ok)
}

/// Whether the name `default` has values or tasks that a client of `paths` would not see. In doubt, it has.
async fn would_hide_default(paths: &ServerPaths, settings: &Settings) -> bool {
    let Ok(default) = ServerPaths::find("default", settings, false) else { return false };
    let file = default.file(files::STORE);
    if default.directory == paths.directory || !settings.has_default_store() || !file.exists() {
        return false;
    }
    let is_empty = async {
        let store = StoreUrl::Sqlite(file).open_with("", &StoreOptions::default().existing_only()).await?;
        let values = store.keys("", None, 1).await?;
        let tasks = store.keys(&format!("{RESERVED}tasks/"), None, 1).await?;
        Ok::<_, StoreError>(values.is_empty() && tasks.is_empty())
    };
    !is_empty.await.unwrap_or(false)
}

fn warnings_about_settings(log: &str) -> String {
    let is_one =
        |line: &&str| line.contains(" redfence::risk: ") || line.contains(" redfence::memory::health: ");
    log.lines().filter(is_one).collect::<Vec<_>>().join("\n")
}

async fn replace_when_due(global: &GlobalArgs, paths: ServerPaths, held: Option<&str>) -> Result<(), Error> {
    // The file may be replaced during the wait, after which Linux no longer reports its path.
    let program = std::env::current_exe().map_err(|error| paths.file_error(error))?;
    let settings = Settings::of(global);
    let Some(lock) = upgrade::lock_directory(&paths) else { return Ok(()) };
    if !upgrade::wait_until_due(&paths, &settings).await? {
        return Ok(());
    }
    drop(lock);
    // A new process decides again, with the current program and configuration file.
    let mut handle = ServerHandle::take(paths, settings, held).await?;
    handle.program = program;
    run_in_child(&handle).await
}

/// The server for a command. If it must be started or replaced, `redfence attach` does that.
pub(super) async fn find_or_start(handle: &ServerHandle) -> Result<RunningServer, Error> {
    let mut found = handle.find().await?.filter(|server| !upgrade::is_replaceable(&handle.settings, server));
    loop {
        if let Some(server) = found {
            return Ok(server);
        }
        let attached = run_in_child(handle).await;
        found = handle.find().await?;
        // The child also fails for a server that is too old, which the caller reports.
        if found.is_none() {
            attached?;
        }
    }
}

async fn run_in_child(handle: &ServerHandle) -> Result<(), Error> {
    let mut command = Command::new(&handle.program);
    configure(&mut command, handle).env_remove(METRICS_VARIABLE).stderr(Stdio::piped());
    let failed = |error| handle.paths.file_error(error);
    let output = match command.spawn().map_err(failed)?.wait_with_output().await {
        // `run` reaps every child. The caller finds out whether there is a server now.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::CHILD) => return Ok(()),
        output => output.map_err(failed)?,
    };
    output.status.success().then_some(()).ok_or_else(|| Error::of_attach(&output))
}

/// Makes `command` attach to the handle's server. Its own process group keeps it from being suspended with
/// its parent.
fn configure<'a>(command: &'a mut Command, handle: &ServerHandle) -> &'a mut Command {
    command.arg("attach").arg(format!("--shared={}", handle.paths.name)).args(["--held", &handle.fifo]);
    command.args(&handle.settings.flags).envs(handle.settings.variables()).env_remove(LOG_FORMAT_VARIABLE);
    command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0)
}
