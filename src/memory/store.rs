//! The [`Store`] trait, and the default implementations of its provided methods.

use std::error::Error;
use std::fmt;

use async_trait::async_trait;

use super::key_range::MAX_RESERVED_KEY_BYTES;
use super::search::index::VectorIndex;
use super::{
    BackendId, Capabilities, Committed, Entry, Fence, Fetch, Finding, Operation, Page, Put, Query, Read,
    Written, adapters, is_reserved,
};

/// The maximum length of a key, in bytes.
pub const MAX_KEY_BYTES: usize = 512;

/// The maximum size of a value, in bytes: 16 MiB.
pub const MAX_VALUE_BYTES: usize = 16 << 20;

/// The maximum dimension of an embedding.
pub const MAX_DIMENSION: usize = 8192;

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
    /// one from then on.
    ///
    /// # Errors
    /// [`StoreError`]. A failed read may still have recorded the token. That is safe: it can only
    /// exclude holders with smaller tokens.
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
        adapters::reset_tokens(self).await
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
        adapters::fetch(self, key, options).await
    }

    /// Applies all of `puts` or none. Their keys must be distinct.
    ///
    /// If any of the keys [remembers](super::REMEMBERED) `operation`, the commit is a replay and does
    /// nothing. Otherwise the store checks all fences, then all versions, then all reservations.
    /// Checks and forgets do not record the operation.
    ///
    /// The default passes a single set or removal to [`write`](Self::write). It ignores receipts and
    /// reservations, and never reports a replay as one.
    ///
    /// # Errors
    /// As [`write`](Self::write); [`StoreError::Invalid`], [`StoreError::Embedding`] and
    /// [`StoreError::Dimension`] for bad input; [`StoreError::Unsupported`].
    async fn commit(&self, puts: &[Put<'_>], operation: Operation) -> Result<Committed, StoreError> {
        adapters::commit(self, puts, operation).await
    }

    /// Returns a page of matching entries. The default reads them one by one.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] for a vector query without [`Capabilities::vector_search`];
    /// [`StoreError::Embedding`] or [`StoreError::Dimension`] for a bad vector; any error of a read.
    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        adapters::search(self, query).await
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
        adapters::count(self, prefix).await
    }

    /// Counts the values below `prefix` that have no embedding. The default reads them all.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        adapters::count_unembedded(self, prefix).await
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
    /// Every write drops a few, so this is needed only for a store that is rarely written. It also
    /// finds the operations of earlier releases, whose age counts from then.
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

    /// Reports settings that can lose acknowledged writes, and missing features.
    ///
    /// # Errors
    /// As [`ready`](Self::ready).
    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        self.ready().await.map(|()| Vec::new())
    }
}

/// A write or removal of one key, with its conditions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "a change does nothing before it is written"]
pub struct Change<'a> {
    /// The new value; `None` removes it.
    pub value: Option<&'a [u8]>,
    /// The writer's fencing token. If it is `None`, no token is checked.
    pub fence: Option<&'a Fence>,
    /// The version that the new value was computed from; 0 if the key was never written. If it is
    /// `None`, no version is checked.
    pub expected: Option<u64>,
    /// The operation ID. A change that is resent with the same ID is applied only once.
    pub operation: Operation,
}

impl<'a> Change<'a> {
    /// Sets the value, with a new operation ID.
    pub fn set(value: &'a [u8]) -> Self {
        Self { value: Some(value), fence: None, expected: None, operation: crate::memory::new_operation() }
    }

    /// Removes the value, with a new operation ID. A removal also increments the version.
    pub fn remove() -> Change<'static> {
        Change { value: None, fence: None, expected: None, operation: crate::memory::new_operation() }
    }

    /// Requires that the store has seen no larger token for the key.
    pub const fn under(mut self, fence: &'a Fence) -> Self {
        self.fence = Some(fence);
        self
    }

    /// Requires the key to have this version.
    pub const fn expecting(mut self, version: u64) -> Self {
        self.expected = Some(version);
        self
    }

    /// Overrides the operation ID, so that a rebuilt change is recognized as a repetition.
    pub const fn by(mut self, operation: Operation) -> Self {
        self.operation = operation;
        self
    }
}

