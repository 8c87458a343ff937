//! `redfence attach`: finds or starts a shared server for the Python client. It is not a documented command.

use std::io::BufRead;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use super::error::Error;
use super::files;
use super::handle::ServerHandle;
use super::paths::ServerPaths;
use super::settings::Settings;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    /// The `hold` of an earlier report, whose files the caller still has open.
    #[arg(long, value_name = "ID")]
    held: Option<String>,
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
    /// The log of a server that this command has started.
    log: String,
    warnings: Vec<String>,
}

pub(crate) async fn run(global: &GlobalArgs, args: AttachArgs) -> Result<Exit, Failure> {
    let settings = Settings::of(global);
    let paths =
        ServerPaths::find(global.shared.as_deref().ok_or(Error::Name)?, &settings, args.held.is_none())?;
    let warnings = paths.warnings(&settings);
    let handle = ServerHandle::take(paths, settings, args.held.as_deref()).await?;
    let server = handle.ensure_running().await?;
    let report = Report {
        schema: "redfence.attach/1",
        socket: &server.socket,
        directory: &handle.paths.directory,
        hold: &handle.fifo,
        clients: handle.paths.file(files::CLIENTS),
        guard: handle.guard.as_ref().map(|(path, _)| path.as_path()),
        workers: handle.paths.workers_directory().filter(|path| path.is_dir()),
        log: if server.is_new { handle.paths.read(files::LOG) } else { String::new() },
        warnings,
    };
    output::line(serde_json::to_string(&report).map_err(|error| handle.paths.file_error(error))?);
    let _ = std::io::stdin().lock().read_line(&mut String::new());
    Ok(Exit::Ok)
}
