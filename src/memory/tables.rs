//! `fetch` and `commit` for the stores that run in this process.
//!
//! [`fencing`] decides which accesses are admitted. This module loads and stores the state that it
//! needs, and adds expiry, embeddings and receipts.

use redfence_proto::memory::REMEMBERED_FOR;
use redfence_proto::memory::fencing::{self, Fencing, Mark, Participant, Refusal};

use super::batch::{Batch, Kind, Step};
use super::entry::{Head, micros};
use super::{BackendId, Committed, Entry, Fetch, Operation, Read, StoreError, is_reserved};

/// How many expired operation IDs a commit drops, in addition to one for each of its puts.
const HISTORY_PER_COMMIT: usize = 64;

/// Exclusive access to a store's data. Times are in microseconds.
pub(super) trait Tables {
    type Error: From<StoreError>;
    #[cfg(feature = "metrics")]
    const NAME: &str;

    fn backend(&self) -> Result<Option<BackendId>, Self::Error>;
    fn set_backend(&mut self, backend: &BackendId) -> Result<(), Self::Error>;
    /// The dimension of the stored embeddings, if there are any.
    fn dimension(&self) -> Result<Option<usize>, Self::Error>;
    fn expired(&self, now: i64, limit: usize) -> Result<Vec<String>, Self::Error>;

    fn head(&self, key: &str) -> Result<Head, Self::Error>;
    fn look(&self, key: &str, embeddings: bool, now: i64) -> Result<Read<Entry>, Self::Error>;
    /// Stores or removes a value. If `embeddings` is `None`, the current embeddings remain.
    fn put(
        &mut self,
        key: &str,
        head: Head,
        value: Option<Vec<u8>>,
        embeddings: Option<Vec<Vec<f32>>>,
    ) -> Result<(), Self::Error>;
    fn forget(&mut self, key: &str) -> Result<(), Self::Error>;

    fn marks(&self, key: &str) -> Result<Vec<Mark>, Self::Error>;
    fn set_mark(&mut self, key: &str, mark: Mark) -> Result<(), Self::Error>;
    fn reserved_until(&self, key: &str) -> Result<Option<i64>, Self::Error>;
    fn reserve(&mut self, key: &str, until: Option<i64>) -> Result<(), Self::Error>;

    /// The version and receipt of a remembered operation.
    fn applied(&self, key: &str, operation: Operation) -> Result<Option<(u64, Vec<u8>)>, Self::Error>;
    /// Also drops the operations that `version` pushes out of the deduplication window.
    fn record(
        &mut self,
        key: &str,
        operation: Operation,
        version: u64,
        receipt: Vec<u8>,
        now: i64,
    ) -> Result<(), Self::Error>;
    /// Drops about `limit` operations that have [expired](history_horizon), and returns their number.
    fn expire_history(&mut self, now: i64, limit: usize) -> Result<usize, Self::Error>;
}

/// The operations that were recorded up to this time have expired.
pub(super) fn history_horizon(now: i64) -> i64 {
    now - micros(REMEMBERED_FOR)
}

pub(super) fn fetch<T: Tables>(
    tables: &mut T,
    key: &str,
    options: Fetch<'_>,
    now: i64,
) -> Result<Read<Entry>, T::Error> {
    if let Some(fence) = options.fence {
        admit_backend(tables, &fence.backend)?;
        settle(tables, key, now)?;
        let read = |fencing: &mut Fencing| fencing.read(fence.into(), options.reading(), now);
        if let Err(seen) = change_fencing(tables, key, read)? {
            metered!(fenced(T::NAME));
            return Ok(Read::Fenced { seen });
        }
    }
    tables.look(key, options.embeddings, now)
}

pub(super) fn commit<T: Tables>(tables: &mut T, mut batch: Batch, now: i64) -> Result<Committed, T::Error> {
    if let Some(backend) = &batch.backend {
        admit_backend(tables, backend)?;
    }
    purge(tables, now, batch.purge_limit())?;
    tables.expire_history(now, batch.steps.len() + HISTORY_PER_COMMIT)?;
    let heads =
        batch.steps.iter().map(|step| settle(tables, &step.key, now)).collect::<Result<Vec<_>, _>>()?;
    if let Some(outcome) = replay(tables, &batch)? {
        return Ok(outcome);
    }
    if let Some(outcome) = refusal(tables, &batch.steps, &heads, now)? {
        return Ok(outcome);
    }
    if let Some(given) = batch.dimension {
        if check_dimension(tables, given).is_err() {
            // Expired embeddings do not count.
            purge(tables, now, usize::MAX)?;
        }
        check_dimension(tables, given)?;
    }
    let stamp = heads.last().map_or(0, |head| head.version + 1).to_be_bytes();
    batch.steps.iter_mut().filter(|step| step.stamped).for_each(|step| step.receipt.extend(stamp));
    let steps = batch.steps.into_iter().zip(heads);
    let versions = steps.map(|(step, head)| apply(tables, step, head, batch.operation, now));
    Ok(Committed::fresh(versions.collect::<Result<_, _>>()?))
}

pub(super) fn purge<T: Tables>(tables: &mut T, now: i64, limit: usize) -> Result<usize, T::Error> {
    let keys = tables.expired(now, limit)?;
    for key in &keys {
        settle(tables, key, now)?;
    }
    Ok(keys.len())
}

pub(super) fn check_dimension<T: Tables>(tables: &T, given: usize) -> Result<(), T::Error> {
    match tables.dimension()? {
        Some(stored) if stored != given => Err(StoreError::Dimension { stored, given }.into()),
        _ => Ok(()),
    }
}

