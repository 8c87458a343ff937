//! Finds the index entries of tasks that can be claimed.

use std::collections::BTreeSet;

use super::super::local;
use super::TaskQueue;
use super::index::IndexEntry;
use super::record::{Index, MAX_BACKOFF, Timing, micros};
use crate::memory::StoreError;

/// Entries listed at a time to get past tasks that cannot be claimed.
const SCAN_PAGE_SIZE: usize = 1000;

/// What one claim looks for.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) respects_backoff: bool,
    pub(super) page_size: usize,
    /// The IDs of entries that have proved obsolete.
    pub(super) skipped: &'a BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct Candidates {
    /// Empty only if no task can be claimed.
    pub(super) free: Vec<IndexEntry>,
    /// Whether further tasks may be free.
    pub(super) more: bool,
}

impl TaskQueue {
    pub(super) async fn candidates(&self, wanted: Wanted<'_>) -> Result<Candidates, StoreError> {
        let mut page_size = wanted.page_size;
        let mut due = None;
        let mut after: Option<String> = None;
        loop {
            let page = self.entries(Index::Due, after.as_deref(), page_size).await?;
            let now = self.now();
            let more = page.get(page_size - 1).is_some_and(|last| wanted.may_follow(last, now));
            due = page.iter().map(IndexEntry::free_at).filter(|time| *time > now).chain(due).min();
            after = page.last().map(IndexEntry::cursor);
            let free: Vec<_> = page.into_iter().filter(|entry| wanted.accepts(entry, now)).collect();
            if free.is_empty() && more {
                page_size = page_size.max(SCAN_PAGE_SIZE);
                continue;
            }
            local(&self.memory).waiters.set_due(&self.name, due);
            return Ok(Candidates { free, more });
        }
    }
}

impl Wanted<'_> {
    fn accepts(&self, entry: &IndexEntry, now: u64) -> bool {
        entry.is_free(now, self.respects_backoff) && !self.skipped.contains(&entry.id)
    }

    /// Whether a task that can be claimed may come after this entry.
    fn may_follow(&self, entry: &IndexEntry, now: u64) -> bool {
        let horizon = if self.respects_backoff { now } else { now.saturating_add(micros(MAX_BACKOFF)) };
        entry.time <= horizon || entry.timing == Timing::Free
    }
}
