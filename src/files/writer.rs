//! Performs the steps of an update that use the file system (R30). They block the thread.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use redfence_proto::memory::file::{Event, FileUpdate, Step};

use super::snapshot::{OpenForWriting, Snapshot};
use super::target::{check_resolved, directory_of};
use super::temporary::Temporary;
use crate::lease::Lease;

pub(super) struct Writer {
    pub(super) update: FileUpdate,
    pub(super) own_lease: Option<Lease>,
    pub(super) callers_leases: Vec<Lease>,
    /// What was being done when a step failed, and the cause.
    pub(super) failure: Option<(&'static str, io::Error)>,
    /// Whether the latest read has found the file open for writing.
    pub(super) was_open: bool,
    path: PathBuf,
    temporary: Option<Temporary>,
    old: Option<Snapshot>,
    new: Vec<u8>,
}

impl Writer {
    /// `path` is resolved.
    pub(super) const fn new(path: PathBuf, update: FileUpdate) -> Self {
        Self {
            update,
            own_lease: None,
            callers_leases: Vec::new(),
            failure: None,
            was_open: false,
            path,
            temporary: None,
            old: None,
            new: Vec::new(),
        }
    }

    pub(super) fn old_content(&self) -> Option<&[u8]> {
        self.old.as_ref().map(|old| &old.content[..])
    }

    /// Takes the function's result, and returns the event for it.
    pub(super) fn computed(&mut self, new: Vec<u8>) -> Event {
        self.new = new;
        if self.old_content() == Some(&self.new) { Event::Kept } else { Event::Ready }
    }

    /// Performs the current step. Returns false if it is not one of the file system.
    pub(super) fn advance(&mut self) -> bool {
        let ready = |()| Event::Ready;
        let (action, result) = match self.update.step() {
            Step::Read => ("read", self.read()),
            Step::Create => ("create a temporary file beside", self.create().map(ready)),
            Step::Fence => {
                ("delete the other temporary files of", self.temporary().delete_others().map(ready))
            }
            Step::Write => ("write", self.write().map(ready)),
            Step::SyncFile => ("write", self.finish().map(ready_or_conflict)),
            Step::Compare => ("read", self.compare()),
            Step::Rename => ("replace", self.temporary().rename().map(ready_or_conflict)),
            Step::SyncDirectory => {
                ("sync the directory of", sync_directory(directory_of(&self.path)).map(ready))
            }
            Step::Discard => {
                self.temporary = None;
                ("delete the temporary file of", Ok(Event::Ready))
            }
            _ => return false,
        };
        let event = result.unwrap_or_else(|error| {
            self.failure = Some((action, error));
            Event::Failed
        });
        self.update.handle(event);
        true
    }

    fn read(&mut self) -> io::Result<Event> {
        check_resolved(&self.path)?;
        let Ok(old) = self.read_saved()? else { return Ok(Event::Conflict) };
        self.old = old;
        Ok(Event::Ready)
    }

    fn read_saved(&mut self) -> io::Result<Result<Option<Snapshot>, OpenForWriting>> {
        let read = Snapshot::read_saved(&self.path)?;
        self.was_open = read.is_err();
        Ok(read)
    }

    fn create(&mut self) -> io::Result<()> {
        check_resolved(&self.path)?;
        self.temporary = Some(Temporary::create(&self.path, self.old.is_some())?);
        Ok(())
    }

    fn write(&self) -> io::Result<()> {
        let mut file = &self.temporary().file;
        file.write_all(&self.new)?;
        let Some(old) = &self.old else { return Ok(()) };
        old.check_writable(&self.path)?;
        old.copy_metadata_to(file)
    }

    fn finish(&mut self) -> io::Result<bool> {
        self.temporary.as_mut().expect("this step follows its creation").finish()
    }

    fn compare(&mut self) -> io::Result<Event> {
        let is_unchanged = self.read_saved()?.is_ok_and(|current| current == self.old);
        match self.callers_leases.iter().all(Lease::is_held) {
            true => Ok(ready_or_conflict(is_unchanged && self.own_lease.as_ref().is_none_or(Lease::is_held))),
            false => Ok(Event::LeaseEnded),
        }
    }

    fn temporary(&self) -> &Temporary {
        self.temporary.as_ref().expect("this step follows its creation")
    }
}

const fn ready_or_conflict(has_succeeded: bool) -> Event {
    if has_succeeded { Event::Ready } else { Event::Conflict }
}

/// Like PostgreSQL, it accepts that some file systems cannot sync a directory.
fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}
