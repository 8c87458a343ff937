//! Lists the open tasks of a queue by name.
//!
//! The listing reads the records, not the indexes: a record keeps its key while its task is claimed
//! and given back, so no task moves between pages.

use std::time::SystemTime;

use super::super::transaction::with_retries;
use super::index::{IndexEntry, decode};
use super::record::{Index, Record, Timing, system_time};
use super::{TaskError, TaskQueue};
use crate::memory::{Entry, Query, StoreError};

/// The maximum number of records that one page examines, including those of completed and dead tasks.
const MAX_EXAMINED: usize = 10_000;

/// The maximum number of records in one reply from the store.
const CHUNK_SIZE: usize = 1000;

/// The total size of the payloads on a page. The first task is returned whatever its size.
const PAGE_BYTES: usize = 4 << 20;

/// A task that is waiting or claimed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct OpenTask {
    /// The name of the task.
    pub task: String,
    /// The payload it was added with.
    pub payload: Vec<u8>,
    /// How often it was claimed, apart from [interrupted](TaskQueue::interrupt) claims.
    pub claims: u32,
    /// Why its latest failed attempt failed, if that is known.
    pub error: Option<String>,
    /// The number of the claim of `holder`.
    pub number: Option<u32>,
    /// Whether the latest claim is still in force, by this machine's wall clock.
    pub claimed: bool,
    /// The holder of the latest claim, unless it was given back. The holder of an expired claim can
    /// still complete the task until it is claimed again.
    pub holder: Option<String>,
    /// When the claim of `holder` expires or expired, at the latest in the year 2200.
    pub claimed_until: Option<SystemTime>,
    /// When the task can be claimed, if it was added or given back with a delay that has not passed.
    pub delayed_until: Option<SystemTime>,
    /// When it was added, claimed or given back, or its claim expired. Releases before 0.7.0 did not record that.
    pub since: Option<SystemTime>,
}

/// One page of open tasks, in the byte order of their names.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct OpenTasks {
    /// The tasks on this page.
    pub tasks: Vec<OpenTask>,
    /// The name to continue after, if there may be more.
    pub next: Option<String>,
}

impl TaskQueue {
    /// Lists the tasks that are waiting or claimed and whose names sort after `after`: at most `limit`,
    /// and fewer if their payloads exceed 4 MiB. It claims nothing and is not a snapshot.
    ///
    /// A call examines at most 10,000 tasks, including completed ones that were not purged, so a page
    /// can be empty. Continue with [`OpenTasks::next`] until it is `None`.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails or `limit` is 0.
    pub async fn list_open(&self, after: Option<&str>, limit: usize) -> Result<OpenTasks, TaskError> {
        if limit == 0 {
            return Err(StoreError::Invalid { problem: "limit: use at least 1".to_owned() }.into());
        }
        self.prepare().await?;
        let mut listing = Query::prefix(self.record_key("")).max_bytes(PAGE_BYTES);
        listing.after = after.map(|task| self.record_key(task));
        listing.limit = limit.saturating_add(1).min(CHUNK_SIZE);
        let mut page = OpenTasks::default();
        let mut examined = 0;
        let mut bytes = 0;
        loop {
            let found = with_retries(&self.memory, || self.memory.store().search(&listing)).await?;
            for Entry { key, value, .. } in &found.entries {
                let name = &key[listing.prefix.len()..];
                if let Some(task) = self.open_task(name, value) {
                    bytes += task.payload.len();
                    if page.tasks.len() == limit || (bytes > PAGE_BYTES && !page.tasks.is_empty()) {
                        return Ok(page);
                    }
                    page.tasks.push(task);
                }
                page.next = Some(name.to_owned());
            }
            examined += found.entries.len();
            if !found.more {
                return Ok(OpenTasks { next: None, ..page });
            }
            if examined >= MAX_EXAMINED {
                return Ok(page);
            }
            listing.after = found.entries.last().map(|entry| entry.key.clone());
            listing.limit = CHUNK_SIZE.min(MAX_EXAMINED - examined);
        }
    }

    pub(super) fn open_task(&self, task: &str, value: &[u8]) -> Option<OpenTask> {
        let skip = |error: &_| tracing::warn!(queue = self.name, task, ?error, "skipping an unreadable task");
        OpenTask::of(task, decode(value).inspect_err(skip).ok()?, self.now())
    }
}

impl OpenTask {
    /// `None` if the task is completed or dead.
    pub(super) fn of(task: &str, record: Record, now: u64) -> Option<Self> {
        if record.index == Index::Done || record.is_dead(now) {
            return None;
        }
        let claims = record.attempts();
        let error = record.last_error(now);
        let since = record.since(now);
        let Record { payload, claims: latest, holder, time, entry, .. } = record;
        let held = IndexEntry::parse(&format!("{entry}/")).is_some_and(|entry| entry.timing == Timing::Held);
        let until = system_time(time);
        Some(Self {
            task: task.to_owned(),
            payload,
            claims,
            error,
            number: holder.is_some().then_some(latest),
            claimed: holder.is_some() && time > now,
            claimed_until: holder.is_some().then_some(until),
            delayed_until: (held && holder.is_none() && time > now).then_some(until),
            holder,
            since,
        })
    }
}
