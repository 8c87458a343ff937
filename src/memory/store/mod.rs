//! The [`Store`] trait, and the default implementations of its provided methods.

pub(super) mod adapters;
pub(super) mod change;
pub(super) mod commit;
pub(super) mod embedding_source;
pub(super) mod entry;
pub(super) mod error;
pub(super) mod fault;
pub(super) mod health;
pub(super) mod key_range;
pub(super) mod limits;
pub(super) mod operation;
pub(super) mod removed_scan;
pub(super) mod search;
pub(super) mod snapshot;
pub(super) mod validation;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt;

use async_trait::async_trait;

use super::store::entry::map_value;
use super::store::error::unsupported;
use super::store::removed_scan::RemovedKeys;
use super::store::search::Pager;
use super::store::search::index::VectorIndex;
use super::{
    Action, BackendId, Capabilities, Change, Committed, Embeddings, Entry, Expiry, Fence, Fetch, Finding,
    Operation, Page, Put, Query, Read, StoreError, Written, checked_key,
};

const KEYS_PER_REQUEST: usize = 1000;

/// Appended to the back end's name during [`reset_tokens`].
const RESET_SUFFIX: &str = "+interrupted-reset-tokens";

/// A key-value store that checks fencing tokens, versions and operation IDs, as
/// [`Guarded`](super::Guarded) specifies.
///
/// Check your own implementation with [`conformance`](super::conformance). A store that wraps
/// another must also forward the provided methods.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), redfence::memory::StoreError> {
/// use redfence::memory::{Change, InProcessStore, Read, Store, Written, new_operation};
///
/// let store = InProcessStore::default();
/// let first = Change::set(b"draft").expecting(0).by(new_operation());
/// assert_eq!(store.write("report/7", first).await?, Written::Applied { version: 1 });
/// let read = store.read("report/7", None).await?;
/// assert_eq!(read, Read::Value { value: b"draft".to_vec(), version: 1 });
/// # Ok(()) }
/// ```
#[async_trait]
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// Identifies the store in logs, without credentials or data. The default is the name of its type.
    fn name(&self) -> &str {
        std::any::type_name::<Self>()
    }

    /// Reads a value. The store remembers the token of the fence, and rejects callers with a smaller
    /// one from then on. It also remembers the version that this token has read; see [`Put::under`].
    ///
    /// # Errors
    /// [`StoreError`]. A failed read may still have recorded the token. A failed or cancelled read under a
    /// fence can also arrive late, and hide another writer's change. After one, give that fence's writes of the key an
    /// [expected version](Change::expecting).
    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError>;

    /// Writes or removes a value, if the change's token and version are accepted and its operation has
    /// not been applied before. The new value has no embeddings and no expiry; see [`Put::keeping`].
    ///
    /// # Errors
    /// After [`StoreError::Unknown`], the change may have been applied. Resend it with the same
    /// operation ID, and it is applied only once, as long as the key [remembers](super::REMEMBERED) it.
    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError>;

    /// Lists up to `limit` keys that hold a value, start with `prefix` and sort after `after`, in byte
    /// order.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError>;

    /// Deletes a key's value, version, recorded tokens and operation IDs. Use it only for a key that
    /// will not be used again, because the store no longer rejects old tokens for it.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn forget(&self, key: &str) -> Result<(), StoreError>;

    /// The back end whose tokens this store compares; `None` before the first token.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn backend(&self) -> Result<Option<BackendId>, StoreError>;

    /// Moves the store from one lock back end to another, and resets the recorded tokens.
    ///
    /// From then on, the store rejects tokens of `from` and accepts those of `to`. Values, versions and
    /// operation IDs remain, so optimistic writers are not affected. Repeating the call is safe.
    ///
    /// # Errors
    /// [`StoreError::OtherBackend`] if the store's current back end is neither `from` nor `to`.
    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError>;

    /// Forgets every recorded token and keeps the back end's name: for a lock service that was rebuilt
    /// and issues smaller tokens than before. Values and versions stay.
    ///
    /// **Stop the holders under the old service first.** Their larger tokens are accepted again, and would
    /// fence out the new holders.
    ///
    /// # Errors
    /// [`StoreError`]. The store may then refuse all tokens until this is called again.
    async fn reset_tokens(&self) -> Result<(), StoreError> {
        default_reset_tokens(self).await
    }

    /// The optional features that this store implements. Default: none.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    /// How long a request waits for the store. Updates and recipes stop resending a request when its
    /// failures have taken this long. Default: 5 s.
    fn request_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_secs(5)
    }

    /// Reads a value with its metadata. The default calls [`read`](Self::read), without the fence if
    /// it is a [renewal](Fetch::renewing).
    ///
    /// # Errors
    /// As [`read`](Self::read).
    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        default_fetch(self, key, options).await
    }

    /// Applies all of `puts` or none. Their keys must be distinct.
    ///
    /// If any of the keys [remembers](super::REMEMBERED) `operation_id`, the commit is a replay and does
    /// nothing. Otherwise the store checks all fences, then all versions, then all reservations.
    /// Checks and forgets do not record the operation.
    ///
    /// The default passes a single set or removal to [`write`](Self::write). It ignores receipts and
    /// reservations, and never reports a replay as one.
    ///
    /// # Errors
    /// As [`write`](Self::write); [`StoreError::Invalid`], [`StoreError::Embedding`] and
    /// [`StoreError::Dimension`] for bad input; [`StoreError::Unsupported`].
    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        default_commit(self, puts, operation_id).await
    }

    /// Returns a page of matching entries. The default reads them one by one.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] for a vector query without [`Capabilities::vector_search`];
    /// [`StoreError::Embedding`] or [`StoreError::Dimension`] for a bad vector; any error of a read.
    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        default_search(self, query).await
    }

    /// Builds or replaces the store's vector index, or drops it with `None`. While it exists, the vector
    /// searches of all clients are approximate, unless they ask to be [exact](Query::exact).
    ///
    /// Only PostgreSQL with pgvector has such an index. It covers the dimension of the stored embeddings,
    /// which can be at most 4000. The call lasts until the index is built, and does not block writers.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] in other stores; [`StoreError::Invalid`] for bad settings, or if no
    /// embedding was ever stored. Repeating the call is safe.
    async fn set_vector_index(&self, index: Option<VectorIndex>) -> Result<(), StoreError> {
        index.map_or(Ok(()), |_| {
            Err(unsupported(self.name(), "a vector index needs PostgreSQL with pgvector"))
        })
    }

    /// Counts the values whose keys start with `prefix`.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        default_count(self, prefix).await
    }

    /// Counts the values below `prefix` that have no embedding. The default reads them all.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        default_count_unembedded(self, prefix).await
    }

    /// Counts the values below the prefix of a vector query that it cannot rank.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        self.count_unembedded(&query.prefix).await
    }

    /// Restarts the TTL of each of these values that has one and has not expired. Versions and
    /// modification times do not change.
    ///
    /// # Errors
    /// [`StoreError`]. Repeating the call is safe.
    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        keys.iter().try_for_each(|key| checked_key(key).map(drop))
    }

    /// Reclaims the space of up to `limit` expired values and returns their number. Calling it is
    /// optional: expired values are invisible, and every write reclaims a few.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        let _ = limit;
        Ok(0)
    }

    /// Drops the operations that are older than [`REMEMBERED_FOR`](super::REMEMBERED_FOR), in short
    /// steps, and returns their number. Values, versions and recorded tokens remain.
    ///
    /// Every write drops a few, so this is needed only for a store that is rarely written. Operations that
    /// earlier releases recorded have no timestamp; this call finds them, and their age counts from the time
    /// when they are found.
    ///
    /// # Errors
    /// [`StoreError`]. Repeating the call is safe.
    async fn purge_history(&self) -> Result<u64, StoreError> {
        Ok(0)
    }

    /// A cheap readiness probe: the store is reachable, still exists and is not read-only. The
    /// default only checks that it answers.
    ///
    /// # Errors
    /// The reason why it is not ready.
    async fn ready(&self) -> Result<(), StoreError> {
        self.backend().await.map(drop)
    }

    /// Whether this client's role may only read, although the store is [ready](Self::ready). The default is false.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn is_read_only(&self) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// For an export. `None` if the store has no snapshots.
    #[doc(hidden)]
    async fn snapshot(&self) -> Result<Option<Box<dyn snapshot::StoreSnapshot>>, StoreError> {
        Ok(None)
    }

    /// One step of a search for the keys below `prefix` that have no value, but still a version or marks.
    #[doc(hidden)]
    async fn scan_removed(&self, _prefix: &str, _cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        Err(unsupported(self.name(), "this store cannot list its removed keys"))
    }

    /// The number of such keys, if the store can tell. A large store estimates it from a sample.
    #[doc(hidden)]
    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    /// Whether the key is at `version`, and an expiry has created that version. Whoever has read the version before
    /// it has then missed no write. False after a removal, and if the store cannot tell.
    #[doc(hidden)]
    async fn is_expiry(&self, _key: &str, _version: u64) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Reports settings that can lose acknowledged writes, and missing features.
    ///
    /// # Errors
    /// As [`ready`](Self::ready).
    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        self.ready().await.map(|()| Vec::new())
    }
}

