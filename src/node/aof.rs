//! The append-only log, which preserves a node's data across restarts.
//!
//! It has the format of Redis's append-only file, so `redis-server` and `redis-check-aof` read it. The
//! changes of one request are enclosed in MULTI and EXEC, so a crash keeps all or none. No reply is sent
//! before the log is synced. An incomplete last record was therefore never acknowledged, and is truncated on
//! opening.
//!
//! A request that changes only wait lists or labels needs no sync of its own. Losing a list affects the order of
//! waiters, who enter it again, and a label only describes a holder. Neither affects mutual exclusion or tokens.
//!
//! The node of a shared server acknowledges some other records without a sync too (`R34`). Its log syncs each page
//! before it begins the next, because a power cut could otherwise keep only the later one.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};

use super::keyspace::Effect;
use super::log_file::LogFile;
use super::reply::{Reply, Resp};
use super::request::RequestParser;
use crate::proto::node::durability::pieces;
use crate::proto::wait::waitlist::scripts::{LIST_PREFIX, TURN_PREFIX};
use crate::sync::{Mutex, RwLock};

/// A log is rewritten when it has grown by this much and has at least doubled.
const REWRITE_GROWTH: u64 = 1 << 20;

/// An open log.
#[derive(Debug)]
pub(crate) struct Log {
    path: PathBuf,
    file: RwLock<LogFile>,
    /// The value of `written` at which the log is rewritten next.
    rewrite_at: AtomicU64,
    /// Bytes written so far.
    written: AtomicU64,
    /// The value of `written` after the latest record that must be on the disk before any reply.
    required: AtomicU64,
    /// Bytes known to be on the disk. The mutex is held during a sync, so that concurrent callers share it.
    synced: Mutex<u64>,
    /// Why a write or a sync has failed. A later record would follow a torn one, and a later sync can report
    /// success for data that the kernel has discarded, so neither is attempted.
    failure: OnceLock<io::Error>,
    /// The value of `written` when the file was opened or rewritten, and its length then.
    base: Mutex<(u64, u64)>,
    /// Whether a holder may depend on a record that is not synced.
    defers_syncs: bool,
}

impl Log {
    /// Opens or creates the log at `path`, and passes every complete command to `redo`. An error from `redo`
    /// means that the log is damaged.
    pub(crate) fn open(path: &Path, redo: impl FnMut(&[Bytes]) -> Result<(), String>) -> io::Result<Self> {
        let mut file = LogFile::lock(path, false)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        // A power cut can extend the file without its data. A whole record ends with a line break, so none is
        // cut.
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let valid_len = replay(&bytes[..end], redo)?;
        if valid_len < bytes.len() {
            tracing::warn!(
                path = %path.display(),
                bytes = bytes.len() - valid_len,
                "truncated an incomplete record at the end of the log"
            );
            file.set_len(valid_len as u64)?;
        }
        file.seek(io::SeekFrom::Start(valid_len as u64))?;
        file.sync_all()?;
        let path = path.canonicalize()?;
        sync_directory(&path);
        Ok(Self {
            path,
            file: RwLock::new(file),
            rewrite_at: AtomicU64::new(REWRITE_GROWTH),
            written: AtomicU64::new(valid_len as u64),
            required: AtomicU64::new(valid_len as u64),
            synced: Mutex::new(valid_len as u64),
            failure: OnceLock::new(),
            base: Mutex::new((valid_len as u64, valid_len as u64)),
            defers_syncs: false,
        })
    }

    /// Prepares for [`Log::append_unsynced`].
    pub(crate) const fn defer_syncs(&mut self) {
        self.defers_syncs = true;
    }

