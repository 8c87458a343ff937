//! The keys of a queue: one record and one index entry for each task.
//!
//! ```text
//! PREFIX task/NAME                          the record: a line of JSON, then the payload
//! PREFIX INDEX.TIME.TIMING.BASE.NONCE/NAME  the entry: an empty value
//! ```
//!
//! The record is authoritative. A change writes a new entry, then the record, then deletes the old
//! entry. Without transactions a crash can leave an extra entry, but never a task without one.

use std::collections::BTreeSet;

use super::super::json::{FormError, decode_with_payload, encode_with_payload};
use super::super::transaction::{has_transactions, read, with_retries};
use super::super::write::Write;
use super::record::{Index, Record, Timing, micros, system_time};
use super::{DeadTask, DeadTasks, TaskCounts, TaskError, TaskQueue};
use crate::memory::{Change, MAX_VALUE_BYTES, StoreError, checked_key};

/// How long an entry may wait for its record before its writer is presumed dead.
const GRACE_MICROS: u64 = 60_000_000;

const COUNT_PAGE: usize = 1000;

pub(super) struct IndexEntry {
    pub(super) id: String,
    pub(super) task: String,
    pub(super) time: u64,
    pub(super) timing: Timing,
    /// The version that the task's record had before the change that wrote this entry.
    pub(super) base_version: u64,
}

impl IndexEntry {
    pub(super) fn parse(key: &str) -> Option<Self> {
        let (id, task) = key.split_once('/')?;
        let mut numbers = id.split('.').skip(1).map(|field| u64::from_str_radix(field, 16).ok());
        let time = numbers.next()??;
        let timing = numbers.next()??;
        let base_version = numbers.next()??;
        Some(Self {
            id: id.to_owned(),
            task: task.to_owned(),
            time,
            timing: Timing::decode(timing),
            base_version,
        })
    }

    /// Whether the task can be claimed. Without a claim, a delay or a backoff, `time` is ignored, because the
    /// producer's clock may be ahead of this process's.
    pub(super) fn is_free(&self, now: u64, respects_backoff: bool) -> bool {
        let is_ignored = matches!(self.timing, Timing::Backoff(_)) && !respects_backoff;
        is_ignored || self.free_at() <= now
    }

    /// The end of the claim, the delay or the backoff, or else 0.
    pub(super) fn free_at(&self) -> u64 {
        match self.timing {
            Timing::Free => 0,
            Timing::Held => self.time,
            Timing::Backoff(duration) => self.time.saturating_add(micros(duration)),
        }
    }

    pub(super) fn cursor(&self) -> String {
        format!("{}/{}", self.id, self.task)
    }
}

impl Index {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Due => "due.",
            Self::Dead => "dead.",
            Self::Done => "done.",
        }
    }
}

impl TaskQueue {
    /// Reads a task's record and its version.
    pub(super) async fn load(&self, task: &str) -> Result<(Option<Record>, u64), TaskError> {
        checked_key(&format!("{}/{task}", self.name))?;
        let (value, version) = read(&self.memory, &self.record_key(task)).await?;
        Ok((value.as_deref().map(decode).transpose()?, version))
    }

    /// The writes that replace version `base_version` of a record.
    pub(super) fn writes_to_save(
        &self,
        task: &str,
        record: &mut Record,
        base_version: u64,
    ) -> Result<Vec<Write>, FormError> {
        let index = record.index.prefix();
        let time = record.time;
        let timing = if record.holder.is_some() { Timing::Held } else { record.timing }.encode();
        let nonce = self.memory.new_operation().0 as u64;
        let old = std::mem::replace(
            &mut record.entry,
            format!("{index}{time:016x}.{timing:x}.{base_version:x}.{nonce:x}"),
        );
        let mut writes = vec![
            Write::set(self.entry_key(&record.entry, task), Vec::new()),
            Write::set(self.record_key(task), encode_with_payload(record, &record.payload)?)
                .expecting(base_version)
                .at_least(u64::from(record.start) + 1),
        ];
        writes.extend((!old.is_empty()).then(|| Write::forget(self.entry_key(&old, task))));
        Ok(writes)
    }

    /// The writes that delete a task.
    pub(super) fn delete(&self, task: &str, record: &Record, version: u64) -> [Write; 2] {
        let entry = self.entry_key(&record.entry, task);
        [Write::forget(self.record_key(task)).expecting(version), Write::forget(entry)]
    }

