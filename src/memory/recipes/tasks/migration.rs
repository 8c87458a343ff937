//! Decides when the tasks of 0.2.0 and earlier move into a queue, and recognizes the completed ones.
//!
//! The old key `mail/failed/b` is the task `b` of `mail/failed`, and equally the task `failed/b` of `mail`:
//! either queue could claim it. A queue's first use therefore moves only the tasks without a slash in
//! their names. The others are *ambiguous*. One of them moves when a call names it, or when a claim finds
//! no other task, so every task that a worker could claim before remains claimable.
//!
//! A migration can be interrupted, and several processes can run it at once.

use std::collections::HashMap;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;

use super::super::local;
use super::super::transaction::{has_transactions, read, with_retries};
use super::super::write::Write;
use super::migration_progress::AmbiguousTasks;
use super::{TaskError, TaskQueue};
use crate::memory::builtin::upgrade::{BEFORE_UPGRADE, COMPLETED_VERSION};
use crate::memory::store::key_range::upgrade_marker;
use crate::memory::{Committed, Entry, Put, Query, StoreError, checked_key, is_reserved};

/// The maximum number of queues whose migration progress a process caches.
const MAX_CACHED_QUEUES: usize = 10_000;

/// Counts moved tasks, and logs them even if the migration fails or is cancelled.
struct MigrationLog<'a> {
    queue: &'a TaskQueue,
    tasks: usize,
}

impl Drop for MigrationLog<'_> {
    fn drop(&mut self) {
        if self.tasks > 0 {
            tracing::warn!(
                store = self.queue.memory.store().name(),
                queue = self.queue.name,
                tasks = self.tasks,
                "migrated tasks from the format of 0.2.0 to that of 0.3.0; clients of 0.2.0 and earlier can \
                 no longer use them"
            );
        }
    }
}

impl TaskQueue {
    /// Moves every task of 0.2.0 or earlier whose name starts with `prefix` into this queue, and returns
    /// their number. Claims stay valid. A task whose name the queue already has stays where it is.
    ///
    /// Only task names with a slash need this. The old key `mail/failed/b` may belong to the queue `mail`
    /// or to `mail/failed`, so `mail` neither counts nor lists that task until it is moved. Migrate
    /// `mail/failed` first if both queues exist.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store fails. The call can be repeated.
    pub async fn migrate_old_tasks(&self, prefix: &str) -> Result<usize, TaskError> {
        self.check_name()?;
        let mut moved = MigrationLog { queue: self, tasks: 0 };
        let mut listing = Query::prefix(self.old_key(prefix));
        while let Some(page) = self.next_page(&mut listing).await? {
            self.move_page(&page, &mut moved).await?;
        }
        Ok(moved.tasks)
    }

