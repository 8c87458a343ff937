//! Brings the indexes of all queues back in line with their records.

use super::super::transaction::{read, with_retries};
use super::floors::shard_key;
use super::index::{IndexEntry, split_queue};
use super::{TaskError, TaskQueue};
use crate::memory::{RESERVED, SharedMemory, StoreError};

const PAGE_SIZE: usize = 1000;

/// Repairs every queue of a store after an eviction, or after an import over existing tasks.
///
/// Deletes obsolete index entries, which inflate the counts, and forgets tasks whose record the
/// store has lost, so that they can be added again. Returns the queue and the name of each such
/// task. It reads every task; stop the producers first.
///
/// # Errors
/// [`TaskError::Memory`] if the store fails. The repair can be repeated.
pub async fn repair_queues(memory: &SharedMemory) -> Result<Vec<(String, String)>, TaskError> {
    let store = memory.store();
    let prefix = format!("{RESERVED}tasks/");
    // No task can be added while the floors of its shard are lost.
    for key in (0..=u8::MAX).map(shard_key) {
        match read(memory, &key).await {
            Err(StoreError::KeyLost { .. }) => with_retries(memory, || store.forget(&key)).await?,
            other => drop(other?),
        }
    }
    let mut lost = Vec::new();
    let mut after = None::<String>;
    loop {
        let mut keys = with_retries(memory, || store.keys(&prefix, after.as_deref(), PAGE_SIZE)).await?;
        for (name, entry) in keys.iter().filter_map(|key| parse(key.strip_prefix(&prefix)?)) {
            let queue = TaskQueue::new(memory.clone(), name);
            if queue.load_current_record(&entry).await?.is_some() {
                continue;
            }
            let record = queue.record_key(&entry.task);
            match read(memory, &record).await {
                Err(StoreError::KeyLost { .. }) => {
                    for key in [record, queue.entry_key(&entry.id, &entry.task)] {
                        with_retries(memory, || store.forget(&key)).await?;
                    }
                    lost.push((name.to_owned(), entry.task));
                }
                other => drop(other?),
            }
        }
        after = keys.pop();
        if after.is_none() {
            return Ok(lost);
        }
    }
}

/// Splits `LENGTH:QUEUE/ENTRY`. Returns `None` for keys that are not index entries.
fn parse(key: &str) -> Option<(&str, IndexEntry)> {
    let (name, entry) = split_queue(key)?;
    Some((name, IndexEntry::parse(entry)?))
}
