//! The errors of a store.

use std::error::Error;

use crate::memory::{BackendId, MAX_DIMENSION, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::net::fault::with_causes;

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
    /// The token comes from a different lock back end than the store's; see
    /// [`Store::change_backend`](crate::memory::Store::change_backend).
    #[error(
        "token from back end {shown}, but this store accepts tokens from {stored}; give this client the lock service of the other writers, or stop all writers and migrate the store with `redfence memory change-backend {} {}` or Store::change_backend",
        shell_word(stored),
        shell_word(shown)
    )]
    OtherBackend {
        /// The back end whose tokens the store accepts.
        stored: BackendId,
        /// The back end that issued the token.
        shown: BackendId,
    },
    /// The key is empty, is too long, or contains a zero byte.
    #[error(
        "key {key:?}: it must have 1 to {MAX_KEY_BYTES} bytes, none of them zero (the same holds for a budget's \
         name, and for QUEUE/TASK; a long key is shown in part)"
    )]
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
        "{store}: acknowledged writes were lost: key {key:?} was evicted or deleted; forget it, or import only its line of a dump, since a whole dump also resets the other values, budgets and tasks"
    )]
    KeyLost {
        /// The store's name, without credentials.
        store: String,
        /// The key.
        key: String,
    },
    /// There is no store, and [`existing_only`](crate::memory::StoreOptions::existing_only) forbids creating it.
    #[error("{store}: the store does not exist yet; it is created on first use")]
    NotCreated {
        /// The store's name, without credentials.
        store: String,
    },
    /// The store has an older schema, and [`existing_only`](crate::memory::StoreOptions::existing_only) forbids
    /// migrating it.
    #[error(
        "{store}: the store will be migrated on first use, after which older versions cannot write to it"
    )]
    NotMigrated {
        /// The store's name, without credentials.
        store: String,
    },
    /// The request was made [under a claim](crate::memory::recipes::TaskQueue::fenced) that is no longer the latest
    /// of its task. It was not applied, and never will be.
    #[error(
        "claim {number} of task {task:?} has ended, so this request was refused; stop the work on this task"
    )]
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
        with_causes(self)
    }

    /// Whether resending the same request may succeed. This is true for [`Unknown`](Self::Unknown) and
    /// [`Unavailable`](Self::Unavailable).
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Unknown { .. } | Self::Unavailable { .. })
    }
}

fn tls_advice(cause: &(dyn Error + Send + Sync + 'static)) -> &'static str {
    crate::lease::report::advice::for_tls(&with_causes(cause)).unwrap_or(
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

pub(in crate::memory) fn invalid(problem: impl Into<String>) -> StoreError {
    StoreError::Invalid { problem: problem.into() }
}

pub(in crate::memory) fn unsupported(store: &str, what: impl Into<String>) -> StoreError {
    StoreError::Unsupported { store: store.to_owned(), what: what.into() }
}

/// The ID as one argument of a suggested command.
fn shell_word(backend: &BackendId) -> String {
    shlex::try_quote(backend.as_str()).map_or_else(|_| "ID".to_owned(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_command_keeps_each_id_one_word() {
        let error = StoreError::OtherBackend { stored: BackendId::new("a b"), shown: BackendId::new("$c") };
        assert!(error.to_string().contains("change-backend 'a b' '$c'`"), "{error}");
    }
}
