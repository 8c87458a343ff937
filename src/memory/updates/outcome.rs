//! The result and the errors of an update.

use crate::lock::error::AcquireError;
use crate::memory::store::fault::with_causes;
use crate::memory::{Operation, StoreError};
use crate::proto::FencingToken;

/// The result of a successful update.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Updated {
    /// The version that the update wrote, or the current version if it wrote nothing.
    pub version: u64,
    /// The number of attempts that conflicted with a concurrent write.
    pub conflicts: u32,
    /// The number of leases that ended before the write, or whose token the store rejected.
    pub fenced: u32,
    /// Whether the update took the lock.
    pub locked: bool,
    /// Whether the update had to wait for the lock.
    pub waited: bool,
}

/// Why an update failed, or why its outcome is unknown.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError<E = !> {
    /// The work itself failed; nothing was written.
    #[error("the work failed")]
    Work(#[source] E),
    /// Every attempt conflicted with a concurrent write. Nothing was written.
    #[error(
        "gave up after {attempts} attempts: each conflicted with a concurrent write; use the lock for this \
         key in every writer"
    )]
    Conflicts {
        /// The number of attempts.
        attempts: u32,
    },
    /// Every lease ended before the work did. Nothing was written.
    #[error(
        "gave up after {attempts} attempts: the lease ended every time before the write; use a longer ttl for the locks"
    )]
    LeaseLost {
        /// The number of attempts.
        attempts: u32,
    },
    /// The lock issues smaller tokens than the store has seen, so the store rejects them all, and nothing was
    /// written. This happens if the lock's nodes were rebuilt or were started with a clock that was set back,
    /// or if another lock guarded this key before.
    ///
    /// On Redis nodes, run `redfence init --floor` with the token that was seen. On any back end, stop the
    /// old holders and call [`Store::reset_tokens`](crate::memory::Store::reset_tokens).
    #[error(
        "the store has seen token {seen}, and the lock now issues {offered}: the lock service was rebuilt, a clock was \
         set back, or another lock guarded this key; on Redis nodes run redfence init --floor {seen}, otherwise stop \
         the old holders and run redfence memory reset-tokens"
    )]
    TokensBehind {
        /// The largest token that the store has seen.
        seen: FencingToken,
        /// The token of the newest lease.
        offered: FencingToken,
    },
    /// The strategy needs a lock, and this memory has none.
    #[error("this strategy needs locks, but the memory was built without them: see SharedMemory::with_locks")]
    NoLocks,
    /// The lock could not be acquired. Nothing was written.
    #[error("the lock was not acquired")]
    Acquire(#[from] AcquireError),
    /// A write got no reply, and the store could not confirm or rule it out. It is applied at most
    /// once. Only [`update_once`](super::SharedMemory::update_once) is safe to call again.
    #[error("the write may or may not have been applied")]
    Unknown {
        /// The write's operation ID.
        operation: Operation,
        /// The store's last error.
        source: StoreError,
    },
    /// The store failed, and nothing was written.
    #[error("the store failed")]
    Store(#[from] StoreError),
    /// A locked update reserved the key for longer than the lock timeout. Nothing was written.
    #[error("a locked update is still working on this key; try again, or raise lock_timeout")]
    Reserved,
    /// The idempotency key belongs to a different request. Nothing was written.
    #[error("this idempotency key was used for a different request; use a new key for each request")]
    KeyReused,
    /// A value could not be converted from or to JSON. Nothing was written.
    #[error("the value at {key:?} is not JSON of the expected type")]
    Json {
        /// The value's key.
        key: String,
        /// The conversion error.
        source: serde_json::Error,
    },
    /// The key has changed since it was read under a fence or a claim, so [`set`](super::JsonValue::set) or
    /// [`remove`](super::JsonValue::remove) was not applied.
    #[error(
        "the value at {key:?} has changed since it was read; read it again, or use update, which retries"
    )]
    #[non_exhaustive]
    Changed {
        /// The value's key.
        key: String,
    },
    /// The store has rejected the fence of a [value](super::JsonValue::under) or of an
    /// [update of several keys](super::UpdateAll::under). Nothing was written.
    #[error("the store has seen token {seen} at {key:?}, and rejects this lease; stop the work under it")]
    #[non_exhaustive]
    Fenced {
        /// The key that has rejected the token.
        key: String,
        /// The largest token that it has seen.
        seen: FencingToken,
    },
}

