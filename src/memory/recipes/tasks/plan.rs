//! Computes the outcome of a queue request, and the writes that must commit for it to take effect.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use super::super::local;
use super::super::transaction::has_transactions;
use super::super::write::Write;
use super::candidates::{Candidates, Wanted};
use super::choices::Choice;
use super::floors::Shards;
use super::record::{Index, Record, micros};
use super::request::{Outcome, Request};
use super::{TaskError, TaskQueue};
use crate::memory::store::error::invalid;
use crate::memory::{MAX_VALUE_BYTES, StoreError};
use crate::proto::memory::claims;

/// Leaves room for the header of a record.
const MAX_PAYLOAD_BYTES: usize = MAX_VALUE_BYTES - (8 << 10);

/// How many index entries a claim lists, besides those that other claims of this process have chosen. After a
/// conflict it lists more, and picks one at random.
const CLAIM_PAGE_SIZE: usize = 8;
const CONTENDED_PAGE_SIZE: usize = 128;

const MAX_PURGED: usize = 100;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) outcome: Outcome,
    /// The payload of a claimed task.
    pub(super) payload: Vec<u8>,
    pub(super) writes: Vec<Write>,
    /// Lasts until the claim has been committed.
    _choice: Option<Choice>,
}

impl Plan {
    fn done(writes: Vec<Write>) -> Self {
        Self { outcome: Outcome::Done, writes, ..Self::default() }
    }
}

impl TaskQueue {
    pub(super) async fn plan(
        &self,
        request: &Request<'_>,
        payload: &[u8],
        contended: bool,
    ) -> Result<Plan, TaskError> {
        match *request {
            Request::Add { task, max_attempts, delay } => {
                self.plan_add(task, payload, max_attempts, delay).await
            }
            Request::Claim { holder, lease, respects_backoff } => {
                self.plan_claim(holder, lease, respects_backoff, contended).await
            }
            Request::Step { task, number, step, error } => {
                self.plan_change(task, |record| record.apply(number, step, error, self.now())).await
            }
            Request::Cancel { task } => Box::pin(self.plan_cancel(task)).await,
            Request::Retry { task } => self.plan_change(task, |record| record.retry(self.now())).await,
            Request::Purge { index, age } => Box::pin(self.plan_purge(index, age)).await,
        }
    }

    async fn plan_add(
        &self,
        task: &str,
        payload: &[u8],
        max_attempts: Option<NonZeroU32>,
        delay: Duration,
    ) -> Result<Plan, TaskError> {
        if payload.len() > MAX_PAYLOAD_BYTES {
            let bytes = payload.len() + (MAX_VALUE_BYTES - MAX_PAYLOAD_BYTES);
            return Err(StoreError::TooLarge { bytes }.into());
        }
        let (existing, version) = self.load(task).await?;
        if existing.is_some() || self.added_before_upgrade(task).await? {
            return Ok(Plan::default());
        }
        // Read after the record, because a purge raises the floor no later than it deletes the record.
        let mut shards = Shards::default();
        let (floors, hash) = shards.of(self, task).await?;
        let start = claims::start(floors.of(hash)).ok_or_else(|| {
            invalid(format!("task {task:?} has used up its claim numbers; give it another name"))
        })?;
        let mut record = Record::new(payload.to_vec(), max_attempts, self.now()).starting_after(start);
        record.delay(delay);
        let mut writes = self.writes_to_save(task, &mut record, version)?;
        // A task of this name may be added and purged before the commit. Without transactions, a purge keeps
        // the record's version, which shows that.
        if has_transactions(&self.memory) {
            writes.extend(shards.checks());
        }
        Ok(Plan::done(writes))
    }