/// Why a store request failed. After [`Unknown`](Self::Unknown), it may still have been applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// No reply arrived. The request may have been applied, or may be applied later. Resend it with the
    /// same operation ID.
    #[error("{store}: no answer, so the request may have been applied; the same operation may be sent again")]
    Unknown {
        /// The store's name, without credentials.
        store: String,
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The store was unreachable or busy, and the request was not applied. Retry later.
    #[error("{store}: unreachable or busy, nothing was done")]
    Unavailable {
        /// The store's name, without credentials.
        store: String,
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The password is wrong, or a permission is missing. The request was not applied, and retrying
    /// cannot help.
    #[error("{store}: access denied, nothing was done; check {}", access_settings(.store))]
    Denied {
        /// The store's name, without credentials.
        store: String,
        /// The store's error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The server does not support TLS, or its certificate is not trusted. The request was not applied,
    /// and retrying cannot help.
    #[error("{store}: no TLS connection, nothing was done; {}", tls_advice(.source.as_ref()))]
    Tls {
        /// The store's name, without credentials.
        store: String,
        /// The underlying error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The store rejected the request for another reason. It was not applied, and retrying cannot help.
    #[error("{store}: refused, nothing was done")]
    Refused {
        /// The store's name, without credentials.
        store: String,
        /// The store's error.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The token comes from a different lock back end than the store's; see [`Store::change_backend`].
    #[error(
        "token from back end {shown}, but this store accepts tokens from {stored}; migrate it with `redfence memory change-backend {stored} {shown}` or Store::change_backend"
    )]
    OtherBackend {
        /// The back end whose tokens the store accepts.
        stored: BackendId,
        /// The back end that issued the token.
        shown: BackendId,
    },
    /// The key is empty, is too long, or contains a zero byte.
    #[error("key {key:?}: it must have 1 to {MAX_KEY_BYTES} bytes, none of them zero")]
    Key {
        /// The key, truncated.
        key: String,
    },
    /// The value exceeds [`MAX_VALUE_BYTES`].
    #[error("a value of {bytes} bytes; the maximum is {MAX_VALUE_BYTES}")]
    TooLarge {
        /// Its size in bytes.
        bytes: usize,
    },
    /// The store has a schema version that this release does not support.
    #[error("{store}: its schema has version {found}, but this program supports up to {known}: upgrade it")]
    Schema {
        /// The store's name, without credentials.
        store: String,
        /// The version found.
        found: i64,
        /// The newest supported version.
        known: i64,
    },
    /// The store's URL or path is malformed, or requests something unsupported.
    #[error("invalid store address: {problem}")]
    Address {
        /// What is wrong with it; without credentials.
        problem: String,
    },
    /// The embedding's dimension differs from that of the stored embeddings.
    #[error(
        "an embedding of {given} dimensions, in a store whose embeddings have {stored}: use the same \
         embedding model for all values"
    )]
    Dimension {
        /// The dimension of the stored embeddings.
        stored: usize,
        /// The dimension of the given embedding.
        given: usize,
    },
    /// The embedding is empty, exceeds [`MAX_DIMENSION`], or contains NaN or infinity.
    #[error("an embedding of {numbers} dimensions: it must have 1 to {MAX_DIMENSION}, all of them finite")]
    Embedding {
        /// Its dimension.
        numbers: usize,
    },
    /// The store lacks a feature that the request needs. Nothing was done.
    #[error("{store}: {what}")]
    Unsupported {
        /// The store's name, without credentials.
        store: String,
        /// What is missing.
        what: String,
    },
    /// The request is malformed. Nothing was done.
    #[error("{problem}")]
    Invalid {
        /// What is wrong with it.
        problem: String,
    },
    /// The store has lost writes that it acknowledged earlier. This request did nothing.
    #[error("{store}: acknowledged writes were lost: {evidence}")]
    DataLoss {
        /// The store's name, without credentials.
        store: String,
        /// What was observed, and how to recover.
        evidence: String,
    },
    /// The store has lost the value of one key; other keys remain usable. This request did nothing.
    #[error(
        "{store}: acknowledged writes were lost: key {key:?} was evicted or deleted; forget it or import it again"
    )]
    KeyLost {
        /// The store's name, without credentials.
        store: String,
        /// The key.
        key: String,
    },
    /// There is no store, and [`existing_only`](super::StoreOptions::existing_only) forbids creating it.
    #[error("{store}: the store does not exist yet; it is created on first use")]
    NotCreated {
        /// The store's name, without credentials.
        store: String,
    },
    /// The store has an older schema, and [`existing_only`](super::StoreOptions::existing_only) forbids
    /// migrating it.
    #[error(
        "{store}: the store will be migrated on first use, after which older versions cannot write to it"
    )]
    NotMigrated {
        /// The store's name, without credentials.
        store: String,
    },
    /// The request was made [under a claim](super::recipes::TaskQueue::fenced) that is no longer the latest
    /// of its task. It was not applied, and never will be.
    #[error("claim {number} of task {task:?} has ended, so nothing was done; stop the work on this task")]
    StaleClaim {
        /// The name of the task.
        task: String,
        /// The claim's number.
        number: u32,
    },
}

