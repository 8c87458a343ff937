//! A store inside this process, for tests and for the tasks of one process.

mod marks;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::{Arc, MutexGuard};

use async_trait::async_trait;
use redfence_proto::memory::fencing::Needed;

use self::marks::Marks;
use super::batch::ValidatedCommit;
use super::tables::{self, RecordedToken, Tables};
use crate::memory::store::adapters;
use crate::memory::store::embedding_source::{ComputedEmbeddings, EmbeddingSource};
use crate::memory::store::entry::{Metadata, now, with_source};
use crate::memory::store::key_range::KeyRange;
use crate::memory::store::removed_scan::{RemovedKeys, SCAN_SIZE};
use crate::memory::store::search::Pager;
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Finding, Operation, Page, Put, Query,
    REMEMBERED, Read, Store, StoreError, Written, checked_key,
};
use crate::sync::Mutex;

/// A store in this process's memory, without persistence. Clones share the same values.
#[derive(Clone, Default)]
pub struct InProcessStore {
    state: Arc<Mutex<InProcessTables>>,
}

/// Omits the values, which may be large or secret.
impl fmt::Debug for InProcessStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InProcessStore").field("keys", &self.state().key_states.len()).finish()
    }
}

#[derive(Default)]
struct InProcessTables {
    backend: Option<BackendId>,
    /// Separate from `key_states`, so that listings do not visit removed keys.
    values: BTreeMap<String, StoredValue>,
    key_states: BTreeMap<String, KeyState>,
    value_expiry: BTreeSet<(i64, String)>,
    /// The keys that remember operations, each with its [`KeyState::oldest_recorded_at`].
    history_expiry: BTreeSet<(i64, String)>,
    /// The number and the dimension of the supplied embeddings.
    embedding_count: usize,
    dimension: usize,
}

struct StoredValue {
    metadata: Metadata,
    value: Vec<u8>,
    embeddings: Vec<Vec<f32>>,
    source: Option<EmbeddingSource>,
}

impl StoredValue {
    fn supplied(&self) -> &[Vec<f32>] {
        if self.source.is_none() { &self.embeddings } else { &[] }
    }

    /// The embeddings that a vector query compares.
    fn ranked_by(&self, query: &Query) -> impl Iterator<Item = &Vec<f32>> {
        let known = self.source.as_ref().zip(query.model.as_ref());
        let is_ranked = known.is_none_or(|(source, model)| source.is_ranked_by(model));
        let dimension = query.near.as_ref().map(Vec::len);
        self.embeddings.iter().filter(move |embedding| is_ranked && Some(embedding.len()) == dimension)
    }

    fn is_outdated_for(&self, model: &str) -> bool {
        self.source.as_ref().is_some_and(|source| source.is_outdated_for(model))
    }
}

/// The part of a key that outlives its value.
#[derive(Default)]
struct KeyState {
    version: u64,
    /// Whether an expiry has created `version`.
    has_expired: bool,
    marks: Marks,
    reserved_until: Option<i64>,
    applied: VecDeque<AppliedWrite>,
    /// No operation in `applied` was recorded before this time.
    oldest_recorded_at: i64,
}

struct AppliedWrite {
    operation_id: Operation,
    version: u64,
    receipt: Vec<u8>,
    recorded_at: i64,
}

impl InProcessStore {
    fn state(&self) -> MutexGuard<'_, InProcessTables> {
        self.state.lock()
    }
}