    pub(super) async fn entries(
        &self,
        index: Index,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<IndexEntry>, StoreError> {
        let prefix = self.index_key(index);
        let after = after.map(|cursor| format!("{}{cursor}", self.prefix));
        let keys =
            with_retries(&self.memory, || self.memory.store().keys(&prefix, after.as_deref(), limit)).await?;
        Ok(keys.iter().filter_map(|key| IndexEntry::parse(key.strip_prefix(&self.prefix)?)).collect())
    }

    /// Reads the record of an entry, unless the entry is obsolete or the record is lost or unreadable.
    pub(super) async fn load_current_record(
        &self,
        entry: &IndexEntry,
    ) -> Result<Option<(Record, u64)>, StoreError> {
        let store = self.memory.store();
        let key = self.record_key(&entry.task);
        let (value, version) = match read(&self.memory, &key).await {
            Err(StoreError::KeyLost { .. }) => {
                tracing::warn!(
                    queue = self.name,
                    task = entry.task,
                    "skipping a task that the store lost; run redfence memory repair-queues"
                );
                return Ok(None);
            }
            other => other?,
        };
        match value.as_deref().map(decode) {
            Some(Ok(record)) if record.entry == entry.id => return Ok(Some((record, version))),
            Some(Err(error)) => {
                tracing::warn!(queue = self.name, task = entry.task, ?error, "skipping an unreadable task");
            }
            _ if version != entry.base_version => {
                let key = self.entry_key(&entry.id, &entry.task);
                with_retries(&self.memory, || store.forget(&key)).await?;
            }
            // The entry's writer is presumed dead, but could still write the record. Rewrite the record
            // unchanged: the new version makes that write fail, and lets the next reader delete the entry.
            _ if self.now().saturating_sub(entry.time) > GRACE_MICROS => {
                let expected = Some(version);
                let operation_id = self.memory.new_operation();
                let change =
                    Change { value: value.as_deref(), fence: None, expected, operation: operation_id };
                with_retries(&self.memory, || store.write(&key, change)).await?;
            }
            _ => {}
        }
        Ok(None)
    }

    pub(super) async fn count_entries(&self) -> Result<TaskCounts, TaskError> {
        if !has_transactions(&self.memory) {
            return self.count_records().await;
        }
        let due = self.count(Index::Due).await?;
        let last_attempts = self.names(Index::Dead, Some(self.cursor_after_now(Index::Dead))).await?.len();
        let dead = self.count(Index::Dead).await?.saturating_sub(last_attempts);
        Ok(TaskCounts { open: due + last_attempts, dead })
    }

    /// The cursor before the first entry whose time is in the future.
    pub(super) fn cursor_after_now(&self, index: Index) -> String {
        self.cursor_at(index, self.now().saturating_add(1))
    }

    /// The cursor before the first entry of this time or a later one.
    pub(super) fn cursor_at(&self, index: Index, time: u64) -> String {
        format!("{}{time:016x}", index.prefix())
    }

    /// Counts by reading each record, because a store without transactions can hold obsolete index entries.
    async fn count_records(&self) -> Result<TaskCounts, TaskError> {
        let mut names = self.names(Index::Due, None).await?;
        names.append(&mut self.names(Index::Dead, None).await?);
        let mut counts = TaskCounts::default();
        for task in names {
            match self.load(&task).await?.0 {
                Some(record) if record.is_dead(self.now()) => counts.dead += 1,
                Some(record) if record.index != Index::Done => counts.open += 1,
                _ => {}
            }
        }
        Ok(counts)
    }

    pub(super) async fn count(&self, index: Index) -> Result<usize, StoreError> {
        let prefix = self.index_key(index);
        let count = with_retries(&self.memory, || self.memory.store().count(&prefix)).await?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    async fn names(&self, index: Index, mut after: Option<String>) -> Result<BTreeSet<String>, StoreError> {
        let mut names = BTreeSet::new();
        loop {
            let page = self.entries(index, after.as_deref(), COUNT_PAGE).await?;
            after = page.get(COUNT_PAGE - 1).map(IndexEntry::cursor);
            names.extend(page.into_iter().map(|entry| entry.task));
            if after.is_none() {
                return Ok(names);
            }
        }
    }

    pub(super) async fn list_dead(&self, after: Option<&str>, limit: usize) -> Result<DeadTasks, TaskError> {
        if after.is_some_and(|cursor| cursor.contains('\0') || IndexEntry::parse(cursor).is_none()) {
            let problem = "after: pass the `next` cursor of the previous page".to_owned();
            return Err(StoreError::Invalid { problem }.into());
        }
        let mut entries = self.entries(Index::Dead, after, limit.saturating_add(1)).await?;
        let now = self.now();
        entries.retain(|entry| entry.time <= now);
        let mut page = DeadTasks::default();
        let mut bytes = 0;
        for (seen, entry) in (1..=limit).zip(&entries) {
            if let Some((record, _)) = self.load_current_record(entry).await? {
                bytes += record.payload.len();
                let attempts = record.attempts();
                let error = record.last_error(now);
                let since = system_time(record.time);
                page.tasks.push(DeadTask {
                    task: entry.task.clone(),
                    payload: record.payload,
                    attempts,
                    error,
                    since,
                });
            }
            page.next = (seen < entries.len()).then(|| entry.cursor());
            if bytes >= MAX_VALUE_BYTES {
                break;
            }
        }
        Ok(page)
    }

    pub(super) fn record_key(&self, task: &str) -> String {
        format!("{}task/{task}", self.prefix)
    }

    pub(super) fn entry_key(&self, id: &str, task: &str) -> String {
        format!("{}{id}/{task}", self.prefix)
    }

    fn index_key(&self, index: Index) -> String {
        format!("{}{}", self.prefix, index.prefix())
    }
}

/// Splits `LENGTH:QUEUE/REST`, which follows the common prefix of all queues.
pub(super) fn split_queue(key: &str) -> Option<(&str, &str)> {
    let (length, rest) = key.split_once(':')?;
    let (name, rest) = rest.split_at_checked(length.parse().ok()?)?;
    Some((name, rest.strip_prefix('/')?))
}

pub(super) fn decode(value: &[u8]) -> Result<Record, FormError> {
    let (mut record, payload): (Record, _) = decode_with_payload(value)?;
    record.payload = payload;
    Ok(record)
}
