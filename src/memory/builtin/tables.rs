//! `fetch` and `commit` for the stores that run in this process.
//!
//! [`fencing`] decides which accesses are admitted. This module loads and stores the state that it
//! needs, and adds expiry, embeddings and receipts.

use redfence_proto::memory::REMEMBERED_FOR;
use redfence_proto::memory::embeddings::is_same_value;
use redfence_proto::memory::fencing::{
    self, Fencing, HighWaterMark, LockToken, Needed, Participant, Refusal,
};

use super::batch::{PutKind, ValidatedCommit, ValidatedPut};
use crate::memory::store::embedding_source::ComputedEmbeddings;
use crate::memory::store::entry::{Metadata, micros};
use crate::memory::{BackendId, Committed, Entry, Fence, Fetch, Operation, Read, StoreError, is_reserved};

/// How many expired operation IDs a commit drops, in addition to one for each of its puts.
const EXTRA_IDS_PURGED_PER_COMMIT: usize = 64;

/// One lock's mark on a key, and the version that its token has read, if any.
#[derive(Clone)]
pub(in crate::memory) struct RecordedToken {
    pub(in crate::memory) mark: HighWaterMark,
    pub(in crate::memory) read_version: Option<u64>,
}

/// Exclusive access to a store's data. Times are in microseconds.
pub(in crate::memory) trait Tables {
    type Error: From<StoreError>;
    #[cfg(feature = "metrics")]
    const NAME: &str;

    fn backend(&self) -> Result<Option<BackendId>, Self::Error>;
    fn set_backend(&mut self, backend: &BackendId) -> Result<(), Self::Error>;
    /// The dimension of the supplied embeddings, if there are any and it is not `given`.
    fn other_dimension(&self, given: usize) -> Result<Option<usize>, Self::Error>;
    fn expired(&self, now: i64, limit: usize) -> Result<Vec<String>, Self::Error>;

    fn metadata(&self, key: &str) -> Result<Metadata, Self::Error>;
    fn read_entry(&self, key: &str, embeddings: bool) -> Result<Read<Entry>, Self::Error>;
    /// Stores or removes a value. If `embeddings` is `None`, the current embeddings remain.
    fn put(
        &mut self,
        key: &str,
        metadata: Metadata,
        value: Option<Vec<u8>>,
        embeddings: Option<Vec<Vec<f32>>>,
    ) -> Result<(), Self::Error>;
    /// Replaces the embeddings of a value, if the key has one.
    fn set_computed(&mut self, key: &str, computed: ComputedEmbeddings) -> Result<(), Self::Error>;
    fn forget(&mut self, key: &str) -> Result<(), Self::Error>;