/// Returns whether the back end changed, in which case the caller clears all recorded tokens.
pub(super) fn change_backend<T: Tables>(
    tables: &mut T,
    from: &BackendId,
    to: &BackendId,
) -> Result<bool, T::Error> {
    if tables.backend()?.as_ref() == Some(to) {
        return Ok(false);
    }
    admit_backend(tables, from)?;
    tables.set_backend(to)?;
    Ok(true)
}

fn replay<T: Tables>(tables: &T, batch: &Batch) -> Result<Option<Committed>, T::Error> {
    let (mut versions, mut first) = (Vec::new(), None);
    for step in &batch.steps {
        let (version, receipt) = tables.applied(&step.key, batch.operation)?.unzip();
        versions.push(version.unwrap_or(0));
        first = first.or(receipt);
    }
    Ok(first.map(|receipt| Committed::Applied { versions, replayed: true, receipt }))
}

fn refusal<T: Tables>(
    tables: &mut T,
    steps: &[Step],
    heads: &[Head],
    now: i64,
) -> Result<Option<Committed>, T::Error> {
    // Load only the state that a put's conditions refer to, so that an import makes no extra queries.
    let load = |step: &Step| -> Result<Fencing, T::Error> {
        let marks = if step.fence.is_some() { tables.marks(&step.key)? } else { Vec::new() };
        Ok(Fencing::new(marks, if step.yields { tables.reserved_until(&step.key)? } else { None }))
    };
    let before = steps.iter().map(load).collect::<Result<Vec<_>, _>>()?;
    let mut after = before.clone();
    let keys = after.iter_mut().zip(steps).zip(heads).map(|((fencing, step), head)| Participant {
        fencing,
        version: head.version,
        conditions: step.conditions(),
    });
    let verdict = fencing::admit(&mut keys.collect::<Vec<_>>(), now);
    for ((step, before), after) in steps.iter().zip(&before).zip(&after) {
        save_fencing(tables, &step.key, before, after)?;
    }
    let Err((index, refusal)) = verdict else { return Ok(None) };
    Ok(Some(match refusal {
        Refusal::Fenced(seen) => {
            metered!(fenced(T::NAME));
            Committed::Fenced { index, seen }
        }
        Refusal::Conflict => {
            let value = match tables.look(&steps[index].key, false, now)? {
                Read::Value { value: entry, .. } => Some(entry.value),
                _ => None,
            };
            Committed::Conflict { index, version: heads[index].version, value }
        }
        Refusal::Reserved => Committed::Reserved { index },
    }))
}

fn apply<T: Tables>(
    tables: &mut T,
    step: Step,
    old: Head,
    operation: Operation,
    now: i64,
) -> Result<u64, T::Error> {
    let version = (old.version + 1).max(step.origin.version);
    let head = match step.kind {
        Kind::Check => return Ok(0),
        Kind::Forget => return tables.forget(&step.key).map(|()| 0),
        Kind::Remove => Head { version, ..Head::default() },
        Kind::Set => {
            let (expires, ttl) = match step.keeps_expiry {
                true => (old.expires, old.ttl),
                false => (step.origin.expires.or(step.ttl.map(|ttl| now + ttl)), step.ttl),
            };
            let created = step.origin.created.or(old.created).or(Some(now));
            Head { version, created, updated: step.origin.updated.or(Some(now)), expires, ttl }
        }
    };
    tables.put(&step.key, head, step.value, step.embeddings)?;
    tables.record(&step.key, operation, version, step.receipt, now)?;
    if let Some(fence) = &step.fence {
        change_fencing(tables, &step.key, |fencing| fencing.note_write(fence.into()))?;
    }
    Ok(version)
}

/// Removes the key's value if it has expired, and returns the current metadata.
fn settle<T: Tables>(tables: &mut T, key: &str, now: i64) -> Result<Head, T::Error> {
    let head = tables.head(key)?;
    if !head.is_expired(now) {
        return Ok(head);
    }
    if is_reserved(key) {
        return tables.forget(key).map(|()| Head::default());
    }
    let head = Head { version: head.version + 1, ..Head::default() };
    tables.put(key, head, None, Some(Vec::new()))?;
    Ok(head)
}

/// Runs `change` on the key's recorded tokens and reservation, and stores the result.
fn change_fencing<T: Tables, R>(
    tables: &mut T,
    key: &str,
    change: impl FnOnce(&mut Fencing) -> R,
) -> Result<R, T::Error> {
    let before = Fencing::new(tables.marks(key)?, tables.reserved_until(key)?);
    let mut after = before.clone();
    let outcome = change(&mut after);
    save_fencing(tables, key, &before, &after)?;
    Ok(outcome)
}

/// Stores what has changed between `before` and `after`.
fn save_fencing<T: Tables>(
    tables: &mut T,
    key: &str,
    before: &Fencing,
    after: &Fencing,
) -> Result<(), T::Error> {
    for mark in after.marks().iter().filter(|mark| before.mark(&mark.lock) != Some(mark)) {
        tables.set_mark(key, mark.clone())?;
    }
    if after.reserved_until() != before.reserved_until() {
        tables.reserve(key, after.reserved_until())?;
    }
    Ok(())
}

fn admit_backend<T: Tables>(tables: &mut T, shown: &BackendId) -> Result<(), T::Error> {
    match tables.backend()? {
        None => tables.set_backend(shown),
        Some(stored) if stored == *shown => Ok(()),
        Some(stored) => Err(StoreError::OtherBackend { stored, shown: shown.clone() }.into()),
    }
}
