//! The tasks of 0.2.0 and earlier, stored as JSON values at `QUEUE/TASK`, and the move of one into a queue.
//!
//! An old key with several slashes is *shared*: it names a task in more than one queue. Moving it leaves a
//! marker with the name of the queue that took the task, so that the others do not add it again.

use serde::{Deserialize, Serialize};

use super::super::json::{FormError, from_json, to_json};
use super::super::transaction::{after_conflict, commit, has_transactions, read, with_retries};
use super::super::write::Write;
use super::record::Record;
use super::{TaskError, TaskQueue};
use crate::memory::RESERVED;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OldTask {
    payload: Vec<u8>,
    claims: u32,
    holder: Option<OldHolder>,
    /// The queue that has begun to move the task, in a store without transactions.
    pub(super) moving_to: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct OldHolder {
    name: String,
    until_unix_ms: u64,
}

fn is_shared(old_key: &str) -> bool {
    old_key.matches('/').count() > 1
}

fn move_marker_key(old_key: &str) -> String {
    format!("{RESERVED}moved/{old_key}")
}

impl OldTask {
    fn parse(value: &[u8]) -> Option<Self> {
        // serde would also accept the fields as an array.
        value.starts_with(b"{").then(|| from_json(value).ok())?
    }

    pub(super) fn is_claimed(&self, now_micros: u64) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.until_unix_ms.saturating_mul(1000) > now_micros)
    }
}

impl TaskQueue {
    pub(super) fn old_key(&self, task: &str) -> String {
        format!("{}/{task}", self.name)
    }

    /// Returns `None` if the value is not a task, or if another queue is moving it.
    pub(super) fn old_task(&self, value: &[u8]) -> Option<OldTask> {
        OldTask::parse(value).filter(|old| old.moving_to.as_ref().is_none_or(|queue| *queue == self.name))
    }

    /// Whether another queue took the task at this old key and has not purged it. `value` is the value at
    /// `key`.
    pub(super) async fn moved_elsewhere(&self, key: &str, value: Option<&[u8]>) -> Result<bool, TaskError> {
        if !is_shared(key) {
            return Ok(false);
        }
        if let Some(queue) = value.and_then(OldTask::parse).and_then(|old| old.moving_to) {
            return Ok(queue != self.name);
        }
        let (Some(move_marker), _) = read(&self.memory, &move_marker_key(key)).await? else {
            return Ok(false);
        };
        let other = Self::new(self.memory.clone(), String::from_utf8_lossy(&move_marker));
        match key.strip_prefix(&other.old_key("")) {
            Some(task) if other.name != self.name => Ok(other.load(task).await?.0.is_some()),
            _ => Ok(false),
        }
    }

    /// Moves one old task, and returns whether this call did so.
    pub(super) async fn move_task(&self, task: &str) -> Result<bool, TaskError> {
        let key = self.old_key(task);
        let mut conflicts = 0;
        let lacks_transactions = !has_transactions(&self.memory);
        loop {
            let (existing, base_version) = self.load(task).await?;
            let (value, version) = read(&self.memory, &key).await?;
            let Some(mut old) = value.and_then(|value| self.old_task(&value)) else { return Ok(false) };
            // Without a transaction, two queues could each copy a shared task before one has deleted it.
            // So the first writes its name into the old value.
            let must_reserve = lacks_transactions && is_shared(&key) && old.moving_to.is_none();
            if existing.is_some() {
                if lacks_transactions && !must_reserve {
                    // An interrupted move has left the old value behind.
                    with_retries(&self.memory, || self.memory.store().forget(&key)).await?;
                }
                return Ok(false);
            }
            if must_reserve {
                old.moving_to = Some(self.name.clone());
                if self.try_commit(&[Write::set(key.clone(), to_json(&old)?).expecting(version)]).await? {
                    continue;
                }
            } else {
                if lacks_transactions {
                    self.try_commit(self.move_marker(&key).as_slice()).await?;
                }
                if self.try_commit(&self.convert(task, old, version, base_version)?).await? {
                    return Ok(true);
                }
            }
            after_conflict(&self.memory, &mut conflicts).await.map_err(TaskError::memory)?;
        }
    }

    /// The writes that replace `version` of an old task with a record, whose key has version `base_version`.
    pub(super) fn convert(
        &self,
        task: &str,
        old: OldTask,
        version: u64,
        base_version: u64,
    ) -> Result<Vec<Write>, FormError> {
        let mut record = Record::new(old.payload, None, self.now());
        record.claims = old.claims;
        if let Some(OldHolder { name, until_unix_ms }) = old.holder {
            record.holder = Some(name);
            record.time = until_unix_ms.saturating_mul(1000);
        }
        let mut writes = self.writes_to_save(task, &mut record, base_version)?;
        let key = self.old_key(task);
        // Without transactions, `move_task` has already written the marker.
        if let Some(marker) = self.move_marker(&key)
            && has_transactions(&self.memory)
        {
            writes.push(marker);
        }
        writes.push(Write::forget(key).expecting(version));
        Ok(writes)
    }

    fn move_marker(&self, old_key: &str) -> Option<Write> {
        is_shared(old_key).then(|| Write::set(move_marker_key(old_key), self.name.clone().into_bytes()))
    }

    pub(super) async fn try_commit(&self, writes: &[Write]) -> Result<bool, TaskError> {
        Ok(commit(&self.memory, &[], writes, &[]).await.map_err(TaskError::memory)?.is_none())
    }
}
