//! Values, budgets and task queues on behalf of a client.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::{LockState, Overview};
use redfence::memory::recipes::{Budget, TaskQueue};
use redfence::memory::{Entry, Fence, Fetch, Page, Query, Read, Store, StoreError, UpdateError};
use redfence::{FencingToken, Owner};
use redfence_proto::memory::fencing::successor;

use super::Service;
use super::client::{Client, Forbidden, Right};
use super::embeddings;
use super::keys::checked_client_key;
use super::leases::LocalLease;
use super::reads::{ClaimMemory, LockReads, Reads, Recording};
use super::search::{MAX_SCANNED_KEYS, PAGE_BYTES, Search};
use super::writer::Writer;

/// A key that a client may read, along with all keys that begin with it.
pub(crate) struct Reader<'a> {
    store: &'a dyn Store,
    key: &'a str,
    may_write: bool,
    reads: Reads,
}

/// Why the store has rejected the token of a lease that is still held.
pub(crate) enum FenceCause {
    /// Another writer has changed the key since the lease read it.
    Changed,
    /// The larger token came from elsewhere, and the next lease would be rejected too.
    TokensBehind(UpdateError),
}

impl Service {
    pub(crate) fn reader<'a>(&'a self, client: &Client, key: &'a str) -> Result<Reader<'a>, Forbidden> {
        client.require(Right::Read, key)?;
        let may_write = client.can(Right::Write, key);
        Ok(Reader { store: &**self.memory.store(), key, may_write, reads: Reads::default() })
    }

    pub(crate) fn writer<'a>(&'a self, client: &Client, key: &'a str) -> Result<Writer<'a>, Forbidden> {
        client.require(Right::Write, key)?;
        let may_read = client.can(Right::Read, key);
        Ok(Writer { service: self, memory: &self.memory, key, may_read, reads: Reads::default() })
    }

    pub(crate) fn budget(&self, client: &Client, right: Right, name: &str) -> Result<Budget, Forbidden> {
        client.require(right, name)?;
        Ok(Budget::new(self.memory.clone(), name))
    }

    pub(crate) fn queue(&self, client: &Client, right: Right, name: &str) -> Result<TaskQueue, Forbidden> {
        // The right must cover the keys of the queue's tasks.
        client.require(right, &format!("{name}/"))?;
        Ok(TaskQueue::new(self.memory.clone(), name))
    }

    /// The fence for reads and writes under this lease.
    pub(crate) fn fence_of(&self, held: &LocalLease) -> Option<Fence> {
        held.lease
            .token()
            .map(|token| Fence::new(self.locks.backend_id(), token).for_lock(held.lease.resource()))
    }

    /// Explains why the store rejected `fence`, if its owner still holds the lock, so that no later holder can
    /// exist.
    pub(crate) async fn fence_cause(
        &self,
        fence: &Fence,
        owner: Owner,
        seen: FencingToken,
    ) -> Option<FenceCause> {
        let nodes = self.locks.inspect(fence.lock()?).await.ok()?;
        let lock = Overview::of(&nodes, self.locks.quorum());
        if lock.state != LockState::Held || lock.holder != Some(owner.to_string()) {
            return None;
        }
        // The store refuses a stale token with its successor.
        Some(match seen == successor(fence.token) {
            true => FenceCause::Changed,
            false => FenceCause::TokensBehind(UpdateError::TokensBehind { seen, offered: fence.token }),
        })
    }
}

impl<'a> Reader<'a> {
    /// Reads through the memory of a claim, if there is one, and records its reads and hits.
    pub(crate) fn under_claim(mut self, claimed: Option<&'a ClaimMemory>) -> Self {
        if let Some(claimed) = claimed {
            self.store = &**claimed.memory.store();
            self.reads.claim = Some(claimed.reads.clone());
        }
        self
    }

    /// Records the reads of an MCP lock, if there is one.
    pub(crate) fn under_lock(mut self, reads: Option<LockReads>) -> Self {
        self.reads.lock = reads;
        self
    }

    pub(crate) async fn read(
        &self,
        options: Fetch<'_>,
        recording: Recording,
    ) -> Result<Read<Entry>, StoreError> {
        let read = self.store.fetch(checked_client_key(self.key)?, options).await?;
        self.reads.note_read(self.key, &read, recording).await?;
        Ok(read)
    }