    /// The marks that a step needs. Further ones do no harm.
    fn recorded_tokens(&self, key: &str, needed: Needed<'_>) -> Result<Vec<RecordedToken>, Self::Error>;
    fn record_token(&mut self, key: &str, token: RecordedToken) -> Result<(), Self::Error>;
    fn reserved_until(&self, key: &str) -> Result<Option<i64>, Self::Error>;
    fn reserve(&mut self, key: &str, until: Option<i64>) -> Result<(), Self::Error>;

    /// The version and receipt of a remembered operation.
    fn find_operation(
        &self,
        key: &str,
        operation_id: Operation,
    ) -> Result<Option<(u64, Vec<u8>)>, Self::Error>;
    /// Also drops the operations that `version` pushes out of the deduplication window.
    fn record_operation(
        &mut self,
        key: &str,
        operation_id: Operation,
        version: u64,
        receipt: Vec<u8>,
        now: i64,
    ) -> Result<(), Self::Error>;
    /// Drops about `limit` operations that have [expired](history_cutoff), and returns their number.
    fn expire_history(&mut self, now: i64, limit: usize) -> Result<usize, Self::Error>;
}

/// The operations that were recorded up to this time have expired.
pub(in crate::memory) fn history_cutoff(now: i64) -> i64 {
    now - micros(REMEMBERED_FOR)
}

pub(in crate::memory) fn fetch<T: Tables>(
    tables: &mut T,
    key: &str,
    options: Fetch<'_>,
    now: i64,
) -> Result<Read<Entry>, T::Error> {
    let version = remove_if_expired(tables, key, now)?.version;
    if let Some(fence) = options.fence {
        check_backend(tables, &fence.backend)?;
        let read = |fencing: &mut Fencing| fencing.read_at(version, fence.into(), options.read_mode(), now);
        if let Err(seen) = change_fencing(tables, key, to_admit(fence), read)? {
            metered!(fenced(T::NAME));
            return Ok(Read::Fenced { seen });
        }
    }
    tables.read_entry(key, options.embeddings)
}

pub(in crate::memory) fn commit<T: Tables>(
    tables: &mut T,
    mut batch: ValidatedCommit,
    now: i64,
) -> Result<Committed, T::Error> {
    if let Some(backend) = &batch.backend {
        check_backend(tables, backend)?;
    }
    purge(tables, now, batch.purge_limit())?;
    tables.expire_history(now, batch.puts.len() + EXTRA_IDS_PURGED_PER_COMMIT)?;
    let old_metadata = batch
        .puts
        .iter()
        .map(|put| remove_if_expired(tables, &put.key, now))
        .collect::<Result<Vec<_>, _>>()?;
    if let Some(outcome) = find_replay(tables, &batch)? {
        return Ok(outcome);
    }
    if let Some(outcome) = check_conditions(tables, &batch.puts, &old_metadata, now)? {
        return Ok(outcome);
    }
    if let Some(given) = batch.dimension {
        if check_dimension(tables, given).is_err() {
            // Expired embeddings do not count.
            purge(tables, now, usize::MAX)?;
        }
        check_dimension(tables, given)?;
    }
    let version_stamp = old_metadata.last().map_or(0, |metadata| metadata.version + 1).to_be_bytes();
    batch.puts.iter_mut().filter(|put| put.stamped).for_each(|put| put.receipt.extend(version_stamp));
    let puts = batch.puts.into_iter().zip(old_metadata);
    let versions = puts.map(|(put, metadata)| apply(tables, put, metadata, batch.operation_id, now));
    Ok(Committed::fresh(versions.collect::<Result<_, _>>()?))
}

pub(in crate::memory) fn purge<T: Tables>(tables: &mut T, now: i64, limit: usize) -> Result<usize, T::Error> {
    let keys = tables.expired(now, limit)?;
    for key in &keys {
        remove_if_expired(tables, key, now)?;
    }
    Ok(keys.len())
}

pub(in crate::memory) fn check_dimension<T: Tables>(tables: &T, given: usize) -> Result<(), T::Error> {
    match tables.other_dimension(given)? {
        Some(stored) => Err(StoreError::Dimension { stored, given }.into()),
        None => Ok(()),
    }
}

/// Returns whether the back end changed, in which case the caller clears all recorded tokens.
pub(in crate::memory) fn change_backend<T: Tables>(
    tables: &mut T,
    from: &BackendId,
    to: &BackendId,
) -> Result<bool, T::Error> {
    if tables.backend()?.as_ref() == Some(to) {
        return Ok(false);
    }
    check_backend(tables, from)?;
    tables.set_backend(to)?;
    Ok(true)
}

fn find_replay<T: Tables>(tables: &T, batch: &ValidatedCommit) -> Result<Option<Committed>, T::Error> {
    let mut versions = Vec::new();
    let mut first = None;
    for put in &batch.puts {
        let (version, receipt) = tables.find_operation(&put.key, batch.operation_id)?.unzip();
        versions.push(version.unwrap_or(0));
        first = first.or(receipt);
    }
    Ok(first.map(|receipt| Committed::Applied { versions, replayed: true, receipt }))
}

fn check_conditions<T: Tables>(
    tables: &mut T,
    puts: &[ValidatedPut],
    old_metadata: &[Metadata],
    now: i64,
) -> Result<Option<Committed>, T::Error> {
    // Load only the state that a put's conditions refer to, so that an import makes no extra queries.
    let load = |put: &ValidatedPut| match (&put.fence, put.yields) {
        (Some(fence), _) => load_fencing(tables, &put.key, to_admit(fence)),
        (None, true) => Ok(Fencing::new(Vec::new(), tables.reserved_until(&put.key)?)),
        (None, false) => Ok(Fencing::default()),
    };
    let before = puts.iter().map(load).collect::<Result<Vec<_>, _>>()?;
    let mut after = before.clone();
    let keys = after.iter_mut().zip(puts).zip(old_metadata).map(|((fencing, put), metadata)| Participant {
        fencing,
        version: metadata.version,
        conditions: put.conditions(),
    });
    let admission = fencing::admit(&mut keys.collect::<Vec<_>>(), now);
    for ((put, before), after) in puts.iter().zip(&before).zip(&after) {
        save_fencing(tables, &put.key, before, after)?;
    }
    let Err((index, refusal)) = admission else { return Ok(None) };
    Ok(Some(match refusal {
        Refusal::Fenced(seen) => {
            metered!(fenced(T::NAME));
            Committed::Fenced { index, seen }
        }
        Refusal::Conflict => {
            let value = match tables.read_entry(&puts[index].key, false)? {
                Read::Value { value: entry, .. } => Some(entry.value),
                _ => None,
            };
            Committed::Conflict { index, version: old_metadata[index].version, value }
        }
        Refusal::Reserved => Committed::Reserved { index },
    }))
}

fn apply<T: Tables>(
    tables: &mut T,
    put: ValidatedPut,
    old: Metadata,
    operation_id: Operation,
    now: i64,
) -> Result<u64, T::Error> {
    let version = (old.version + 1).max(put.origin.version);
    let metadata = match put.kind {
        PutKind::Check => {
            let is_unchanged =
                is_same_value((put.origin.version, put.origin.updated), (old.version, old.updated));
            if is_unchanged && let Some(computed) = put.computed {
                tables.set_computed(&put.key, computed)?;
            }
            return Ok(0);
        }
        PutKind::Forget => return tables.forget(&put.key).map(|()| 0),
        PutKind::Remove => Metadata { version, ..Metadata::default() },
        PutKind::Set => {
            let (expires, ttl) = match put.keeps_expiry {
                true => (old.expires, old.ttl),
                false => (put.origin.expires.or(put.ttl.map(|ttl| now + ttl)), put.ttl),
            };
            let created = put.origin.created.or(old.created).or(Some(now));
            Metadata { version, created, updated: put.origin.updated.or(Some(now)), expires, ttl }
        }
    };
    tables.put(&put.key, metadata, put.value, put.embeddings)?;
    if let Some(computed) = put.computed {
        tables.set_computed(&put.key, computed)?;
    }
    tables.record_operation(&put.key, operation_id, version, put.receipt, now)?;
    if let Some(fence) = &put.fence {
        let fence = LockToken::from(fence);
        let needed = Needed::ToNoteWrite(fence.lock);
        change_fencing(tables, &put.key, needed, |fencing| fencing.note_write_at(version, fence))?;
    }
    Ok(version)
}

/// Removes the key's value if it has expired, and returns the current metadata.
fn remove_if_expired<T: Tables>(tables: &mut T, key: &str, now: i64) -> Result<Metadata, T::Error> {
    let metadata = tables.metadata(key)?;
    if !metadata.is_expired(now) {
        return Ok(metadata);
    }
    if is_reserved(key) {
        return tables.forget(key).map(|()| Metadata::default());
    }
    let needed = Needed::ToNoteExpiry(metadata.version);
    change_fencing(tables, key, needed, |fencing| fencing.note_expiry(metadata.version))?;
    let metadata =
        Metadata { version: metadata.version + 1, updated: metadata.expires, ..Metadata::default() };
    tables.put(key, metadata, None, Some(Vec::new()))?;
    Ok(metadata)
}

fn to_admit(fence: &Fence) -> Needed<'_> {
    Needed::ToAdmit(LockToken::from(fence).lock)
}

