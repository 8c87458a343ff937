//! The records of a claim's [reads](super::reads).
//!
//! They are kept in the store, because a claim outlives a session and a server. Each is a reserved key, whose value is
//! the version that was read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use redfence::memory::recipes::{Claim, TaskQueue};
use redfence::memory::{
    Committed, Entry, Expiry, Fetch, Put, Query, RESERVED, Read, SharedMemory, Store, StoreError,
    new_operation,
};
use redfence_proto::memory::read_version::ReadVersion;

use super::versions::without_effect;

/// When the store drops the reads of a claim that nothing has ended.
const RETENTION: Duration = Duration::from_hours(30 * 24);

/// The TTL that marks a record which [yields to a hit](ReadVersion::yields_to_hit). The value has no room for that,
/// since servers of every release must be able to read it.
const YIELDING_RETENTION: Duration = Duration::from_hours(29 * 24);

const PAGE_SIZE: usize = 1000;

/// Names a claim, for MCP and in the keys of its reads. It needs no server state.
pub(crate) fn claim_id(queue: &str, claim: &Claim) -> String {
    format!("{}:{}:{queue}/{}", claim.number, queue.len(), claim.task)
}

/// The queue and the claim, without its payload.
pub(crate) fn parse_claim_id(id: &str) -> Option<(&str, Claim)> {
    let (number, rest) = id.split_once(':')?;
    let (length, names) = rest.split_once(':')?;
    let (queue, task) = names.split_at_checked(length.parse().ok()?)?;
    let task = task.strip_prefix('/')?.to_owned();
    Some((queue, Claim { task, payload: Vec::new(), number: number.parse().ok()? }))
}

/// Some records of one claim, by the key that was read.
#[derive(Default)]
pub(super) struct Records(HashMap<String, Record>);

struct Record {
    read: ReadVersion,
    /// The version of the record itself.
    revision: u64,
}

impl Records {
    pub(super) fn get(&self, key: &str) -> Option<ReadVersion> {
        self.0.get(key).map(|record| record.read)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn revision(&self, key: &str) -> u64 {
        self.0.get(key).map_or(0, |record| record.revision)
    }
}

/// A change of the record of `key`, unless that has another revision than the `expected` one.
struct Change<'a> {
    key: &'a str,
    read: ReadVersion,
    expected: Option<u64>,
}

/// The reads under one claim. A store without transactions has none, as it refuses a claim's writes.
///
/// No error is [`StoreError::Unknown`], which would tell a client that its own request may have been applied.
#[derive(Clone)]
pub(super) struct ClaimReads {
    store: Arc<dyn Store>,
    prefix: String,
}

impl ClaimReads {
    pub(super) fn new(memory: &SharedMemory, queue: &str, claim: &Claim) -> Self {
        let id = claim_id(queue, claim);
        Self { store: Arc::clone(memory.store()), prefix: format!("{}{}:{id}/", root(), id.len()) }
    }

    /// The records of these keys, and perhaps of others.
    pub(super) async fn load(&self, keys: &[&str]) -> Result<Records, StoreError> {
        let mut records = Records::default();
        let Some((first, last)) = keys.iter().min().zip(keys.iter().max()) else { return Ok(records) };
        if !self.store.capabilities().transactions {
            return Ok(records);
        }
        // A listing can begin only after a key.
        let first = self.record_key(first);
        let last = self.record_key(last);
        let read = self.store.fetch(&first, Fetch::default()).await.map_err(without_effect)?;
        if let Read::Value { value: entry, .. } = read {
            self.add(&mut records, &entry);
        }
        if first < last {
            self.list(&mut records, Some(first), Some(&last)).await?;
        }
        Ok(records)
    }

    pub(super) async fn load_all(&self) -> Result<Records, StoreError> {
        let mut records = Records::default();
        if self.store.capabilities().transactions {
            self.list(&mut records, None, None).await?;
        }
        Ok(records)
    }

    pub(super) async fn replace(&self, key: &str, read: ReadVersion) -> Result<(), StoreError> {
        self.commit(&[Change { key, read, expected: None }]).await.map(drop)
    }

