//! Why a shared server cannot be used.

use std::path::PathBuf;
use std::process::{ExitStatus, Output};
use std::{fmt, io};

use crate::announcement::OLDEST_SERVER;
use crate::exit::Exit;
use crate::failure::Failure;

#[derive(Debug)]
pub(super) enum Error {
    Name,
    Files(PathBuf, io::Error),
    Deleted(PathBuf),
    OtherSettings(PathBuf),
    /// The value of REDFENCE_SHARED.
    HidesDefault(String),
    /// The directory, and the version that its server announces.
    TooOld(PathBuf, Option<String>),
    /// The directory, how the server has ended, and the end of its log.
    NotStarted(PathBuf, ExitStatus, String),
    /// How often the server was started, how the last one has ended, and the end of its log.
    Killed(u32, ExitStatus, String),
    Timeout(PathBuf),
    /// `redfence attach` has failed with this exit code and message.
    Attach(Exit, String),
}

impl Error {
    pub(super) fn of_attach(output: &Output) -> Self {
        let is_misconfigured = is(output.status, Exit::Configuration);
        let said = String::from_utf8_lossy(&output.stderr);
        let message = match said.split_once("error: ") {
            Some((_, message)) => message.trim_end().to_owned(),
            None => format!("redfence attach failed ({})", output.status),
        };
        Self::Attach(if is_misconfigured { Exit::Configuration } else { Exit::NoQuorum }, message)
    }
}

fn is(status: ExitStatus, exit: Exit) -> bool {
    status.code() == Some(exit.code().into())
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name => {
                write!(f, "--shared takes a plain name such as my-app, or a path that contains a slash")
            }
            Self::Files(directory, error) => write!(
                f,
                "cannot start a server in {}: {error}; choose another directory with --shared PATH, or with \
                 directory= in Python",
                directory.display()
            ),
            Self::Deleted(directory) => write!(
                f,
                "{} was deleted or replaced while in use, and its locks may still be held; close all clients that \
                 opened it earlier, then try again",
                directory.display()
            ),
            Self::OtherSettings(directory) => write!(
                f,
                "the server in {} runs with other nodes, another store or another namespace; give all processes the \
                 same settings (REDFENCE_NODES, REDFENCE_STORE, REDFENCE_NAMESPACE), or use another name, which has \
                 separate locks and memory",
                directory.display()
            ),
            Self::HidesDefault(name) => write!(
                f,
                "REDFENCE_SHARED selects {name}, but the name default has data; call shared({}{name:?}) for the locks and \
                 memory of the commands, or shared(\"default\") for that data",
                if name.contains('/') { "directory=" } else { "" }
            ),
            Self::TooOld(directory, version) => write!(
                f,
                "the shared server in {} is too old ({}): this client needs {OLDEST_SERVER} or later, and cannot replace \
                 it now; end all its clients, and the next one starts the current release. A store that is in-process \
                 ends with it",
                directory.display(),
                version.as_deref().unwrap_or("no version announced")
            ),
            Self::NotStarted(directory, _, log) if log.is_empty() => write!(
                f,
                "redfence serve did not start, and logged nothing; check that {} has free space",
                directory.display()
            ),
            Self::NotStarted(_, _, log) => write!(f, "redfence serve did not start: {log}"),
            Self::Killed(starts, status, log) => {
                write!(
                    f,
                    "redfence serve was stopped {starts} times while it started, at last with {status}"
                )?;
                if log.is_empty() { Ok(()) } else { write!(f, ": {log}") }
            }
            Self::Attach(_, message) => f.write_str(message),
            Self::Timeout(directory) => {
                write!(f, "redfence serve did not start in time; see {}/server.log", directory.display())
            }
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Name => Exit::Usage,
            // A retry would pass the same settings.
            Error::NotStarted(_, status, _) if is(status, Exit::Usage) || is(status, Exit::Configuration) => {
                Exit::Configuration
            }
            Error::NotStarted(..) | Error::Killed(..) | Error::Timeout(_) => Exit::NoQuorum,
            Error::Attach(exit, _) => exit,
            _ => Exit::Configuration,
        };
        Self::new(exit, error)
    }
}