impl<E> UpdateError<E> {
    /// Whether nothing was written and the same call may succeed later.
    ///
    /// False for [`Unknown`](Self::Unknown), since another call could apply the update twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Conflicts { .. } | Self::LeaseLost { .. } | Self::Reserved => true,
            Self::Acquire(error) => error.is_retryable(),
            Self::Store(error) => error.is_retryable(),
            _ => false,
        }
    }

    /// A short identifier of the variant, for traces and metrics.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Work(_) => "work_failed",
            Self::Conflicts { .. } | Self::Changed { .. } => "conflicts",
            Self::LeaseLost { .. } | Self::Fenced { .. } => "lease_lost",
            Self::TokensBehind { .. } => "tokens_behind",
            Self::NoLocks => "no_locks",
            Self::Acquire(_) => "not_acquired",
            Self::Unknown { .. } => "unknown",
            Self::Store(_) => "store_failed",
            Self::Reserved => "reserved",
            Self::KeyReused => "key_reused",
            Self::Json { .. } => "json",
        }
    }

    /// Returns `Ok` with the work's own error, or `Err` with any other error.
    pub fn split(self) -> Result<E, UpdateError> {
        self.split_as()
    }

    /// Returns the work's own error, or converts any other to its type. This lets `?` follow an update whose work
    /// fails with `anyhow::Error` or a boxed error, as in `.map_err(UpdateError::flatten)?`.
    pub fn flatten(self) -> E
    where
        E: From<UpdateError>,
    {
        self.split().unwrap_or_else(E::from)
    }

    /// Like [`split`](Self::split), for any error type of the work.
    pub(super) fn split_as<O>(self) -> Result<E, UpdateError<O>> {
        Err(match self {
            Self::Work(error) => return Ok(error),
            Self::Conflicts { attempts } => UpdateError::Conflicts { attempts },
            Self::LeaseLost { attempts } => UpdateError::LeaseLost { attempts },
            Self::TokensBehind { seen, offered } => UpdateError::TokensBehind { seen, offered },
            Self::NoLocks => UpdateError::NoLocks,
            Self::Acquire(error) => UpdateError::Acquire(error),
            Self::Unknown { operation, source } => UpdateError::Unknown { operation, source },
            Self::Store(error) => UpdateError::Store(error),
            Self::Reserved => UpdateError::Reserved,
            Self::KeyReused => UpdateError::KeyReused,
            Self::Json { key, source } => UpdateError::Json { key, source },
            Self::Changed { key } => UpdateError::Changed { key },
            Self::Fenced { key, seen } => UpdateError::Fenced { key, seen },
        })
    }
}

impl<E> UpdateError<UpdateError<E>> {
    /// Removes one level from the error of an update whose work itself fails with an [`UpdateError`].
    pub(super) fn unnest(self) -> UpdateError<E> {
        match self.split_as() {
            Ok(error) | Err(error) => error,
        }
    }
}

impl UpdateError {
    /// The error of an update whose write stays in doubt. It wraps this last error, whose message may say "nothing
    /// was done", which is true only of the last request.
    pub(super) fn into_unknown(self, store: &str, operation: Operation) -> Self {
        let source = match self {
            Self::Store(error @ StoreError::Unknown { .. }) => error,
            error => {
                let source = format!("a later request failed too ({})", with_causes(&error));
                StoreError::Unknown { store: store.to_owned(), source: source.into() }
            }
        };
        Self::Unknown { operation, source }
    }

    pub(super) fn with_work_error_type<E>(self) -> UpdateError<E> {
        let Err(error) = self.split_as();
        error
    }
}