    /// Stores reads that were derived from the `loaded` records, in one commit. A record that another request has
    /// changed since stays, because that may have been a read of a higher rank.
    pub(super) async fn update(
        &self,
        loaded: &Records,
        reads: Vec<(&str, ReadVersion)>,
    ) -> Result<(), StoreError> {
        let mut changes = Vec::new();
        for (key, read) in reads {
            if loaded.get(key).map(encode) != Some(encode(read)) {
                changes.push(Change { key, read, expected: Some(loaded.revision(key)) });
            }
        }
        // Each conflict removes at least one change.
        while let Some(outdated) = self.commit(&changes).await? {
            changes.swap_remove(outdated);
            let keys: Vec<_> = changes.iter().map(|change| change.key).collect();
            let current = self.load(&keys).await?;
            changes.retain(|change| change.expected == Some(current.revision(change.key)));
        }
        Ok(())
    }

    /// Returns the index of a change whose record has another revision, in which case none was made.
    async fn commit(&self, changes: &[Change<'_>]) -> Result<Option<usize>, StoreError> {
        if changes.is_empty() || !self.store.capabilities().transactions {
            return Ok(None);
        }
        let mut records = Vec::new();
        for change in changes {
            records.push((self.record_key(change.key), encode(change.read), change.expected));
        }
        let mut puts = Vec::new();
        for (key, (value, ttl), expected) in &records {
            let mut put = Put::set(key, value).expiry(Expiry::After(*ttl));
            put.expected = *expected;
            puts.push(put);
        }
        match self.store.commit(&puts, new_operation()).await.map_err(without_effect)? {
            Committed::Conflict { index, .. } => Ok(Some(index)),
            _ => Ok(None),
        }
    }

    /// Adds the records that follow the record `after`, at least up to the record `last`.
    async fn list(
        &self,
        records: &mut Records,
        after: Option<String>,
        last: Option<&str>,
    ) -> Result<(), StoreError> {
        let mut listing = Query::prefix(&self.prefix).limit(PAGE_SIZE);
        listing.after = after;
        loop {
            let mut page = self.store.search(&listing).await.map_err(without_effect)?;
            for entry in &page.entries {
                self.add(records, entry);
            }
            listing.after = page.entries.pop().map(|entry| entry.key);
            let has_reached_last = last.is_some() && listing.after.as_deref() >= last;
            if !page.more || has_reached_last {
                return Ok(());
            }
        }
    }

    fn add(&self, records: &mut Records, entry: &Entry) {
        let key = entry.key[self.prefix.len()..].to_owned();
        records.0.insert(key, Record { read: decode(entry), revision: entry.version });
    }

    fn record_key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Deletes the reads of a claim that has ended. If that fails, [`forget_ended`] does it later.
    pub(super) async fn forget(&self) {
        while let Ok(keys) = self.store.keys(&self.prefix, None, PAGE_SIZE).await
            && !keys.is_empty()
        {
            let puts: Vec<_> = keys.iter().map(|key| Put::forget(key)).collect();
            if self.store.commit(&puts, new_operation()).await.is_err() || keys.len() < PAGE_SIZE {
                return;
            }
        }
    }
}

/// Deletes the reads of claims that have ended without a call of their holders, as when a worker has died.
pub(super) async fn forget_ended(memory: &SharedMemory) -> Result<(), StoreError> {
    let root = root();
    let mut after = None::<String>;
    while let Some(key) = memory.store().keys(&root, after.as_deref(), 1).await?.pop() {
        let Some((queue, claim)) = claim_of(&key[root.len()..]) else {
            after = Some(key);
            continue;
        };
        let reads = ClaimReads::new(memory, queue, &claim);
        let checked = TaskQueue::new(memory.clone(), queue).fenced_without_reads(&claim);
        match checked.store().read(&key, None).await {
            Err(StoreError::StaleClaim { .. }) => reads.forget().await,
            other => drop(other?),
        }
        // Skip the claim's other keys.
        after = Some(format!("{}{}", reads.prefix, char::MAX).max(key));
    }
    Ok(())
}

fn root() -> String {
    format!("{RESERVED}reads/")
}

/// The claim that a key below the root belongs to.
fn claim_of(name: &str) -> Option<(&str, Claim)> {
    let (length, rest) = name.split_once(':')?;
    parse_claim_id(rest.get(..length.parse().ok()?)?)
}

/// The value and the TTL of a record.
fn encode(read: ReadVersion) -> ([u8; 8], Duration) {
    let ttl = if read.yields_to_hit() { YIELDING_RETENTION } else { RETENTION };
    (read.version().to_be_bytes(), ttl)
}

/// An unreadable version protects like an outdated one.
fn decode(record: &Entry) -> ReadVersion {
    let version = record.value[..].try_into().map_or(0, u64::from_be_bytes);
    ReadVersion::from_record(version, record.ttl == Some(YIELDING_RETENTION))
}

#[cfg(test)]
mod tests {
    use redfence::memory::InProcessStore;