#[async_trait]
impl Store for InProcessStore {
    fn name(&self) -> &str {
        "in-process"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { transactions: true, vector_search: true, computed_embeddings: true }
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        adapters::read(self, key, fence).await
    }

    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        adapters::write(self, Put::of(key, change), change.operation).await
    }

    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        adapters::forget(self, key).await
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        tables::fetch(&mut *self.state(), checked_key(key)?, options, now())
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let batch = ValidatedCommit::new(puts, operation_id)?;
        tables::commit(&mut *self.state(), batch, now())
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let range = KeyRange::new(prefix, after, None);
        Ok(self.state().unexpired(range).take(limit).map(|(key, _)| key.clone()).collect())
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        Ok(self.state().unexpired(KeyRange::new(prefix, None, None)).count() as u64)
    }

    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        let state = self.state();
        let values = state.unexpired(KeyRange::new(&query.prefix, None, None));
        Ok(values.filter(|(_, stored)| stored.ranked_by(query).next().is_none()).count() as u64)
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        self.state().search(query)
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        keys.iter().try_for_each(|key| checked_key(key).map(drop))?;
        let mut state = self.state();
        let now = now();
        for key in keys {
            let metadata = state.metadata(key)?;
            if let Some(ttl) = metadata.ttl
                && !metadata.is_expired(now)
                && let Some(stored) = state.take(key)
            {
                state.insert(
                    key,
                    StoredValue { metadata: Metadata { expires: Some(now + ttl), ..metadata }, ..stored },
                );
            }
        }
        Ok(())
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        tables::purge(&mut *self.state(), now(), limit)
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        Ok(self.state().expire_history(now(), usize::MAX)? as u64)
    }

    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        let message = "values are private to this process and end with it; use sqlite:PATH to keep them";
        Ok(vec![Finding::warning("store-volatile", message)])
    }

    /// Takes no lock, so a long search cannot delay the probe.
    async fn ready(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        let KeyRange { from, to } = KeyRange::new(prefix, cursor, None);
        let state = self.state();
        let keys = state.key_states.range(from..to).take(SCAN_SIZE);
        let rows =
            keys.map(|(key, key_state)| (key.clone(), key_state.version, !state.values.contains_key(key)));
        Ok(RemovedKeys::among(rows.collect()))
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        let state = self.state();
        let reserved = crate::memory::RESERVED.to_owned()..;
        let all = state.key_states.len() - state.key_states.range(reserved.clone()).count();
        let live = state.values.len() - state.values.range(reserved).count();
        Ok(Some(all.saturating_sub(live) as u64))
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        Ok(self
            .state()
            .key_states
            .get(key)
            .is_some_and(|state| state.version == version && state.has_expired))
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.state().backend()
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        let mut state = self.state();
        if tables::change_backend(&mut *state, from, to)? {
            state.key_states.values_mut().for_each(|key_state| key_state.marks = Marks::default());
        }
        Ok(())
    }
}

impl InProcessTables {
    fn key_state(&mut self, key: &str) -> &mut KeyState {
        self.key_states.entry(key.to_owned()).or_default()
    }

    fn unexpired(&self, range: KeyRange) -> impl Iterator<Item = (&String, &StoredValue)> {
        let now = now();
        self.values.range(range.from..range.to).filter(move |(_, stored)| !stored.metadata.is_expired(now))
    }

    fn take(&mut self, key: &str) -> Option<StoredValue> {
        let (key, stored) = self.values.remove_entry(key)?;
        if let Some(expires) = stored.metadata.expires {
            self.value_expiry.remove(&(expires, key));
        }
        self.embedding_count -= stored.supplied().len();
        Some(stored)
    }

    fn insert(&mut self, key: &str, stored: StoredValue) {
        self.embedding_count += stored.supplied().len();
        self.dimension = stored.supplied().first().map_or(self.dimension, Vec::len);
        self.value_expiry.extend(stored.metadata.expires.map(|expires| (expires, key.to_owned())));
        self.values.insert(key.to_owned(), stored);
    }

    fn search(&self, query: &Query) -> Result<Page, StoreError> {
        let matcher = query.matcher()?;
        let found = self.unexpired(query.range()).filter(|(key, stored)| matcher.matches(key, &stored.value));
        let found = found.filter(|(_, stored)| {
            query.outdated_for.as_ref().is_none_or(|model| stored.is_outdated_for(model))
        });
        let mut hits: Vec<_> = match &query.near {
            Some(near) => {
                let best = |stored: &StoredValue| {
                    stored.ranked_by(query).map(|embedding| cosine(embedding, near)).reduce(f64::max)
                };
                let scored = found.map(|(key, stored)| (best(stored), key, stored));
                scored.filter(|(score, ..)| score.is_some() || query.unembedded).collect()
            }
            None => {
                let needed = query.offset.saturating_add(query.limit).saturating_add(1);
                let needed = if query.newest_first { usize::MAX } else { needed };
                found.take(needed).map(|(key, stored)| (None, key, stored)).collect()
            }
        };
        if let (Some(near), None) = (&query.near, &query.model)
            && hits.iter().all(|(score, ..)| score.is_none())
        {
            tables::check_dimension(self, near.len())?;
        }
        // The sorts are stable, so ties remain in key order.
        if query.near.is_some() {
            hits.sort_by(|(a, ..), (b, ..)| b.partial_cmp(a).unwrap_or(Ordering::Equal));
        } else if query.newest_first {
            hits.sort_by_key(|(.., stored)| std::cmp::Reverse(stored.metadata.updated));
        }
        let mut pager = Pager::new(query);
        for (score, key, stored) in hits.into_iter().skip(query.offset) {
            let embeddings = if query.embeddings { stored.embeddings.clone() } else { Vec::new() };
            if !pager.push(Entry {
                score,
                embeddings,
                source: if query.embeddings { stored.source.clone() } else { None },
                ..stored.metadata.entry(key.clone(), stored.value.clone())
            }) {
                break;
            }
        }
        Ok(pager.page)
    }
}