    /// Fails if an earlier write or sync has.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string())))
    }

    fn unless_failed(&self, operation: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        self.check()?;
        if let Err(error) = operation(&self.file.read()) {
            let _ = self.failure.set(error);
        }
        self.check()
    }

    /// Writes the changes of one request. They are durable only after [`Log::sync`].
    pub(crate) fn append(&self, effects: Vec<Effect>) -> io::Result<()> {
        let needs_sync = !effects.iter().all(is_advisory);
        self.append_unsynced(effects)?;
        if needs_sync {
            self.require_all();
        }
        Ok(())
    }

    /// Writes the changes of one request, whose reply needs no sync. No other append may run concurrently.
    pub(crate) fn append_unsynced(&self, effects: Vec<Effect>) -> io::Result<()> {
        let mut out = encode(effects)?;
        if !self.defers_syncs {
            return self.write(&out);
        }
        for piece in pieces(self.offset(self.written.load(Ordering::Acquire)), out.len()) {
            if piece.follows_sync {
                self.require_all();
                self.sync()?;
            }
            self.write(&out.split_to(piece.len))?;
        }
        Ok(())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.unless_failed(|mut file| file.write_all(bytes))?;
        self.written.fetch_add(bytes.len() as u64, Ordering::Release);
        Ok(())
    }

    /// Makes every later reply depend on all that is written by now.
    pub(crate) fn require_all(&self) {
        self.required.fetch_max(self.written.load(Ordering::Acquire), Ordering::Release);
    }

    /// The offset in the present file at which `written` had this value, or else the file's first length.
    fn offset(&self, position: u64) -> u64 {
        let (written, length) = *self.base.lock();
        length + position.saturating_sub(written)
    }

    /// Replaces a large log by `contents`, the commands that rebuild the data. No append may run
    /// concurrently. After a failure the old log stays in use.
    pub(crate) fn compact(&self, contents: impl FnOnce() -> Vec<Effect>) {
        let written = self.written.load(Ordering::Acquire);
        if written < self.rewrite_at.load(Ordering::Relaxed) || self.failure.get().is_some() {
            return;
        }
        let size = self.rewrite(contents()).unwrap_or_else(|error| {
            tracing::warn!(path = %self.path.display(), %error, "the log could not be compacted");
            0
        });
        self.rewrite_at.store(written + size.max(REWRITE_GROWTH), Ordering::Relaxed);
    }

    /// Returns the size of the new log.
    fn rewrite(&self, contents: Vec<Effect>) -> io::Result<u64> {
        let out = encode(contents)?;
        let mut temporary = self.path.clone();
        temporary.as_mut_os_string().push(".rewrite");
        let mut current = self.file.write();
        // Another user may have put a symbolic link at the temporary path.
        let _ = std::fs::remove_file(&temporary);
        let mut file = LogFile::lock(&temporary, true)?;
        let old = current.metadata()?;
        file.set_permissions(old.permissions())?;
        // Root may be writing another user's log. Other users cannot change the owner, and need not.
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt, fchown};
            let _ = fchown(&*file, Some(old.uid()), Some(old.gid()));
        }
        // A partial copy would keep a nearly full disk full.
        file.write_all(&out).and_then(|()| file.sync_all()).inspect_err(|_| {
            let _ = std::fs::remove_file(&temporary);
        })?;
        std::fs::rename(&temporary, &self.path)?;
        sync_directory(&self.path);
        *current = file;
        *self.base.lock() = (self.written.load(Ordering::Acquire), out.len() as u64);
        Ok(out.len() as u64)
    }

    /// How many bytes of the file are known to be on the disk.
    pub(super) fn synced_len(&self) -> u64 {
        self.offset(*self.synced.lock())
    }

    /// Whether everything that a reply depends on is on the disk already.
    pub(crate) fn is_synced(&self) -> bool {
        // A sync in progress counts as not synced, so that the caller waits for it.
        self.synced.try_lock().is_some_and(|synced| *synced >= self.required.load(Ordering::Acquire))
    }

    /// Returns when everything that a reply depends on, and was written before the call, is on the disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let wanted = self.required.load(Ordering::Acquire);
        let mut synced = self.synced.lock();
        if *synced < wanted {
            let reached = self.written.load(Ordering::Acquire);
            self.unless_failed(File::sync_data)?;
            *synced = reached;
        }
        Ok(())
    }
}

impl Drop for Log {
    /// After a failure, removes what was never synced. The next node would otherwise read it from the page
    /// cache, and acknowledge records that follow a gap on the disk. If holders depend on those records, they are
    /// written again instead, so that the next node's first sync covers them.
    fn drop(&mut self) {
        if self.failure.get().is_none() {
            return;
        }
        let synced_len = self.synced_len();
        let file = self.file.get_mut();
        if self.defers_syncs {
            let _ = write_again(file, synced_len);
        } else {
            let _ = file.set_len(synced_len);
        }
    }
}

/// Overwrites the file from `start` with its own bytes. After a failed sync, the kernel takes them for synced.
fn write_again(file: &mut File, start: u64) -> io::Result<()> {
    let mut bytes = Vec::new();
    file.seek(io::SeekFrom::Start(start))?;
    file.read_to_end(&mut bytes)?;
    file.seek(io::SeekFrom::Start(start))?;
    file.write_all(&bytes)
}

/// Whether no guarantee depends on this change. An effect names at most one key, after its command.
pub(super) fn is_advisory(effect: &Effect) -> bool {
    let has_prefix = |prefix: &str| effect.get(1).is_some_and(|key| key.starts_with(prefix.as_bytes()));
    [LIST_PREFIX, TURN_PREFIX, "redfence:label:"].into_iter().any(has_prefix)
}

/// Makes a directory entry durable. Folders that cannot be opened (not Unix) are synced by the system.
fn sync_directory(path: &Path) {
    if let Some(folder) = path.parent() {
        File::open(folder).and_then(|folder| folder.sync_all()).unwrap_or_default();
    }
}

