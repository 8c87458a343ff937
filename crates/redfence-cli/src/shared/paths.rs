//! Where the files of a shared server are.

use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, OFlags, accessat};
use rustix::process::geteuid;

use super::error::Error;
use super::files;
use super::settings::{Settings, digest, resolve};
use crate::private_directory::{FALLBACK_ROOTS, RUNTIME_ROOT, make_directory, private_directory};

/// `sun_path` has 104 bytes on macOS, and 108 on Linux.
const MAX_SOCKET_PATH: usize = 100;

#[derive(Debug)]
pub(super) struct ServerPaths {
    /// The value of `--shared`.
    pub(super) name: String,
    pub(super) directory: PathBuf,
    /// The requested directory. It differs from `directory` if a fallback is in use.
    requested: PathBuf,
}

impl ServerPaths {
    pub(super) fn at(directory: &Path) -> Self {
        Self {
            name: directory.display().to_string(),
            directory: directory.to_owned(),
            requested: directory.to_owned(),
        }
    }

    /// Resolves the name or path of `--shared`. Without `create`, a missing directory counts as deleted.
    pub(super) fn find(name: &str, settings: &Settings, create: bool) -> Result<Self, Error> {
        let is_path = name.contains('/');
        let in_word = |char: char| char.is_alphanumeric() || char == '_';
        let is_name =
            name.starts_with(in_word) && name.chars().all(|char| in_word(char) || ".-".contains(char));
        if name.contains("://") || !(is_path || is_name) {
            return Err(Error::Name);
        }
        let home = || std::env::home_dir().unwrap_or_else(|| "/".into());
        let given = match name.strip_prefix("~/") {
            Some(rest) => home().join(rest),
            None if is_path => name.into(),
            // XDG_DATA_HOME is ignored: cron and a desktop session disagree about it, and would get separate
            // locks.
            None => home().join(".local/share/redfence").join(name),
        };
        let mut requested = resolve(&given).map_err(|error| Error::Files(given, error))?;
        if settings.is_stateless() {
            // No data is kept here, so servers with different settings can run side by side.
            requested.push(settings.identity());
        }
        let is_usable = requested.is_dir() && (!settings.is_stateless() || is_writable(&requested));
        let roots = if is_path && !settings.is_stateless() { &[][..] } else { &FALLBACK_ROOTS };
        let leaf = format!("{}.data", path_digest(&requested));
        let paths = |directory| Self { name: name.into(), directory, requested: requested.clone() };
        // A fallback stays in use when the requested directory becomes writable, because it has the data.
        let existing =
            |root: &&str| Some(private_directory(root, false).ok()?.join(&leaf)).filter(|path| path.is_dir());
        if let Some(directory) =
            is_usable.then(|| requested.clone()).or_else(|| roots.iter().find_map(existing))
        {
            return Ok(paths(directory));
        }
        if !create {
            return Err(Error::Deleted(requested));
        }
        let error = match make_directory(&requested) {
            Ok(()) if is_writable(&requested) => return Ok(paths(requested.clone())),
            Ok(()) => ErrorKind::PermissionDenied.into(),
            Err(error) => error,
        };
        // A full disk is temporary, and no reason to run the server elsewhere.
        let is_permanent = matches!(
            error.kind(),
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::NotADirectory
        );
        let created = |root: &&str| {
            Some(private_directory(root, true).ok()?.join(&leaf)).filter(|path| make_directory(path).is_ok())
        };
        // The system cleans those directories, so none may receive locks or memory.
        let may_fall_back = is_permanent && settings.is_stateless();
        let fallback = if may_fall_back { roots.iter().find_map(created) } else { None };
        fallback.map(paths).ok_or_else(|| Error::Files(requested.clone(), error))
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The text of a file, which is empty if the file is missing.
    pub(super) fn read(&self, name: &str) -> String {
        let mut bytes = Vec::new();
        let _ = files::open_private(&self.file(name), OFlags::RDONLY)
            .and_then(|mut file| file.read_to_end(&mut bytes));
        String::from_utf8_lossy(&bytes).trim().to_owned()
    }

    pub(super) fn file_error(&self, error: impl Into<io::Error>) -> Error {
        Error::Files(self.directory.clone(), error.into())
    }

    /// A path that is short enough for a socket in the directory. Each container makes its own link.
    pub(super) fn socket(&self, name: &str) -> Result<PathBuf, Error> {
        if fits_socket_path(&self.file(name)) {
            return Ok(self.file(name));
        }
        let link = runtime_file(&self.directory, ".link").map_err(|error| self.file_error(error))?;
        match std::os::unix::fs::symlink(&self.directory, &link) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(self.file_error(error)),
            _ => Ok(link.join(name)),
        }
    }

    /// The path of the guard file; `None` where /tmp is unusable, as in a read-only container.
    pub(super) fn guard(&self) -> Option<PathBuf> {
        runtime_file(&self.requested, ".guard").ok()
    }

    /// For root: a directory with a socket that any user may open. Its parent is private, so only processes
    /// that have inherited a descriptor of it can reach that socket, as the workers of gunicorn do.
    pub(super) fn workers_directory(&self) -> Option<PathBuf> {
        let is_possible = cfg!(target_os = "linux") && geteuid().is_root();
        is_possible.then(|| runtime_file(&self.directory, ".workers").ok()).flatten()
    }

    /// Reasons why other processes with the same name may not share this one's locks.
    pub(super) fn warnings(&self, settings: &Settings) -> Vec<String> {
        let requested = self.requested.display();
        let mut warnings = Vec::new();
        if self.directory != self.requested && !settings.is_stateless() {
            warnings.push(format!(
                "{requested} could not be created, so an earlier release has put the locks and the memory in {}, \
                 which the system may clean; move that directory, and name it with --shared PATH, or directory= in Python",
                self.directory.display()
            ));
        }
        let has_conflicting_server = match self.requested.parent() {
            Some(parent) if settings.is_stateless() => files::has_clients(parent),
            _ => self.requested.read_dir().into_iter().flatten().flatten().any(|entry| {
                let is_digest = |name: &[u8]| name.len() == 16 && name.iter().all(u8::is_ascii_hexdigit);
                is_digest(entry.file_name().as_bytes()) && files::has_clients(&entry.path())
            }),
        };
        if has_conflicting_server {
            warnings.push(format!(
                "other processes use the name of {requested} with other settings, and do not share this one's locks; \
                 give all of them the same REDFENCE_NODES and REDFENCE_STORE"
            ));
        }
        warnings
    }
}

fn path_digest(directory: &Path) -> String {
    digest(directory.as_os_str().as_bytes())
}

fn fits_socket_path(socket: &Path) -> bool {
    socket.as_os_str().len() <= MAX_SOCKET_PATH
}

fn is_writable(directory: &Path) -> bool {
    accessat(CWD, directory, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS).is_ok()
}

fn runtime_file(directory: &Path, suffix: &str) -> io::Result<PathBuf> {
    Ok(private_directory(RUNTIME_ROOT, true)?.join(path_digest(directory) + suffix))
}