    /// Records that the client has been shown the whole value of this version.
    pub(crate) async fn note_shown(&self, version: u64) -> Result<(), StoreError> {
        self.reads.note_version(self.key, version, Recording::Always).await
    }

    /// Runs a [`Search`] with this key as the prefix.
    pub(crate) async fn search(
        &self,
        text: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<Entry>, Option<String>), StoreError> {
        let search = Search { prefix: checked_client_key(self.key)?, text, after, limit };
        let (hits, next) = search.run(self.store).await?;
        self.reads.note_hits(&hits).await?;
        Ok((hits, next))
    }

    /// Continues a phrase search over as many pages as needed, for a client without a cursor. Returns
    /// the matches after the first `offset`, and whether there are more.
    pub(crate) async fn scan(
        &self,
        phrase: &str,
        mut offset: usize,
        limit: usize,
    ) -> Result<(Vec<Entry>, bool), StoreError> {
        let mut hits = Vec::new();
        let mut bytes = 0;
        let mut after = None::<String>;
        loop {
            let (page, next) = self.search(phrase, after.as_deref(), MAX_SCANNED_KEYS).await?;
            let skipped = offset.min(page.len());
            offset -= skipped;
            for entry in page.into_iter().skip(skipped) {
                if hits.len() == limit || bytes >= PAGE_BYTES {
                    return Ok((hits, true));
                }
                bytes += entry.value.len();
                hits.push(entry);
            }
            if next.is_none() {
                return Ok((hits, false));
            }
            after = next;
            tokio::task::yield_now().await;
        }
    }

    /// Runs a query in the store, with this key as the prefix.
    pub(crate) async fn query(&self, query: Query) -> Result<Page, StoreError> {
        let page = self.store.search(&self.restrict(query)?).await?;
        self.reads.note_hits(&page.entries).await?;
        Ok(page)
    }

    fn restrict(&self, mut query: Query) -> Result<Query, StoreError> {
        query.prefix = checked_client_key(self.key)?.to_owned();
        query.max_bytes = query.max_bytes.min(PAGE_BYTES);
        Ok(query)
    }

    /// Runs a vector query. Also returns how many values below the prefix it could not rank.
    pub(crate) async fn query_by_meaning(&self, query: Query) -> Result<(Page, u64), StoreError> {
        let (page, unranked) = embeddings::search(self.store, self.restrict(query)?).await?;
        self.reads.note_hits(&page.entries).await?;
        Ok((page, unranked))
    }

    pub(crate) async fn keys(&self, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.store.keys(checked_client_key(self.key)?, after, limit).await
    }

    /// Restarts the TTL of entries that this reader returned, if the client may write them.
    pub(crate) async fn refresh(&self, entries: &[Entry]) -> Result<(), StoreError> {
        let expiring = entries.iter().filter(|entry| self.may_write && entry.ttl.is_some());
        let keys: Vec<_> = expiring.map(|entry| entry.key.as_str()).collect();
        if keys.is_empty() { Ok(()) } else { self.store.touch(&keys).await }
    }
}

/// Whether the request is at fault, rather than the store.
pub(crate) fn is_bad_input(error: &StoreError) -> bool {
    use StoreError::{Dimension, Embedding, Invalid, Key, TooLarge};
    matches!(error, Key { .. } | TooLarge { .. } | Dimension { .. } | Embedding { .. } | Invalid { .. })
}

/// Describes a store's error with its causes. Failures of the store are also logged, once a second.
pub(crate) fn describe_and_log(error: &StoreError) -> String {
    static CLOCK: LazyLock<SystemClock> = LazyLock::new(SystemClock::default);
    static LOGGED: AtomicU64 = AtomicU64::new(u64::MAX);
    let second = CLOCK.now().as_micros() / 1_000_000;
    let text = error.with_causes();
    let refused = is_bad_input(error) || matches!(error, StoreError::StaleClaim { .. });
    if !refused && LOGGED.swap(second, Ordering::Relaxed) != second {
        tracing::warn!(error = text, "a request to the store failed");
    }
    text
}