/// Changes to a temporary back end name and back, because each change clears the recorded tokens. After an
/// interruption, a second call recognizes the temporary name and completes the reset.
async fn default_reset_tokens<S: Store + ?Sized>(store: &S) -> Result<(), StoreError> {
    let Some(stored) = store.backend().await? else { return Ok(()) };
    let name = stored.as_str().trim_suffix(RESET_SUFFIX);
    let backend = BackendId::new(name);
    let temporary = BackendId::new(format!("{name}{RESET_SUFFIX}"));
    store.change_backend(&backend, &temporary).await?;
    store.change_backend(&temporary, &backend).await
}

async fn default_fetch<S: Store + ?Sized>(
    store: &S,
    key: &str,
    options: Fetch<'_>,
) -> Result<Read<Entry>, StoreError> {
    // A renewal reads without the fence. This store has no reservation to renew, and a fenced read would
    // record that the holder has seen the current value, although the caller discards it.
    let fence = if options.is_renewal() { None } else { options.fence };
    Ok(map_value(store.read(key, fence).await?, |value, version| Entry::new(key, value, version)))
}

async fn default_commit<S: Store + ?Sized>(
    store: &S,
    puts: &[Put<'_>],
    operation_id: Operation,
) -> Result<Committed, StoreError> {
    let (put, value) = match puts {
        [] => return Ok(Committed::fresh(Vec::new())),
        [put @ Put { action: Action::Set(value), .. }] => (put, Some(*value)),
        [put @ Put { action: Action::Remove, .. }] => (put, None),
        _ => return Err(unsupported(store.name(), "this store does not support transactions")),
    };
    if matches!(put.embeddings, Embeddings::Set([_, ..]))
        || matches!(put.expiry, Expiry::After(_) | Expiry::At(_))
    {
        return Err(unsupported(store.name(), "this store does not support embeddings or expiry"));
    }
    let change = Change { value, fence: put.fence, expected: put.expected, operation: operation_id };
    Ok(match store.write(put.key, change).await? {
        Written::Applied { version } => Committed::fresh(vec![version]),
        Written::Conflict { value, version } => Committed::Conflict { index: 0, version, value: Some(value) },
        Written::Missing { version } => Committed::Conflict { index: 0, version, value: None },
        Written::Fenced { seen } => Committed::Fenced { index: 0, seen },
    })
}

async fn default_search<S: Store + ?Sized>(store: &S, query: &Query) -> Result<Page, StoreError> {
    if !query.is_listing() {
        return search_by_scan(store, query).await;
    }
    let mut pager = Pager::new(query);
    let mut after = query.after.clone();
    let end = query.range().to;
    let options = Fetch { embeddings: query.embeddings, ..Fetch::default() };
    let page_size = query.limit.min(KEYS_PER_REQUEST) + 1;
    loop {
        let mut keys = store.keys(&query.prefix, after.as_deref(), page_size).await?;
        keys.retain(|key| *key < end);
        for key in &keys {
            if let Read::Value { value, .. } = store.fetch(key, options).await?
                && !pager.push(value)
            {
                return Ok(pager.page);
            }
        }
        if keys.len() < page_size {
            return Ok(pager.page);
        }
        after = keys.pop();
    }
}

pub(super) async fn default_count<S: Store + ?Sized>(store: &S, prefix: &str) -> Result<u64, StoreError> {
    let mut count = 0;
    let mut after = None::<String>;
    let end = Query::prefix(prefix).range().to;
    loop {
        let mut keys = store.keys(prefix, after.as_deref(), KEYS_PER_REQUEST).await?;
        keys.retain(|key| *key < end);
        count += keys.len() as u64;
        if keys.len() < KEYS_PER_REQUEST {
            return Ok(count);
        }
        after = keys.pop();
    }
}

async fn default_count_unembedded<S: Store + ?Sized>(store: &S, prefix: &str) -> Result<u64, StoreError> {
    let mut count = 0;
    let mut listing = Query::prefix(prefix).limit(KEYS_PER_REQUEST).with_embeddings();
    loop {
        let Page { mut entries, more } = store.search(&listing).await?;
        count += entries.iter().filter(|entry| entry.embeddings.is_empty()).count() as u64;
        listing.after = entries.pop().map(|entry| entry.key);
        if !more {
            return Ok(count);
        }
    }
}

/// Evaluates a query in the client by paging through listings, for stores that can only list.
pub(super) async fn search_by_scan<S: Store + ?Sized>(store: &S, query: &Query) -> Result<Page, StoreError> {
    let matcher = query.matcher()?;
    if query.near.is_some() {
        let problem = "this store cannot search by vector; export its data, and import that into SQLite, or into \
                       PostgreSQL with pgvector";
        return Err(unsupported(store.name(), problem));
    }
    let mut listing = Query {
        after: query.after.clone(),
        before: query.before.clone(),
        embeddings: query.embeddings && !query.newest_first,
        ..Query::prefix(&query.prefix).limit(500).max_bytes(1 << 20)
    };
    let mut pager = Pager::new(query);
    let mut skip = query.offset;
    let mut newest = BinaryHeap::new();
    loop {
        let Page { entries, more } = store.search(&listing).await?;
        listing.after = entries.last().map(|entry| entry.key.clone());
        for entry in entries.into_iter().filter(|entry| matcher.matches(&entry.key, &entry.value)) {
            if query.newest_first {
                // Keeping only keys bounds the memory that a large offset takes.
                newest.push((Reverse(entry.updated_at), entry.key));
                if newest.len() - 1 > query.offset.saturating_add(query.limit) {
                    newest.pop();
                }
            } else if skip > 0 {
                skip -= 1;
            } else if !pager.push(entry) {
                return Ok(pager.page);
            }
        }
        if !more {
            break;
        }
    }
    let options = Fetch { embeddings: query.embeddings, ..Fetch::default() };
    for (_, key) in newest.into_sorted_vec().into_iter().skip(skip) {
        if let Read::Value { value: entry, .. } = store.fetch(&key, options).await?
            && matcher.matches(&key, &entry.value)
            && !pager.push(entry)
        {
            break;
        }
    }
    Ok(pager.page)
}