    use super::*;

    #[test]
    fn an_id_names_one_claim() {
        for (queue, task) in [("a", "b/c"), ("a/b", "c"), ("1:é:", "/2:"), ("", "t")] {
            let claim = Claim { task: task.to_owned(), payload: Vec::new(), number: 7 };
            assert_eq!(parse_claim_id(&claim_id(queue, &claim)), Some((queue, claim)));
        }
        for id in ["", "lock-1", "1:9:q/t", "1:1:é/t", "-1:1:q/t", "1:1:qt"] {
            assert_eq!(parse_claim_id(id), None, "{id}");
        }
    }

    fn reads_of_a_claim() -> ClaimReads {
        let claim = Claim { task: "t".to_owned(), payload: Vec::new(), number: 1 };
        ClaimReads::new(&SharedMemory::new(InProcessStore::default()), "q", &claim)
    }

    #[tokio::test]
    async fn an_update_skips_only_the_records_that_have_changed_since_it_loaded_them() {
        let reads = reads_of_a_claim();
        let keys = ["a", "b", "c"];
        let loaded = reads.load(&keys).await.unwrap();
        let read = ReadVersion::from_record(1, false);
        reads.replace("a", read).await.unwrap();
        reads.replace("c", read).await.unwrap();
        let hit = ReadVersion::from_record(2, true);
        reads.update(&loaded, keys.map(|key| (key, hit)).into()).await.unwrap();
        let records = reads.load(&keys).await.unwrap();
        assert_eq!(keys.map(|key| records.get(key)), [read, hit, read].map(Some));
    }

    #[tokio::test]
    async fn records_are_loaded_across_pages_but_not_beyond_the_last_key() {
        let reads = reads_of_a_claim();
        let keys: Vec<_> = (0..2 * PAGE_SIZE + 3).map(|number| format!("{number:04}")).collect();
        let hits = keys.iter().map(|key| (key.as_str(), ReadVersion::from_record(1, true))).collect();
        reads.update(&Records::default(), hits).await.unwrap();
        let wanted = [&keys[PAGE_SIZE + 2][..], &keys[1]];
        let records = reads.load(&wanted).await.unwrap();
        assert!(wanted.iter().all(|key| records.get(key).is_some()));
        assert_eq!(records.get(&keys[2 * PAGE_SIZE + 2]), None);
    }

    #[tokio::test]
    async fn the_format_of_a_record_is_stable() {
        let reads = reads_of_a_claim();
        let key = format!("{RESERVED}reads/7:1:1:q/t/k");
        reads.replace("k", ReadVersion::from_record(7, true)).await.unwrap();
        let value = 7_u64.to_be_bytes();
        assert_eq!(
            reads.store.read(&key, None).await.unwrap(),
            Read::Value { value: value.into(), version: 1 }
        );
        // This is how a server of 0.9.0 records a read, which no hit may replace.
        let read = Put::set(&key, &value).expiry(Expiry::After(Duration::from_hours(30 * 24)));
        reads.store.commit(&[read], new_operation()).await.unwrap();
        assert_eq!(reads.load(&["k"]).await.unwrap().get("k"), Some(ReadVersion::from_record(7, false)));
    }

    #[tokio::test]
    async fn only_the_reads_of_ended_claims_are_swept() {
        let memory = SharedMemory::new(InProcessStore::default());
        let queue = TaskQueue::new(memory.clone(), "a/b");
        queue.add("t", b"").await.unwrap();
        let mut claims = Vec::new();
        for _ in 0..3 {
            let claim = queue.claim("worker", Duration::ZERO).await.unwrap().unwrap();
            for key in ["one", "two"] {
                let read = ReadVersion::from_record(7, false);
                ClaimReads::new(&memory, "a/b", &claim).replace(key, read).await.unwrap();
            }
            claims.push(claim);
        }
        forget_ended(&memory).await.unwrap();
        let mut counts = Vec::new();
        for claim in &claims {
            counts.push(ClaimReads::new(&memory, "a/b", claim).load_all().await.unwrap().0.len());
        }
        assert_eq!(counts, [0, 0, 2]);
    }
}
