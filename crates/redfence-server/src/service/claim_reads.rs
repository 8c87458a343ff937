//! The versions that were read under a claim, which its writes and results state unless the client states one.
//!
//! They are kept in the store, because a claim outlives a session and a server. Each is a reserved key.

use std::collections::HashMap;
use std::time::Duration;

use redfence::memory::recipes::{Claim, TaskQueue};
use redfence::memory::{Expiry, Put, Query, RESERVED, Read, SharedMemory, Store, StoreError, new_operation};
use redfence_proto::memory::read_version::{Rank, ReadVersion};

/// When the store drops the reads of a claim that nothing has ended.
const RETENTION: Duration = Duration::from_hours(30 * 24);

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

/// The reads under one claim. A store without transactions has none, as it refuses a claim's writes.
pub(crate) struct ClaimReads<'a> {
    store: &'a dyn Store,
    prefix: String,
}

impl<'a> ClaimReads<'a> {
    pub(crate) fn new(memory: &'a SharedMemory, queue: &str, claim: &Claim) -> Self {
        let id = claim_id(queue, claim);
        Self { store: &**memory.store(), prefix: format!("{}{}:{id}/", root(), id.len()) }
    }

    /// Without `replaces`, an earlier read stays.
    pub(crate) async fn note_read(&self, key: &str, version: u64, replaces: bool) -> Result<(), StoreError> {
        if !self.store.capabilities().transactions {
            return Ok(());
        }
        let key = format!("{}{key}", self.prefix);
        let version = version.to_be_bytes();
        let mut put = Put::set(&key, &version).expiry(Expiry::After(RETENTION));
        put.expected = (!replaces).then_some(0);
        self.store.commit(&[put], new_operation()).await.map(drop)
    }

    /// Lets later writes build on one that was `based_on` a version of a key whose record has the version `read`.
    /// If this fails, they are refused until the key is read again.
    pub(crate) async fn note_write(&self, key: &str, read: u64, based_on: Option<u64>, created: u64) {
        let mut remembered = ReadVersion::new(read, Rank::Leased);
        if based_on == Some(read) {
            remembered.note_write(created);
        } else {
            remembered.note_own_change(created);
        }
        if remembered.version() != read {
            let _ = self.note_read(key, remembered.version(), true).await;
        }
    }

    /// The version of one key, if it was read.
    pub(crate) async fn version(&self, key: &str) -> Result<Option<u64>, StoreError> {
        Ok(match self.store.read(&format!("{}{key}", self.prefix), None).await? {
            Read::Value { value, .. } => Some(decode(&value)),
            Read::Missing { .. } | Read::Fenced { .. } => None,
        })
    }

    /// The version of each key that was read.
    pub(crate) async fn versions(&self) -> Result<HashMap<String, u64>, StoreError> {
        let mut versions = HashMap::new();
        let mut listing = Query::prefix(&self.prefix).limit(PAGE_SIZE);
        loop {
            let mut page = self.store.search(&listing).await?;
            for entry in &page.entries {
                versions.insert(entry.key[self.prefix.len()..].to_owned(), decode(&entry.value));
            }
            if !page.more {
                return Ok(versions);
            }
            listing.after = page.entries.pop().map(|entry| entry.key);
        }
    }

    /// Deletes the reads of a claim that has ended. If that fails, [`forget_ended`] does it later.
    pub(crate) async fn forget(&self) {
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

/// An unreadable version protects like an outdated one.
fn decode(record: &[u8]) -> u64 {
    record.try_into().map_or(0, u64::from_be_bytes)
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

    #[tokio::test]
    async fn only_the_reads_of_ended_claims_are_swept() {
        let memory = SharedMemory::new(InProcessStore::default());
        let queue = TaskQueue::new(memory.clone(), "a/b");
        queue.add("t", b"").await.unwrap();
        let mut claims = Vec::new();
        for _ in 0..3 {
            let claim = queue.claim("worker", Duration::ZERO).await.unwrap().unwrap();
            for key in ["one", "two"] {
                ClaimReads::new(&memory, "a/b", &claim).note_read(key, 7, true).await.unwrap();
            }
            claims.push(claim);
        }
        forget_ended(&memory).await.unwrap();
        let mut counts = Vec::new();
        for claim in &claims {
            counts.push(ClaimReads::new(&memory, "a/b", claim).versions().await.unwrap().len());
        }
        assert_eq!(counts, [0, 0, 2]);
    }
}