impl Tables for InProcessTables {
    type Error = StoreError;
    #[cfg(feature = "metrics")]
    const NAME: &str = "in-process";

    fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        Ok(self.backend.clone())
    }

    fn set_backend(&mut self, backend: &BackendId) -> Result<(), StoreError> {
        self.backend = Some(BackendId::new(backend.as_str()));
        Ok(())
    }

    fn other_dimension(&self, given: usize) -> Result<Option<usize>, StoreError> {
        Ok((self.embedding_count > 0 && self.dimension != given).then_some(self.dimension))
    }

    fn expired(&self, now: i64, limit: usize) -> Result<Vec<String>, StoreError> {
        let due = self.value_expiry.iter().take_while(|(expires, _)| *expires <= now);
        Ok(due.take(limit).map(|(_, key)| key.clone()).collect())
    }

    fn metadata(&self, key: &str) -> Result<Metadata, StoreError> {
        Ok(match self.values.get(key) {
            Some(stored) => stored.metadata,
            None => Metadata {
                version: self.key_states.get(key).map_or(0, |key_state| key_state.version),
                ..Metadata::default()
            },
        })
    }

    fn read_entry(&self, key: &str, embeddings: bool) -> Result<Read<Entry>, StoreError> {
        let stored = self.values.get(key);
        let (source, embeddings) = match stored {
            Some(stored) if embeddings => (stored.source.clone(), stored.embeddings.clone()),
            _ => (None, Vec::new()),
        };
        let value = stored.map(|stored| stored.value.clone());
        Ok(with_source(self.metadata(key)?.read(key, value, embeddings), source))
    }

    fn put(
        &mut self,
        key: &str,
        metadata: Metadata,
        value: Option<Vec<u8>>,
        embeddings: Option<Vec<Vec<f32>>>,
    ) -> Result<(), StoreError> {
        let old = self.take(key);
        let key_state = self.key_state(key);
        key_state.version = metadata.version;
        key_state.has_expired = value.is_none() && metadata.updated.is_some();
        let Some(value) = value else { return Ok(()) };
        let (embeddings, source) = match (embeddings, old) {
            (None, Some(old)) => (old.embeddings, old.source.map(EmbeddingSource::outdated)),
            (embeddings, _) => (embeddings.unwrap_or_default(), None),
        };
        self.insert(key, StoredValue { metadata, value, embeddings, source });
        Ok(())
    }

    fn set_computed(&mut self, key: &str, computed: ComputedEmbeddings) -> Result<(), StoreError> {
        if let Some(stored) = self.take(key) {
            self.insert(
                key,
                StoredValue { embeddings: computed.vectors, source: Some(computed.source), ..stored },
            );
        }
        Ok(())
    }

    fn forget(&mut self, key: &str) -> Result<(), StoreError> {
        self.take(key);
        if let Some((key, key_state)) = self.key_states.remove_entry(key) {
            self.history_expiry.remove(&(key_state.oldest_recorded_at, key));
        }
        Ok(())
    }

    fn recorded_tokens(&self, key: &str, needed: Needed<'_>) -> Result<Vec<RecordedToken>, StoreError> {
        Ok(self.key_states.get(key).map(|key_state| key_state.marks.get(needed)).unwrap_or_default())
    }

    fn record_token(&mut self, key: &str, token: RecordedToken) -> Result<(), StoreError> {
        self.key_state(key).marks.insert(token);
        Ok(())
    }

    fn reserved_until(&self, key: &str) -> Result<Option<i64>, StoreError> {
        Ok(self.key_states.get(key).and_then(|key_state| key_state.reserved_until))
    }

    fn reserve(&mut self, key: &str, until: Option<i64>) -> Result<(), StoreError> {
        self.key_state(key).reserved_until = until;
        Ok(())
    }

    fn find_operation(
        &self,
        key: &str,
        operation_id: Operation,
    ) -> Result<Option<(u64, Vec<u8>)>, StoreError> {
        let found = self.key_states.get(key).and_then(|key_state| {
            key_state.applied.iter().find(|applied| applied.operation_id == operation_id)
        });
        Ok(found.map(|applied| (applied.version, applied.receipt.clone())))
    }

    fn record_operation(
        &mut self,
        key: &str,
        operation_id: Operation,
        version: u64,
        receipt: Vec<u8>,
        now: i64,
    ) -> Result<(), StoreError> {
        let key_state = self.key_states.entry(key.to_owned()).or_default();
        if key_state.applied.is_empty() {
            key_state.oldest_recorded_at = now;
            self.history_expiry.insert((now, key.to_owned()));
        } else if key_state.applied.len() == REMEMBERED {
            key_state.applied.pop_front();
        }
        key_state.applied.push_back(AppliedWrite { operation_id, version, receipt, recorded_at: now });
        Ok(())
    }

    fn expire_history(&mut self, now: i64, limit: usize) -> Result<usize, StoreError> {
        let cutoff = tables::history_cutoff(now);
        let mut dropped = 0;
        while dropped < limit
            && self
                .history_expiry
                .first()
                .is_some_and(|(oldest_recorded_at, _)| *oldest_recorded_at <= cutoff)
            && let Some((_, key)) = self.history_expiry.pop_first()
        {
            let key_state = self.key_state(&key);
            let old = key_state.applied.iter().take_while(|applied| applied.recorded_at <= cutoff).count();
            key_state.applied.drain(..old);
            key_state.applied.shrink_to(2 * key_state.applied.len());
            dropped += old;
            if let Some(oldest_recorded_at) = key_state.applied.front().map(|applied| applied.recorded_at) {
                key_state.oldest_recorded_at = oldest_recorded_at;
                self.history_expiry.insert((oldest_recorded_at, key));
            }
        }
        Ok(dropped)
    }
}

