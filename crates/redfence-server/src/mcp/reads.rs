//! The versions that a model has read, which its results expect unless they state one.
//!
//! A model cannot be relied on to pass a version back. A read under a `claim_id` is kept in the store, because that
//! ID outlives a session. Every read is also kept in the session, under the name of its agent.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use redfence::memory::{Expiry, Put, Query, RESERVED, Read, Store, StoreError, new_operation};

/// How many pairs of an agent and a key a session remembers.
const MAX_READS: usize = 1_000_000;

/// How many open claims of unnamed agents a session tells apart.
const MAX_CLAIMS: usize = 1_000;

/// When the store drops the reads of a claim that no session has ended.
const RETENTION: Duration = Duration::from_hours(30 * 24);

/// The reads of one session.
#[derive(Default)]
pub(super) struct AgentReads {
    /// By a hash of the agent and the key.
    versions: HashMap<u64, u64>,
    hasher: RandomState,
    /// Whether a read may be missing from `versions`.
    has_overflowed: bool,
    /// The claims that unnamed agents have received and not ended.
    unnamed_claims: HashSet<String>,
}

impl AgentReads {
    pub(super) fn note_read(&mut self, agent: &str, key: &str, version: u64) {
        if self.versions.len() == MAX_READS {
            self.versions.clear();
            self.has_overflowed = true;
        }
        self.versions.insert(self.hasher.hash_one((agent, key)), version);
    }

    /// Notes a search result or a later part of a value, which does not replace an earlier read.
    pub(super) fn note_glimpse(&mut self, agent: &str, key: &str, version: u64) {
        if self.version(agent, key).is_none() {
            self.note_read(agent, key, version);
        }
    }

    /// Advances an earlier read to the agent's own write. While unnamed agents have several claims, the read may be
    /// another's, and stays.
    pub(super) fn note_write(&mut self, agent: &str, key: &str, version: u64) {
        let is_one_agent = !agent.is_empty() || self.unnamed_claims.len() <= 1;
        if is_one_agent && let Some(known) = self.versions.get_mut(&self.hasher.hash_one((agent, key))) {
            *known = version;
        }
    }

    /// The version that a result must expect. If its read may have been dropped, only a new key can be written.
    pub(super) fn version(&self, agent: &str, key: &str) -> Option<u64> {
        let known = self.versions.get(&self.hasher.hash_one((agent, key))).copied();
        known.or(self.has_overflowed.then_some(0))
    }

    pub(super) fn note_claim(&mut self, agent: &str, claim_id: &str) {
        if agent.is_empty() && self.unnamed_claims.len() < MAX_CLAIMS {
            self.unnamed_claims.insert(claim_id.to_owned());
        }
    }

    pub(super) fn end_claim(&mut self, claim_id: &str) {
        self.unnamed_claims.remove(claim_id);
    }
}

/// The reads under one claim, each as a reserved key that holds the version.
pub(super) struct ClaimReads<'a> {
    store: &'a dyn Store,
    prefix: String,
}

impl<'a> ClaimReads<'a> {
    pub(super) fn new(store: &'a dyn Store, claim_id: &str) -> Self {
        Self { store, prefix: format!("{RESERVED}reads/{}:{claim_id}/", claim_id.len()) }
    }

    /// Without `replaces`, an earlier read stays.
    pub(super) async fn note_read(&self, key: &str, version: u64, replaces: bool) -> Result<(), StoreError> {
        let key = format!("{}{key}", self.prefix);
        let version = version.to_be_bytes();
        let mut put = Put::set(&key, &version).expiry(Expiry::After(RETENTION));
        put.expected = (!replaces).then_some(0);
        self.store.commit(&[put], new_operation()).await.map(drop)
    }

    /// Advances an earlier read to a write under this claim.
    pub(super) async fn note_write(&self, key: &str, version: u64) -> Result<(), StoreError> {
        match self.store.read(&format!("{}{key}", self.prefix), None).await? {
            Read::Value { .. } => self.note_read(key, version, true).await,
            Read::Missing { .. } | Read::Fenced { .. } => Ok(()),
        }
    }

    /// The version of each key that was read. A store without transactions has none, as it refuses claims.
    pub(super) async fn versions(&self) -> Result<HashMap<String, u64>, StoreError> {
        let mut versions = HashMap::new();
        let mut listing = Query::prefix(&self.prefix).limit(1000);
        loop {
            let mut page = self.store.search(&listing).await?;
            for entry in &page.entries {
                // An unreadable version protects like an outdated one.
                let version = entry.value.as_slice().try_into().map_or(0, u64::from_be_bytes);
                versions.insert(entry.key[self.prefix.len()..].to_owned(), version);
            }
            if !page.more {
                return Ok(versions);
            }
            listing.after = page.entries.pop().map(|entry| entry.key);
        }
    }

    /// Deletes the reads of a claim that has ended. If that fails, they expire.
    pub(super) async fn forget(&self) {
        while let Ok(keys) = self.store.keys(&self.prefix, None, 1000).await
            && !keys.is_empty()
        {
            let puts: Vec<_> = keys.iter().map(|key| Put::forget(key)).collect();
            if self.store.commit(&puts, new_operation()).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_agents_own_write_advances_its_read() {
        let mut reads = AgentReads::default();
        for agent in ["a", "b", ""] {
            reads.note_read(agent, "list", 1);
        }
        reads.note_write("a", "list", 2);
        reads.note_write("a", "status", 5);
        reads.note_glimpse("b", "list", 2);
        assert_eq!([reads.version("a", "list"), reads.version("b", "list")], [Some(2), Some(1)]);
        assert_eq!(reads.version("a", "status"), None);

        reads.note_claim("", "one");
        reads.note_claim("", "two");
        reads.note_write("", "list", 2);
        assert_eq!(reads.version("", "list"), Some(1));
        reads.end_claim("two");
        reads.note_write("", "list", 3);
        assert_eq!(reads.version("", "list"), Some(3));
    }
}
