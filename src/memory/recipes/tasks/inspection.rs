//! Finds queues, claimed tasks and payloads without reading every record.

use std::collections::HashSet;

use super::super::transaction::{read, with_retries};
use super::index::{IndexEntry, split_queue};
use super::record::{Index, MAX_BACKOFF, Timing, micros, system_time};
use super::{OpenTask, TaskError, TaskQueue};
use crate::memory::{RESERVED, SharedMemory, StoreError};

/// The names of all queues that have a task, including a completed one. Each costs one request.
///
/// # Errors
/// [`TaskError::Memory`] if the store fails.
pub async fn queue_names(memory: &SharedMemory) -> Result<Vec<String>, TaskError> {
    let prefix = format!("{RESERVED}tasks/");
    let mut after = None::<String>;
    let mut names = Vec::new();
    while let Some(key) =
        with_retries(memory, || memory.store().keys(&prefix, after.as_deref(), 1)).await?.pop()
    {
        let name = split_queue(&key[prefix.len()..]).map(|(name, _)| name.to_owned());
        // Skip the rest of this queue. After the queue's prefix, every key continues with a lowercase letter,
        // which sorts before the tilde.
        let end = name.as_ref().map(|name| TaskQueue::new(memory.clone(), name).prefix + "~");
        after = end.max(Some(key));
        names.extend(name);
    }
    names.sort_unstable();
    Ok(names)
}

/// How many index entries one scan reads.
const MAX_ENTRIES: usize = 10_000;

impl TaskQueue {
    /// Lists up to `limit` claimed tasks by name, without their payloads. It can miss a claim if many delayed
    /// tasks become free before that claim expires: 1,000 that were given back, or 10,000 new ones.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn list_claimed(&self, limit: usize) -> Result<Vec<OpenTask>, TaskError> {
        const MAX_DELAYED: usize = 1000;
        self.prepare().await?;
        let mut claimed = Vec::new();
        for index in [Index::Due, Index::Dead] {
            let mut entries = self.future_entries(index, limit.max(MAX_ENTRIES)).await?;
            // An entry with base version 0 belongs to a task that was added with a delay, not to a claim.
            entries.retain(|entry| entry.timing == Timing::Held && entry.base_version > 0);
            entries.truncate(limit.saturating_add(MAX_DELAYED));
            for entry in entries {
                if claimed.len() == limit {
                    break;
                }
                claimed.extend(self.without_payload(&entry.task).await?.filter(|task| task.claimed));
            }
        }
        claimed.sort_unstable_by(|one, other| one.task.cmp(&other.task));
        claimed.dedup_by(|one, other| one.task == other.task);
        Ok(claimed)
    }

    /// For the overview: up to `limit` waiting or delayed tasks that `is_wanted` accepts, without their payloads.
    /// Those that have just failed come first, and then those that have waited longest.
    #[doc(hidden)]
    pub async fn list_unclaimed(
        &self,
        limit: usize,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<OpenTask>, TaskError> {
        self.prepare().await?;
        let recently = self.cursor_at(Index::Due, self.now().saturating_sub(micros(MAX_BACKOFF)));
        let mut entries = self.entries(Index::Due, Some(&recently), MAX_ENTRIES).await?;
        entries.extend(self.entries(Index::Due, None, limit.max(1)).await?);
        // An entry with base version 0 belongs to a task that was never claimed.
        entries.sort_by_key(|entry| (entry.base_version == 0, entry.time));
        let mut seen = HashSet::new();
        entries.retain(|entry| is_wanted(&entry.task) && seen.insert(entry.task.clone()));
        let mut tasks = Vec::new();
        for entry in entries.into_iter().take(limit) {
            let task = match (entry.base_version, entry.timing) {
                (0, Timing::Free) => Some(new_task(entry)),
                _ => self.without_payload(&entry.task).await?,
            };
            tasks.extend(task.filter(|task| !task.claimed));
        }
        Ok(tasks)
    }

    /// `None` if the task is not open, or the store has lost it.
    async fn without_payload(&self, task: &str) -> Result<Option<OpenTask>, StoreError> {
        let record = match read(&self.memory, &self.record_key(task)).await {
            Err(StoreError::KeyLost { .. }) => None,
            other => other?.0,
        };
        let open = record.and_then(|record| self.open_task(task, &record));
        Ok(open.map(|open| OpenTask { payload: Vec::new(), ..open }))
    }

    /// At least the first `limit` entries whose time is in the future, not counting backoffs.
    async fn future_entries(&self, index: Index, limit: usize) -> Result<Vec<IndexEntry>, StoreError> {
        let mut entries = Vec::new();
        let mut after = Some(self.cursor_after_now(index));
        while after.is_some() && entries.len() < limit {
            let page = self.entries(index, after.as_deref(), limit).await?;
            after = page.get(limit - 1).map(IndexEntry::cursor);
            entries.extend(page.into_iter().filter(|entry| !matches!(entry.timing, Timing::Backoff(_))));
        }
        Ok(entries)
    }

    /// The payload of a task, or `None` if the task is unknown or completed.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails.
    pub async fn payload(&self, task: impl AsRef<str>) -> Result<Option<Vec<u8>>, TaskError> {
        self.prepare().await?;
        Ok(self
            .load(task.as_ref())
            .await?
            .0
            .filter(|record| record.index != Index::Done)
            .map(|record| record.payload))
    }
}

/// A task that was added without a delay, and has not changed since.
fn new_task(entry: IndexEntry) -> OpenTask {
    OpenTask {
        task: entry.task,
        payload: Vec::new(),
        claims: 0,
        error: None,
        number: None,
        claimed: false,
        holder: None,
        claimed_until: None,
        delayed_until: None,
        since: Some(system_time(entry.time)),
    }
}