impl StoreError {
    /// The message followed by all its causes.
    pub fn with_causes(&self) -> String {
        super::fault::in_full(self)
    }

    /// Whether resending the same request may succeed. This is true for [`Unknown`](Self::Unknown) and
    /// [`Unavailable`](Self::Unavailable).
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Unavailable { .. })
    }
}

fn tls_advice(cause: &(dyn Error + Send + Sync + 'static)) -> &'static str {
    crate::lease::report::advice::for_tls(&super::fault::in_full(cause)).unwrap_or(
        "trust the CA that signed the certificate (--node-ca, SSL_CERT_FILE, or sslrootcert of a PostgreSQL URL), \
         give a client certificate if the server asks for one (--node-certificate, or sslcert), or disable TLS \
         (redis://, sslmode=disable)",
    )
}

fn access_settings(store: &str) -> &'static str {
    match store.starts_with("sqlite:") {
        true => "the permissions of the file and its folder",
        false => "user, password and permissions",
    }
}

pub(super) fn invalid(problem: impl Into<String>) -> StoreError {
    StoreError::Invalid { problem: problem.into() }
}

pub(super) fn unsupported(store: &str, what: impl Into<String>) -> StoreError {
    StoreError::Unsupported { store: store.to_owned(), what: what.into() }
}

/// Validates an embedding as every store does.
///
/// # Errors
/// [`StoreError::Embedding`].
pub fn checked_embedding(embedding: &[f32]) -> Result<&[f32], StoreError> {
    let numbers = embedding.len();
    let fits = (1..=MAX_DIMENSION).contains(&numbers) && embedding.iter().all(|number| number.is_finite());
    if fits { Ok(embedding) } else { Err(StoreError::Embedding { numbers }) }
}

/// Validates a key as every store does. [Reserved](super::RESERVED) keys may have 2048 bytes.
///
/// # Errors
/// [`StoreError::Key`].
pub fn checked_key(key: &str) -> Result<&str, StoreError> {
    let longest = if is_reserved(key) { MAX_RESERVED_KEY_BYTES } else { MAX_KEY_BYTES };
    if key.is_empty() || key.len() > longest || key.contains('\0') {
        return Err(StoreError::Key { key: key.chars().take(40).collect() });
    }
    Ok(key)
}

/// Validates a value as every store does.
///
/// # Errors
/// [`StoreError::TooLarge`].
pub fn checked_value(value: Option<&[u8]>) -> Result<Option<&[u8]>, StoreError> {
    match value {
        Some(value) if value.len() > MAX_VALUE_BYTES => Err(StoreError::TooLarge { bytes: value.len() }),
        _ => Ok(value),
    }
}

/// The smallest string that sorts after all strings that start with `prefix`, if there is one.
///
/// UTF-8 sorts by code point, so this is the prefix with its last character incremented.
pub(super) fn behind_prefix(prefix: &str) -> Option<String> {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        // A range of `char` skips the surrogates.
        if let Some(next) = (last..=char::MAX).nth(1) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

/// Fails if the fence comes from another lock back end than `stored`, since their tokens are not comparable.
/// Returns true if it is the first fence, whose back end the caller must record.
pub(super) fn admit_backend(stored: Option<&BackendId>, fence: Option<&Fence>) -> Result<bool, StoreError> {
    match (stored, fence) {
        (_, None) => Ok(false),
        (None, Some(_)) => Ok(true),
        (Some(stored), Some(fence)) if *stored == fence.backend => Ok(false),
        (Some(stored), Some(fence)) => {
            Err(StoreError::OtherBackend { stored: stored.clone(), shown: fence.backend.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_behind_a_prefix_is_behind_all_that_begin_with_it_and_no_further() {
        let end = |prefix| behind_prefix(prefix);
        assert_eq!(end("a"), Some("b".into()));
        assert_eq!(end("a%"), Some("a&".into()));
        assert_eq!(end("ä\u{d7ff}"), Some("ä\u{e000}".into()));
        assert_eq!(end("a\u{10ffff}"), Some("b".into()));
        assert_eq!((end(""), end("\u{10ffff}")), (None, None));
    }
}
