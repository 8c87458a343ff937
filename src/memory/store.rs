//! What every store does, whatever it keeps its values in.

use std::error::Error;
use std::fmt;

use async_trait::async_trait;

use super::key_range::MAX_RESERVED_KEY_BYTES;
use super::{
    BackendId, Capabilities, Committed, Entry, Fence, Fetch, Finding, Operation, Page, Put, Query, Read,
    Written, adapters, is_reserved,
};

/// Longest key, in bytes.
pub const MAX_KEY_BYTES: usize = 512;

/// Largest value, in bytes: 16 MiB.
pub const MAX_VALUE_BYTES: usize = 16 << 20;

/// Most numbers of one embedding.
pub const MAX_DIMENSION: usize = 8192;

/// Memory that several processes share: values by key, each guarded as a
/// [`Guarded`](super::Guarded) value is.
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
    /// Which store this is, for logs: without credentials and without data. Default: the name of its
    /// type.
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

    /// Writes or removes a value, if the fence, the version and the operation of the change allow it.
    /// The new value has no embeddings and no expiry; see [`Put::keeping`].
    ///
    /// # Errors
    /// After [`StoreError::Unknown`] the change may have been made: send the very same change
    /// again, and it is made once.
    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError>;

    /// Keys that hold a value, in the order of their bytes: those that begin with `prefix`, are
    /// larger than `after`, at most `limit`.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError>;

    /// Forgets all about a key: value, version, largest token and operations. For keys that nobody
    /// will use any more, since the store no longer rejects old tokens there.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn forget(&self, key: &str) -> Result<(), StoreError>;

    /// The back end whose tokens this store compares; `None` before the first token.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn backend(&self) -> Result<Option<BackendId>, StoreError>;

    /// Moves the store from one lock back end to another: from now on `to`'s tokens count, and
    /// every mark begins anew.
    ///
    /// Holders under the old back end are refused from this moment, those under the new one
    /// admitted. Values, versions and operations stay, so optimistic writers notice nothing. Doing
    /// it twice is harmless.
    ///
    /// # Errors
    /// [`StoreError::OtherBackend`] if the store compares the tokens of neither.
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

    /// Counts the values whose keys start with `prefix`.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        adapters::count(self, prefix).await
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

/// One change of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "a change does nothing before it is written"]
pub struct Change<'a> {
    /// The new value; `None` removes it.
    pub value: Option<&'a [u8]>,
    /// The writer's token. Without one no token is compared.
    pub fence: Option<&'a Fence>,
    /// The version that the new value was computed from; 0 for one that was never there. Without it
    /// no version is compared.
    pub expected: Option<u64>,
    /// Which change this is. The same change sent again is done once.
    pub operation: Operation,
}

impl<'a> Change<'a> {
    /// A new value, as an operation of its own.
    pub fn set(value: &'a [u8]) -> Self {
        Self { value: Some(value), fence: None, expected: None, operation: crate::memory::new_operation() }
    }

    /// A removal, as an operation of its own. The version goes on counting.
    pub fn remove() -> Change<'static> {
        Change { value: None, fence: None, expected: None, operation: crate::memory::new_operation() }
    }

    /// Only if no larger token has been seen.
    pub const fn under(mut self, fence: &'a Fence) -> Self {
        self.fence = Some(fence);
        self
    }

    /// Only if nobody has written since this version.
    pub const fn expecting(mut self, version: u64) -> Self {
        self.expected = Some(version);
        self
    }

    /// As this operation: for a change that is prepared again.
    pub const fn by(mut self, operation: Operation) -> Self {
        self.operation = operation;
        self
    }
}