    async fn plan_claim(
        &self,
        holder: &str,
        lease: Duration,
        respects_backoff: bool,
        mut contended: bool,
    ) -> Result<Plan, TaskError> {
        let mut skipped = BTreeSet::new();
        let choices = &local(&self.memory).choices;
        let mut may_list_again = true;
        loop {
            let wanted = if contended { CONTENDED_PAGE_SIZE } else { CLAIM_PAGE_SIZE };
            let page_size = skipped.len() + choices.count(&self.name) + wanted;
            let Candidates { free, more } =
                self.candidates(Wanted { respects_backoff, page_size, skipped: &skipped }).await?;
            let start =
                if contended { (self.memory.random_fraction() * free.len() as f64) as usize } else { 0 };
            let mut candidates = free.iter().cycle().skip(start).take(free.len());
            let chosen =
                candidates.find_map(|entry| Some((entry, Some(choices.choose(&self.name, &entry.task)?))));
            if chosen.is_none() && more && std::mem::take(&mut may_list_again) {
                // Other claims have chosen the whole page while it was being listed.
                contended = true;
                continue;
            }
            // The claim that has chosen a task may fail, so the queue must not appear to be empty.
            let Some((entry, choice)) = chosen.or_else(|| Some((free.first()?, None))) else {
                return Ok(Plan::default());
            };
            if let Some((mut record, version)) = self.load_current_record(entry).await? {
                record.claim(holder, lease, self.now());
                let writes = self.writes_to_save(&entry.task, &mut record, version)?;
                let attempt = Some(record.attempts());
                let outcome = Outcome::Claimed { task: entry.task.clone(), number: record.claims, attempt };
                return Ok(Plan { outcome, payload: record.payload, writes, _choice: choice });
            }
            skipped.insert(entry.id.clone());
            contended = true;
        }
    }

    async fn plan_change(
        &self,
        task: &str,
        change: impl FnOnce(&mut Record) -> bool,
    ) -> Result<Plan, TaskError> {
        let (Some(mut record), version) = self.load(task).await? else { return Ok(Plan::default()) };
        Ok(match change(&mut record) {
            true => Plan::done(self.writes_to_save(task, &mut record, version)?),
            false => Plan::default(),
        })
    }

    /// Deletes the task as a purge does, so that its claim stays stale if the name is added again.
    async fn plan_cancel(&self, task: &str) -> Result<Plan, TaskError> {
        loop {
            let (record, version) = self.load(task).await?;
            let Some(record) = record.filter(|record| record.index != Index::Done) else {
                return Ok(Plan::default());
            };
            let mut shards = Shards::default();
            shards.raise(self, task, record.claims, version).await?;
            let mut writes = Vec::from(self.delete(task, &record, version));
            if self.raise_floors(&shards, &mut writes).await? {
                return Ok(Plan::done(writes));
            }
        }
    }

    /// Adds the floors to `writes`, or without transactions commits them first. Returns false if that conflicts.
    async fn raise_floors(&self, shards: &Shards, writes: &mut Vec<Write>) -> Result<bool, TaskError> {
        if !has_transactions(&self.memory) {
            return self.try_commit(&shards.writes()?).await;
        }
        writes.extend(shards.writes()?);
        Ok(true)
    }

    async fn plan_purge(&self, index: Index, age: Duration) -> Result<Plan, TaskError> {
        let limit = if has_transactions(&self.memory) { MAX_PURGED } else { 1 };
        let cutoff = self.now().saturating_sub(micros(age));
        let mut writes = Vec::new();
        let mut purged = 0;
        let mut after = None;
        let mut shards = Shards::default();
        let more = 'pages: loop {
            let page = self.entries(index, after.as_deref(), limit + 1).await?;
            for entry in &page {
                if entry.time > cutoff || purged == limit {
                    break 'pages entry.time <= cutoff;
                }
                if let Some((record, version)) = self.load_current_record(entry).await? {
                    shards.raise(self, &entry.task, record.claims, version).await?;
                    writes.extend(self.delete(&entry.task, &record, version));
                    purged += 1;
                }
            }
            let Some(last) = page.get(limit) else { break false };
            after = Some(last.cursor());
        };
        if !self.raise_floors(&shards, &mut writes).await? {
            return Ok(Plan { outcome: Outcome::Purged { purged: 0, more: true }, ..Plan::default() });
        }
        Ok(Plan { outcome: Outcome::Purged { purged, more }, writes, ..Plan::default() })
    }
}