    /// Validates the queue's name and migrates its old tasks. Returns whether ambiguous ones may remain.
    pub(super) fn prepare(&self) -> BoxFuture<'_, Result<bool, TaskError>> {
        Box::pin(async move {
            self.check_name()?;
            if !self.may_hold_old_tasks().await? {
                return Ok(false);
            }
            if let Some(ambiguous) = self.queues().get(&self.name) {
                return Ok(ambiguous.is_some());
            }
            let ambiguous = self.migrate().await?;
            self.cache_progress(ambiguous.then(AmbiguousTasks::default));
            Ok(ambiguous)
        })
    }

    /// Moves the ambiguous task of this name, if there is one, and returns whether it did.
    pub(super) async fn migrate_ambiguous(&self, task: &str) -> Result<bool, TaskError> {
        if !self.move_task(task).await? {
            return Ok(false);
        }
        let log = |ambiguous: &mut AmbiguousTasks| !std::mem::replace(&mut ambiguous.logged, true);
        if self.queues().get_mut(&self.name).and_then(Option::as_mut).is_none_or(log) {
            drop(MigrationLog { queue: self, tasks: 1 });
        }
        Ok(true)
    }

    /// Moves the first ambiguous task that can be claimed now. Returns false if there is none.
    pub(super) async fn migrate_next_ambiguous(&self) -> Result<bool, TaskError> {
        let mut listing = Query::prefix(self.old_key(""));
        listing.after = self.queues().get(&self.name).and_then(|known| known.as_ref()?.after.clone());
        let mut passed_a_claim = false;
        while let Some(page) = self.next_page(&mut listing).await? {
            for Entry { key, value, .. } in &page {
                let old = self.old_task(value);
                let claimed = old.as_ref().is_some_and(|old| old.is_claimed(self.now()));
                if old.is_some() && !claimed && self.migrate_ambiguous(self.task_at(key)).await? {
                    return Ok(true);
                }
                passed_a_claim |= claimed;
                if !passed_a_claim && let Some(Some(ambiguous)) = self.queues().get_mut(&self.name) {
                    ambiguous.after = Some(key.clone());
                }
            }
        }
        if !passed_a_claim {
            self.cache_progress(None);
        }
        Ok(false)
    }

    /// Whether an old task of this name is in another queue now, or was completed. An old completed task is
    /// only a removed key, which cannot be listed and so is not moved.
    pub(super) async fn added_before_upgrade(&self, task: &str) -> Result<bool, TaskError> {
        if !self.may_hold_old_tasks().await? {
            return Ok(false);
        }
        let key = self.old_key(task);
        let (value, version) = read(&self.memory, &key).await?;
        if self.moved_elsewhere(&key, value.as_deref()).await? {
            return Ok(true);
        }
        if version < COMPLETED_VERSION {
            return Ok(false);
        }
        let has_recorded_removals = &local(&self.memory).migrations.has_recorded_removals;
        if !has_recorded_removals.load(Ordering::Relaxed) {
            if !has_transactions(&self.memory) || !self.remembers_upgrade_id(&upgrade_marker()).await? {
                // The store has not recorded which keys were removed before its upgrade. Treat every removed
                // key as a completed task, because a completed task must not run again.
                return Ok(value.is_none());
            }
            has_recorded_removals.store(true, Ordering::Relaxed);
        }
        Ok(self.remembers_upgrade_id(&key).await?)
    }

    /// Whether the key remembers [`BEFORE_UPGRADE`]. If so, the store reports a commit with that ID as a
    /// replay.
    async fn remembers_upgrade_id(&self, key: &str) -> Result<bool, StoreError> {
        let check = [Put::check(key)];
        let committed =
            with_retries(&self.memory, || self.memory.store().commit(&check, BEFORE_UPGRADE)).await?;
        Ok(matches!(committed, Committed::Applied { replayed: true, .. }))
    }

    /// The built-in stores leave a marker when they upgrade their schema. A store without transactions is
    /// assumed to hold old tasks.
    async fn may_hold_old_tasks(&self) -> Result<bool, StoreError> {
        let known = &local(&self.memory).migrations.upgraded;
        if let Some(&upgraded) = known.get() {
            return Ok(upgraded);
        }
        let upgraded =
            !has_transactions(&self.memory) || read(&self.memory, &upgrade_marker()).await?.0.is_some();
        Ok(*known.get_or_init(|| upgraded))
    }

    /// Moves the tasks that are not ambiguous, and returns whether others remain.
    async fn migrate(&self) -> Result<bool, TaskError> {
        let marker = format!("{}migrated", self.prefix);
        if read(&self.memory, &marker).await?.0.is_some() {
            return Ok(false);
        }
        let mut moved = MigrationLog { queue: self, tasks: 0 };
        let mut ambiguous = 0_usize;
        let mut listing = Query::prefix(self.old_key(""));
        while let Some(mut page) = self.next_page(&mut listing).await? {
            let is_ambiguous = |entry: &mut Entry| {
                self.task_at(&entry.key).contains('/')
                    && self.old_task(&entry.value).is_some_and(|old| old.moving_to.is_none())
            };
            ambiguous += page.extract_if(.., is_ambiguous).count();
            self.move_page(&page, &mut moved).await?;
        }
        drop(moved);
        if ambiguous > 0 {
            // Do not mark the queue as migrated, or a client of 0.3.0 would miss the ambiguous tasks and add
            // them again.
            tracing::warn!(
                store = self.memory.store().name(),
                queue = self.name,
                tasks = ambiguous,
                "tasks of 0.2.0 with a slash in their names may belong to another queue; they are not counted, \
                 and are migrated one by one when a claim finds no other task; to assign them, run \
                 redfence memory migrate-queue"
            );
        } else if listing.after.is_some() {
            self.try_commit(&[Write::set(marker, Vec::new())]).await?;
        }
        Ok(ambiguous > 0)
    }

    async fn next_page(&self, listing: &mut Query) -> Result<Option<Vec<Entry>>, StoreError> {
        let page = with_retries(&self.memory, || self.memory.store().search(listing)).await?;
        let Some(last) = page.entries.last() else { return Ok(None) };
        listing.after = Some(last.key.clone());
        Ok(Some(page.entries))
    }

    async fn move_page(&self, entries: &[Entry], moved: &mut MigrationLog<'_>) -> Result<(), TaskError> {
        let mut tasks = Vec::new();
        let mut writes = Vec::new();
        for Entry { key, value, version, .. } in entries {
            let Some(old) = self.old_task(value) else { continue };
            tasks.push(self.task_at(key));
            if has_transactions(&self.memory) {
                writes.extend(self.convert(self.task_at(key), old, *version, 0)?);
            }
        }
        if !writes.is_empty() && self.try_commit(&writes).await? {
            moved.tasks += tasks.len();
            return Ok(());
        }
        for task in tasks {
            moved.tasks += usize::from(self.move_task(task).await?);
        }
        Ok(())
    }

    fn check_name(&self) -> Result<(), StoreError> {
        match is_reserved(checked_key(&self.old_key(""))?) {
            true => Err(StoreError::Invalid { problem: "this queue name is reserved".to_owned() }),
            false => Ok(()),
        }
    }

    fn task_at<'a>(&self, old_key: &'a str) -> &'a str {
        &old_key[self.name.len() + 1..]
    }

    fn cache_progress(&self, ambiguous: Option<AmbiguousTasks>) {
        let mut queues = self.queues();
        if queues.len() >= MAX_CACHED_QUEUES {
            queues.clear();
        }
        queues.insert(self.name.clone(), ambiguous);
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, Option<AmbiguousTasks>>> {
        local(&self.memory).migrations.queues.lock()
    }
}