/// What a store could not do. Whether it was done is part of each answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// No answer came: the change was made, or will be, or will not. Send the same operation again.
    #[error("{store}: no answer, so the request may have been applied; the same operation may be sent again")]
    Unknown {
        /// Which store, without credentials.
        store: String,
        /// What happened.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The store was not reached, or was too busy: nothing was done. Trying again later makes
    /// sense.
    #[error("{store}: unreachable or busy, nothing was done")]
    Unavailable {
        /// Which store, without credentials.
        store: String,
        /// What happened.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A wrong password or a missing permission: nothing was done. Trying again makes no sense.
    #[error("{store}: access denied, nothing was done; check user, password and permissions")]
    Denied {
        /// Which store, without credentials.
        store: String,
        /// What it said.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The server speaks no TLS, or its certificate is not trusted: nothing was done. Trying again
    /// makes no sense.
    #[error(
        "{store}: no TLS connection, nothing was done; trust the CA that signed the certificate \
         (SSL_CERT_FILE, or sslrootcert of a PostgreSQL URL), or disable TLS (redis://, sslmode=disable)"
    )]
    Tls {
        /// Which store, without credentials.
        store: String,
        /// What went wrong.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The store said no, and nothing was done. Trying again makes no sense.
    #[error("{store}: refused, nothing was done")]
    Refused {
        /// Which store, without credentials.
        store: String,
        /// What it said.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A token of another back end than the one whose tokens this store compares.
    #[error(
        "token from back end {shown}, but this store accepts tokens from {stored}; migrate it with `redfence memory change-backend {stored} {shown}` or Store::change_backend"
    )]
    OtherBackend {
        /// Whose tokens it compares.
        stored: BackendId,
        /// Whose token it was shown.
        shown: BackendId,
    },
    /// A key that cannot be one.
    #[error("key {key:?}: it must have 1 to {MAX_KEY_BYTES} bytes, none of them zero")]
    Key {
        /// As given, cut short.
        key: String,
    },
    /// A value that is too large.
    #[error("a value of {bytes} bytes; the maximum is {MAX_VALUE_BYTES}")]
    TooLarge {
        /// Its size.
        bytes: usize,
    },
    /// The data is in a form that this version does not know.
    #[error("{store}: its schema has version {found}, but this program supports up to {known}: upgrade it")]
    Schema {
        /// Which store, without credentials.
        store: String,
        /// The version found.
        found: i64,
        /// The newest version known.
        known: i64,
    },
    /// Not the address of such a store, or one that asks for what cannot be had.
    #[error("invalid store address: {problem}")]
    Address {
        /// What is wrong with it; without credentials.
        problem: String,
    },
    /// An embedding of another length than those that the store holds.
    #[error(
        "an embedding of {given} dimensions, in a store whose embeddings have {stored}: use the same \
         embedding model for all values"
    )]
    Dimension {
        /// The length of those that are there.
        stored: usize,
        /// The length of this one.
        given: usize,
    },
    /// An embedding that cannot be one.
    #[error("an embedding of {numbers} dimensions: it must have 1 to {MAX_DIMENSION}, all of them finite")]
    Embedding {
        /// Its length.
        numbers: usize,
    },
    /// The store lacks a feature that the request needs. Nothing was done.
    #[error("{store}: {what}")]
    Unsupported {
        /// Which store, without credentials.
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
        /// Which store, without credentials.
        store: String,
        /// What was observed, and how to recover.
        evidence: String,
    },
    /// The store has lost the value of one key; other keys remain usable. This request did nothing.
    #[error(
        "{store}: acknowledged writes were lost: key {key:?} was evicted or deleted; forget it or import it again"
    )]
    KeyLost {
        /// Which store, without credentials.
        store: String,
        /// The key.
        key: String,
    },
    /// There is no store, and [`existing_only`](super::StoreOptions::existing_only) forbids creating it.
    #[error("{store}: the store does not exist yet; it is created on first use")]
    NotCreated {
        /// Which store, without credentials.
        store: String,
    },
    /// The store has an older schema, and [`existing_only`](super::StoreOptions::existing_only) forbids
    /// migrating it.
    #[error(
        "{store}: the store will be migrated on first use, after which older versions cannot write to it"
    )]
    NotMigrated {
        /// Which store, without credentials.
        store: String,
    },
}

impl StoreError {
    /// The message followed by all its causes.
    pub fn with_causes(&self) -> String {
        super::fault::in_full(self)
    }

    /// Whether sending the same again may work: it may after [`Unknown`](Self::Unknown) and
    /// [`Unavailable`](Self::Unavailable).
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Unavailable { .. })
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

/// The smallest text that is larger than all those that begin with `prefix`; `None` if there is
/// none.
///
/// UTF-8 is ordered as its characters are, so it is the prefix with its last character raised.
pub(super) fn behind_prefix(prefix: &str) -> Option<String> {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        // The range knows which numbers are no characters.
        if let Some(next) = (last..=char::MAX).nth(1) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

/// A token is compared with tokens of its own back end only; the first one shown says whose a store
/// compares.
///
/// Answers whether the store must note the back end now.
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
