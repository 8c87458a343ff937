//! Forgets keys that have stayed removed for a given time.
//!
//! A key that was removed or has expired keeps its version and its marks, so that a late writer is still refused. No
//! age makes it safe to drop them, because a reader of the old key could overwrite a new key of the same name and
//! version. Forgetting is therefore only for names that are never used again.
//!
//! No store records when a key was removed. One run notes the removed keys with their versions, in reserved keys of
//! the store. A later run forgets the keys that still have those versions, and then makes new notes.

use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;

pub use crate::memory::store::removed_scan::RemovedKeys;
use crate::memory::store::removed_scan::SCAN_SIZE;
use crate::memory::{
    Committed, Entry, Expiry, Fetch, Put, RESERVED, Read, Store, StoreError, is_reserved, new_operation,
};

/// How many keys one transaction forgets.
const BATCH_SIZE: usize = 100;

/// What a run has done so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// Keys that were forgotten.
    pub forgotten: u64,
    /// Noted keys that were left alone, because they have changed or are reserved.
    pub skipped: u64,
    /// Keys that this run has noted.
    pub noted: u64,
    /// How long the current notes must still wait, if there are any.
    pub due_in: Option<Duration>,
}

/// Whether this key is one of the notes, which mean nothing in another store.
pub(in crate::memory) fn is_note(key: &str) -> bool {
    key.strip_prefix(RESERVED).is_some_and(|name| name.starts_with("removed-keys/"))
}

/// Forgets the keys below `prefix` that an earlier run noted at least `removed_for` ago. If no notes remain, notes the
/// keys that are removed now. An interrupted run can be repeated.
///
/// # Errors
/// If the prefix is empty or reserved, or the store fails.
pub async fn forget(
    store: &dyn Store,
    prefix: &str,
    removed_for: Duration,
    progress: &mut (dyn FnMut(&Report) + Send),
) -> Result<Report, StoreError> {
    if prefix.is_empty() || is_reserved(prefix) {
        let problem = "the prefix of keys to forget must not be empty or reserved".to_owned();
        return Err(StoreError::Invalid { problem });
    }
    // The length keeps the notes of `a` apart from those of `a/b`.
    let notes = format!("{RESERVED}removed-keys/{}/{prefix}/", prefix.len());
    let now = store_time(store).await?;
    let mut report = Report::default();
    let mut after = None;
    while let Some(name) = store.keys(&notes, after.as_deref(), 1).await?.pop() {
        if let Read::Value { value: note, .. } = store.fetch(&name, Fetch::default()).await? {
            let age = now.duration_since(written_at(&note)?).unwrap_or_default();
            if age < removed_for {
                report.due_in = report.due_in.max(Some(removed_for - age));
            } else {
                forget_noted(store, &note, &mut report).await?;
                progress(&report);
            }
        }
        after = Some(name);
    }
    if report.due_in.is_none() {
        note_removed(store, prefix, &notes, &mut report, progress).await?;
        report.due_in = (report.noted > 0).then_some(removed_for);
    }
    Ok(report)
}

async fn note_removed(
    store: &dyn Store,
    prefix: &str,
    notes: &str,
    report: &mut Report,
    progress: &mut (dyn FnMut(&Report) + Send),
) -> Result<(), StoreError> {
    // An expired value counts as removed only once the store has purged it.
    while store.purge_expired(SCAN_SIZE).await? == SCAN_SIZE {}
    let mut cursor = None;
    loop {
        let step = store.scan_removed(prefix, cursor.as_deref()).await?;
        for keys in step.keys.chunks(SCAN_SIZE / 2) {
            let operation_id = new_operation();
            let name = format!("{notes}{:032x}", operation_id.0);
            let note = serde_json::to_vec(keys).expect("strings and numbers are valid JSON");
            store.commit(&[Put::set(&name, &note)], operation_id).await?;
            report.noted += keys.len() as u64;
        }
        progress(report);
        cursor = step.cursor;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

/// Forgets the unchanged keys of a note, and then the note.
async fn forget_noted(store: &dyn Store, note: &Entry, report: &mut Report) -> Result<(), StoreError> {
    let keys: Vec<(String, u64)> = serde_json::from_slice(&note.value).map_err(|_| damaged(note))?;
    for batch in keys.chunks(BATCH_SIZE) {
        let reads = try_join_all(batch.iter().map(|(key, _)| store.read(key, None))).await?;
        let mut puts = Vec::new();
        for ((key, noted), read) in batch.iter().zip(reads) {
            match read {
                // The version alone would not show that the key has no value, if someone has forgotten and reused it.
                Read::Missing { version } if version == *noted => {
                    puts.push(Put::forget(key).expecting(version).yielding());
                }
                // An interrupted or concurrent run has forgotten it.
                Read::Missing { version: 0 } => {}
                _ => report.skipped += 1,
            }
        }
        loop {
            let (index, has_changed) = match store.commit(&puts, new_operation()).await? {
                Committed::Conflict { index, version, .. } => (index, version > 0),
                Committed::Reserved { index } => (index, true),
                _ => break,
            };
            let _ = puts.remove(index);
            report.skipped += u64::from(has_changed);
        }
        report.forgotten += puts.len() as u64;
    }
    store.forget(&note.key).await
}

/// The time on the store's clock, which also dates the notes. Runs may start on different machines.
async fn store_time(store: &dyn Store) -> Result<SystemTime, StoreError> {
    let key = format!("{RESERVED}removed-keys/clock");
    let put = Put::set(&key, b"").expiry(Expiry::After(Duration::from_hours(1)));
    store.commit(&[put], new_operation()).await?;
    match store.fetch(&key, Fetch::default()).await? {
        Read::Value { value: entry, .. } => written_at(&entry),
        _ => Err(damaged(&Entry::new(key, Vec::new(), 0))),
    }
}

fn written_at(entry: &Entry) -> Result<SystemTime, StoreError> {
    entry.updated_at.ok_or_else(|| damaged(entry))
}

fn damaged(entry: &Entry) -> StoreError {
    StoreError::Invalid { problem: format!("the record {:?} is damaged", entry.key) }
}