fn encode(effects: Vec<Effect>) -> io::Result<BytesMut> {
    let transaction = effects.len() > 1;
    let frame = |name: &'static [u8]| vec![Bytes::from_static(name)];
    let head = frame(b"MULTI");
    let tail = frame(b"EXEC");
    let all = transaction.then_some(head).into_iter().chain(effects).chain(transaction.then_some(tail));
    let mut out = BytesMut::new();
    for effect in all {
        let words = effect.into_iter().map(Reply::Bulk).collect();
        Reply::Array(words)
            .encode(Resp::V2, &mut out)
            .map_err(|error| io::Error::other(error.to_string()))?;
    }
    Ok(out)
}

fn corrupt(at: usize, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("log damaged at byte {at}: {why}"))
}

/// Replays every complete command or transaction. Returns the offset at which the last one ends.
fn replay(bytes: &[u8], mut redo: impl FnMut(&[Bytes]) -> Result<(), String>) -> io::Result<usize> {
    let mut requests = RequestParser::default();
    let mut input = BytesMut::from(bytes);
    let mut valid_len = 0;
    let mut transaction: Option<Vec<Vec<Bytes>>> = None;
    while let Some(words) = requests.next(&mut input).map_err(|error| corrupt(valid_len, &error.0))? {
        let mut redo = |words: &[Bytes]| redo(words).map_err(|why| corrupt(valid_len, &why));
        match (words[0].to_ascii_uppercase().as_slice(), &mut transaction) {
            (b"MULTI", None) => transaction = Some(Vec::new()),
            (b"EXEC", Some(_)) => {
                transaction.take().into_iter().flatten().try_for_each(|words| redo(&words))?
            }
            (_, Some(waiting)) => waiting.push(words),
            (_, None) => redo(&words)?,
        }
        if transaction.is_none() {
            valid_len = bytes.len() - input.len();
        }
    }
    Ok(valid_len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::node::durability::PAGE_BYTES;
    use crate::proto::node::keys::NODE_RECORD;
    use crate::proto::node::lua::{INDEX, TOMBSTONE_PREFIX};

    fn words(text: &str) -> Effect {
        text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    fn reopen(path: &Path) -> (Log, Vec<String>) {
        let mut found = Vec::new();
        let log = Log::open(path, |words| {
            found.push(words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" "));
            Ok(())
        });
        (log.unwrap(), found)
    }

    #[test]
    fn only_a_record_that_changes_nothing_but_wait_lists_and_labels_needs_no_sync() {
        let folder = tempfile::tempdir().unwrap();
        let (log, _) = reopen(&folder.path().join("log"));
        let waiter = || words("ZADD redfence:waiters:x 1 w");
        log.append(vec![waiter(), words("SET redfence:turn:x w"), words("SET redfence:label:o me")]).unwrap();
        assert!(log.is_synced());
        let raise = format!("HSET {NODE_RECORD} vote 7");
        let tombstone = format!("SET {TOMBSTONE_PREFIX}owner released");
        let listing = format!("ZADD {INDEX} 1 x");
        for other in ["SET x owner", "DEL x", "FLUSHALL", &raise, &tombstone, &listing] {
            log.append(vec![waiter(), words(other)]).unwrap();
            assert!(!log.is_synced(), "{other}");
            log.sync().unwrap();
        }
    }

    #[test]
    fn a_reopened_log_replays_its_records() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let (log, found) = reopen(&path);
        assert_eq!(found, [""; 0]);
        log.append(vec![words("SET a 1")]).unwrap();
        log.append(vec![words("SET b 2"), words("DEL a")]).unwrap();
        assert!(!log.is_synced());
        log.sync().unwrap();
        assert!(log.is_synced());
        drop(log);
        assert_eq!(reopen(&path).1, ["SET a 1", "SET b 2", "DEL a"]);
    }

    #[test]
    fn an_incomplete_last_transaction_is_truncated_at_any_offset() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let (log, _) = reopen(&path);
        log.append(vec![words("SET a 1")]).unwrap();
        let first = std::fs::metadata(&path).unwrap().len();
        log.append(vec![words("SET b 2"), words("DEL a")]).unwrap();
        drop(log);
        let bytes = std::fs::read(&path).unwrap();
        for cut in usize::try_from(first).unwrap()..bytes.len() {
            std::fs::write(&path, &bytes[..cut]).unwrap();
            let (log, found) = reopen(&path);
            assert_eq!(found, ["SET a 1"], "cut at {cut}");
            assert_eq!(std::fs::metadata(&path).unwrap().len(), first, "cut at {cut}");
            log.append(vec![words("SET c 3")]).unwrap();
            drop(log);
            assert_eq!(reopen(&path).1, ["SET a 1", "SET c 3"], "cut at {cut}");
        }
    }

    #[test]
    fn zeros_at_the_end_are_cut_and_every_whole_record_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let first = encode(vec![words("SET a \0\0")]).unwrap();
        let second = encode(vec![words("SET b 2"), words("DEL a")]).unwrap();
        for cut in 0..=second.len() {
            std::fs::write(&path, [&first[..], &second[..cut], &[0; 200]].concat()).unwrap();
            let (kept, length) = if cut == second.len() { (3, first.len() + cut) } else { (1, first.len()) };
            assert_eq!(reopen(&path).1, ["SET a \0\0", "SET b 2", "DEL a"][..kept], "cut at {cut}");
            assert_eq!(std::fs::read(&path).unwrap().len(), length, "cut at {cut}");
        }
        // Records after the zeros may have been acknowledged.
        let damaged = [&first[..], &[0; 200], &second[..]].concat();
        std::fs::write(&path, &damaged).unwrap();
        assert_eq!(Log::open(&path, |_| Ok(())).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(std::fs::read(&path).unwrap(), damaged);
    }

    #[test]
    fn a_failed_log_takes_no_more_records_and_keeps_the_synced_ones() {
        for rewrites in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("log");
            let (log, _) = reopen(&path);
            log.append(vec![words("SET a 1")]).unwrap();
            if rewrites {
                log.append(vec![words("SET a 1")]).unwrap();
                log.rewrite(vec![words("SET a 1")]).unwrap();
            }
            log.append(vec![words("SET b 2")]).unwrap();
            log.sync().unwrap();
            log.append(vec![words("SET unsynced 3")]).unwrap();
            log.unless_failed(|_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
            assert_eq!(log.append(vec![words("SET late 4")]).unwrap_err().kind(), io::ErrorKind::StorageFull);
            assert_eq!(log.sync().unwrap_err().kind(), io::ErrorKind::StorageFull);
            drop(log);
            assert_eq!(reopen(&path).1, ["SET a 1", "SET b 2"], "rewrites: {rewrites}");
        }
    }

    #[test]
    fn a_failed_log_keeps_the_records_that_were_acknowledged_without_a_sync() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let (mut log, _) = reopen(&path);
        log.defer_syncs();
        log.append_unsynced(vec![words("SET held 1")]).unwrap();
        assert!(log.is_synced());
        let tear = |mut file: &File| file.write_all(b"*3\r\n$3").and(Err(io::ErrorKind::StorageFull.into()));
        log.unless_failed(tear).unwrap_err();
        drop(log);
        assert_eq!(reopen(&path).1, ["SET held 1"]);
    }

    #[test]
    fn a_log_that_defers_syncs_has_synced_all_but_its_last_page() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let (mut log, _) = reopen(&path);
        log.defer_syncs();
        let page = PAGE_BYTES as u64;
        let mut records = Vec::new();
        // Some records are longer than a page.
        for len in (1..3 * PAGE_BYTES).step_by(401) {
            records.push(format!("SET a {}", "x".repeat(len)));
            log.append_unsynced(vec![words(&records[records.len() - 1])]).unwrap();
            let last_page = (std::fs::metadata(&path).unwrap().len() - 1) / page * page;
            assert_eq!(log.synced_len(), last_page, "after a value of {len} bytes");
            // The pages of a rewritten log count from the start of the new file.
            if len == 1 + 401 * 10 {
                records = vec!["SET b 1".to_owned()];
                log.rewrite(vec![words("SET b 1")]).unwrap();
            }
        }
        drop(log);
        assert_eq!(reopen(&path).1, records);
    }

    #[test]
    fn damage_before_the_last_record_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        std::fs::write(&path, b"*1\r\n+oops\r\n*1\r\n$4\r\nPING\r\n").unwrap();
        let error = Log::open(&path, |_| Ok(())).unwrap_err();
        assert_eq!(error.to_string(), "log damaged at byte 0: expected '$', got '+'");
    }

    #[test]
    fn two_nodes_cannot_share_a_log() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let _first = reopen(&path);
        let error = Log::open(&path, |_| Ok(())).unwrap_err();
        assert_eq!(error.to_string(), "another node uses this log");
    }

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_a_closed_log_locked() {
        for rewrites in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("log");
            let (log, _) = reopen(&path);
            log.append(vec![words("SET a 1")]).unwrap();
            if rewrites {
                log.rewrite(vec![words("SET a 1")]).unwrap();
            }
            // A child process has such a copy between its fork and its exec.
            let _inherited = log.file.read().try_clone().unwrap();
            assert_eq!(Log::open(&path, |_| Ok(())).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
            drop(log);
            assert_eq!(reopen(&path).1, ["SET a 1"], "rewrites: {rewrites}");
        }
    }
}
