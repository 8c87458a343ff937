//! The temporary file of one attempt, `.NAME.redfence-ID`. Python's `_files.attempt` uses the same names.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::snapshot::open_for_reading;
use super::target::directory_of;
use crate::lease::clock::random_bits;

const INFIX: &str = ".redfence-";
const ID_DIGITS: usize = 32;

/// Dropping it deletes the file, unless it was renamed.
#[derive(Debug)]
pub(super) struct Temporary {
    pub(super) file: File,
    target: PathBuf,
    id: String,
}

impl Temporary {
    pub(super) fn create(target: &Path, is_replacement: bool) -> io::Result<Self> {
        let id = format!("{:0ID_DIGITS$x}", random_bits());
        // It gets the mode of an existing file later. The umask decides that of a new one.
        let mode = if is_replacement { 0o600 } else { 0o666 };
        let file = File::options().write(true).create_new(true).mode(mode).open(path_for(target, &id))?;
        Ok(Self { file, target: target.to_owned(), id })
    }

    /// Deletes the other temporary files of the target.
    ///
    /// It tries each ID in the directory under the target's name. Only the file system knows whether `memory.md` and
    /// `MEMORY.md` are one file.
    pub(super) fn delete_others(&self) -> io::Result<()> {
        for entry in fs::read_dir(directory_of(&self.target))? {
            let name = entry?.file_name();
            let Some(id) = id_in(&name).filter(|id| *id != self.id) else { continue };
            match fs::remove_file(path_for(&self.target, id)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Syncs the file, and keeps it open only for reading. After the rename, it would otherwise look like a save in
    /// progress to every other writer. Returns false as [`rename`](Self::rename) does.
    pub(super) fn finish(&mut self) -> io::Result<bool> {
        self.file.sync_all()?;
        let Some(reopened) = open_for_reading(&path_for(&self.target, &self.id))? else { return Ok(false) };
        if !self.is_own(&reopened.metadata()?)? {
            return Ok(false);
        }
        self.file = reopened;
        Ok(true)
    }

    fn is_own(&self, named: &Metadata) -> io::Result<bool> {
        let open = self.file.metadata()?;
        Ok((named.dev(), named.ino()) == (open.dev(), open.ino()))
    }

    /// Returns false if another writer has deleted it, or a tool such as Git has put a copy in its place.
    pub(super) fn rename(&self) -> io::Result<bool> {
        match self.rename_own() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                Err(io::Error::new(error.kind(), "it is mounted alone; mount its directory instead"))
            }
            renamed => renamed,
        }
    }

    fn rename_own(&self) -> io::Result<bool> {
        let path = path_for(&self.target, &self.id);
        if !self.is_own(&path.symlink_metadata()?)? {
            return Ok(false);
        }
        fs::rename(path, &self.target).map(|()| true)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // After a failure, the next update deletes it.
        let _ = fs::remove_file(path_for(&self.target, &self.id));
    }
}

fn path_for(target: &Path, id: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([target.file_name().expect("a resolved path has a name"), INFIX.as_ref(), id.as_ref()]);
    target.with_file_name(name)
}

fn id_in(name: &OsStr) -> Option<&str> {
    let (prefix, id) = name.as_bytes().split_last_chunk::<ID_DIGITS>()?;
    let is_id = prefix.ends_with(INFIX.as_bytes())
        && id.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if is_id { str::from_utf8(id).ok() } else { None }
}
