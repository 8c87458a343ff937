//! `redfence attach`: finds or starts a shared server for the Python client. It is not a documented command.

use std::io::BufRead;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use super::error::Error;
use super::files;
use super::hold::Hold;
use super::place::Place;
use super::settings::Settings;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::Global;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    /// The `hold` of an earlier report, whose files the caller still has open.
    #[arg(long, value_name = "ID")]
    held: Option<String>,
}

/// The caller opens `clients` for writing and takes a shared flock on `guard`. Until it sends a line or closes
/// stdin, this process keeps the server running.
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

pub(crate) async fn run(global: &Global, args: AttachArgs) -> Result<Exit, Failure> {
    let settings = Settings::of(global);
    let place = Place::find(global.shared.as_deref().ok_or(Error::Name)?, &settings, args.held.is_none())?;
    let warnings = place.warnings(&settings);
    let hold = Hold::take(place, settings, args.held.as_deref()).await?;
    let server = hold.ensure().await?;
    let report = Report {
        schema: "redfence.attach/1",
        socket: &server.socket,
        directory: &hold.place.directory,
        hold: &hold.fifo,
        clients: hold.place.file(files::CLIENTS),
        guard: hold.guard.as_ref().map(|(path, _)| path.as_path()),
        workers: hold.place.workers().filter(|path| path.is_dir()),
        log: if server.is_new { hold.place.read(files::LOG) } else { String::new() },
        warnings,
    };
    output::line(serde_json::to_string(&report).map_err(|error| hold.place.failed(error))?);
    let _ = std::io::stdin().lock().read_line(&mut String::new());
    Ok(Exit::Ok)
}