fn cosine(a: &[f32], b: &[f32]) -> f64 {
    let mut ab = 0.0;
    let mut aa = 0.0;
    let mut bb = 0.0;
    for (a, b) in a.iter().zip(b) {
        let a = f64::from(*a);
        let b = f64::from(*b);
        ab += a * b;
        aa += a * a;
        bb += b * b;
    }
    if ab == 0.0 { 0.0 } else { (ab / f64::sqrt(aa * bb)).clamp(-1.0, 1.0) }
}

#[cfg(test)]
mod tests {
    use redfence_proto::memory::REMEMBERED_FOR;

    use super::*;
    use crate::memory::store::entry::micros;

    #[test]
    fn operations_expire_with_age_and_versions_remain() {
        let (mut state, hour) = (InProcessTables::default(), micros(REMEMBERED_FOR));
        let mut commit = |put, operation_id, now| {
            tables::commit(&mut state, ValidatedCommit::new(&[put], Operation(operation_id)).unwrap(), now)
                .unwrap()
        };
        let remembered = |committed| matches!(committed, Committed::Applied { replayed: true, .. });
        commit(Put::set("idle", b""), 1, 0);
        commit(Put::set("removed", b""), 2, 0);
        commit(Put::remove("removed"), 3, 10);
        commit(Put::set("forgotten", b""), 4, hour - 1);
        commit(Put::forget("forgotten"), 5, hour - 1);
        assert!(remembered(commit(Put::check("idle"), 1, hour - 1)));
        assert!(remembered(commit(Put::check("removed"), 3, hour)));
        assert!(!remembered(commit(Put::check("idle"), 1, hour)));
        assert!(!remembered(commit(Put::check("removed"), 2, hour)));
        let late = commit(Put::remove("removed").expecting(1), 3, hour + 10);
        assert_eq!(late, Committed::Conflict { index: 0, version: 2, value: None });
        assert!(state.history_expiry.is_empty());
        assert!(state.key_states.values().all(|key_state| key_state.applied.capacity() == 0));
    }
}