/// Runs `change` on the key's needed marks and its reservation, and stores the result.
fn change_fencing<T: Tables, R>(
    tables: &mut T,
    key: &str,
    needed: Needed<'_>,
    change: impl FnOnce(&mut Fencing) -> R,
) -> Result<R, T::Error> {
    let before = load_fencing(tables, key, needed)?;
    let mut after = before.clone();
    let outcome = change(&mut after);
    save_fencing(tables, key, &before, &after)?;
    Ok(outcome)
}

fn load_fencing<T: Tables>(tables: &T, key: &str, needed: Needed<'_>) -> Result<Fencing, T::Error> {
    let recorded = tables.recorded_tokens(key, needed)?;
    let marks = recorded.iter().map(|token| token.mark.clone()).collect();
    let mut fencing = Fencing::new(marks, tables.reserved_until(key)?);
    for RecordedToken { mark, read_version } in &recorded {
        if let Some(version) = read_version {
            fencing.restore_read_version(LockToken { lock: &mark.lock, token: mark.token }, *version);
        }
    }
    Ok(fencing)
}

/// Stores what has changed between `before` and `after`.
fn save_fencing<T: Tables>(
    tables: &mut T,
    key: &str,
    before: &Fencing,
    after: &Fencing,
) -> Result<(), T::Error> {
    for mark in after.marks() {
        let read_version = after.read_version(&mark.lock);
        if before.mark(&mark.lock) != Some(mark) || before.read_version(&mark.lock) != read_version {
            tables.record_token(key, RecordedToken { mark: mark.clone(), read_version })?;
        }
    }
    if after.reserved_until() != before.reserved_until() {
        tables.reserve(key, after.reserved_until())?;
    }
    Ok(())
}

fn check_backend<T: Tables>(tables: &mut T, shown: &BackendId) -> Result<(), T::Error> {
    match tables.backend()? {
        None => tables.set_backend(shown),
        Some(stored) if stored == *shown => Ok(()),
        Some(stored) => Err(StoreError::OtherBackend { stored, shown: shown.clone() }.into()),
    }
}
