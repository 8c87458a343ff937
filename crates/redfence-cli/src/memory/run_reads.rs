//! The versions that the commands of a script have read under `redfence run`, which its writes state.
//!
//! Each command is a process of its own, so each run keeps them in its directory, in one file for each store and key.
//! A read counts in every enclosing run, and a write states the version of the nearest run that has one.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use redfence::memory::StoreUrl;
use redfence_proto::memory::read_version::{Rank, ReadVersion};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::exit::Exit;
use crate::failure::Failure;

/// The reads of one store under the enclosing runs. Without such a run, it remembers nothing.
pub(super) struct RunReads {
    /// The nearest first. `None` is a run that has no directory.
    folders: Vec<Option<PathBuf>>,
    store: Vec<u8>,
}

/// The content of a file.
#[derive(Serialize, Deserialize)]
struct Record {
    version: u64,
    yields_to_hit: bool,
}

impl RunReads {
    pub(super) fn new(folders: Vec<Option<PathBuf>>, url: &StoreUrl, redis_prefix: &str) -> Self {
        let store = match url {
            // The script may change its directory between two commands.
            StoreUrl::Sqlite(path) => {
                path.canonicalize().unwrap_or_else(|_| path.clone()).into_os_string().into_encoded_bytes()
            }
            StoreUrl::Redis(url) => format!("{url}\0{redis_prefix}").into_bytes(),
            StoreUrl::Postgres(url) => url.clone().into_bytes(),
            _ => Vec::new(),
        };
        Self { folders, store }
    }

    /// The version that a write of `key` must state.
    pub(super) fn version(&self, key: &str) -> Result<Option<u64>, Failure> {
        for folder in self.folders.iter().flatten() {
            if let Some(read) = load(&self.file(folder, key)).map_err(unusable)? {
                return Ok(Some(read.version()));
            }
        }
        Ok(None)
    }

    /// Call this before the value is printed, because a command that computes from it may already be waiting.
    pub(super) fn note_read(&self, key: &str, version: u64, rank: Rank) -> Result<(), Failure> {
        for folder in &self.folders {
            let folder =
                folder.as_deref().ok_or_else(|| unusable(io::Error::other("the run has no directory")))?;
            let _lock = lock(folder).map_err(unusable)?;
            let file = self.file(folder, key);
            let mut read = load(&file).map_err(unusable)?.unwrap_or(ReadVersion::new(version, rank));
            read.note_read(version, rank);
            save(folder, &file, read).map_err(unusable)?;
        }
        Ok(())
    }

    /// Lets later writes build on one that has stated the version `based_on`, if any.
    pub(super) fn note_write(&self, key: &str, based_on: Option<u64>, created: u64) {
        self.change(key, |read| {
            if based_on == Some(read.version()) {
                read.note_write(created);
            } else {
                read.note_own_change(created);
            }
        });
    }

    pub(super) fn note_refusal(&self, key: &str) {
        self.change(key, ReadVersion::note_refusal);
    }

    /// The versions of a forgotten key start again.
    pub(super) fn forget(&self, key: &str) {
        for folder in self.folders.iter().flatten() {
            let _ = std::fs::remove_file(self.file(folder, key));
        }
    }

    /// Changes the records that exist. One that stays as it was refuses writes until the key is read again.
    fn change(&self, key: &str, change: impl Fn(&mut ReadVersion)) {
        for folder in self.folders.iter().flatten() {
            let Ok(_lock) = lock(folder) else { continue };
            let file = self.file(folder, key);
            if let Ok(Some(mut read)) = load(&file) {
                change(&mut read);
                let _ = save(folder, &file, read);
            }
        }
    }

    fn file(&self, folder: &Path, key: &str) -> PathBuf {
        let digest = Sha256::new().chain_update(&self.store).chain_update([0]).chain_update(key).finalize();
        let name: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        folder.join(format!("read-{name}.json"))
    }
}

/// Makes parallel commands change a run's records one at a time, so that a hit cannot replace a `get`.
fn lock(folder: &Path) -> io::Result<File> {
    let file = File::options().create(true).truncate(false).write(true).open(folder.join("reads.lock"))?;
    file.lock()?;
    Ok(file)
}

fn load(file: &Path) -> io::Result<Option<ReadVersion>> {
    let Record { version, yields_to_hit } = match std::fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        content => serde_json::from_slice(&content?)?,
    };
    Ok(Some(ReadVersion::from_record(version, yields_to_hit)))
}

/// Replaces the file atomically, because the script's commands can run in parallel.
fn save(folder: &Path, file: &Path, read: ReadVersion) -> io::Result<()> {
    let record = Record { version: read.version(), yields_to_hit: read.yields_to_hit() };
    let mut next = tempfile::NamedTempFile::new_in(folder)?;
    next.write_all(&serde_json::to_vec(&record)?)?;
    next.persist(file)?;
    Ok(())
}

fn unusable(error: io::Error) -> Failure {
    Failure::new(Exit::Configuration, format!("the enclosing redfence run cannot remember what is read: {error}")).next(
        "give the run a writable TMPDIR, and keep its user for this command; to read and write without that protection, \
         use env -u REDFENCE_ENCLOSING_FENCES",
    )
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn parallel_commands_lose_no_change_of_a_record() {
        let folder = tempfile::tempdir().unwrap();
        let reads = RunReads { folders: vec![Some(folder.path().to_owned())], store: Vec::new() };
        assert!(reads.note_read("k", 0, Rank::Plain).is_ok());
        let advance = || reads.change("k", |read| read.note_write(read.version() + 1));
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| (0..50).for_each(|_| advance()));
            }
        });
        assert_matches!(reads.version("k"), Ok(Some(400)));
    }
}
