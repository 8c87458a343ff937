//! Converts PostgreSQL errors to [`StoreError`].

use std::error::Error as StdError;

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::memory::StoreError;
use crate::memory::store::fault::ErrorClass;
use crate::net::postgres::{classify, is_rollback};

/// Whether a request can change the store. If it can, a missing reply leaves its outcome unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SideEffect {
    None,
    Change,
}

/// Converts a server or connection error. A write's outcome is unknown unless the server rolled it back.
pub(super) fn convert_error(store: &str, effect: SideEffect, error: Error) -> StoreError {
    let had_no_effect = effect == SideEffect::None || is_rollback(&error);
    match classify(&error) {
        Some(class) if had_no_effect => class.into_store_error(store, error),
        _ => no_reply_error(store, effect, error),
    }
}

/// Whether a standby or a read-only transaction has refused a write.
pub(super) fn is_read_only(source: &(dyn StdError + 'static)) -> bool {
    source.downcast_ref().and_then(Error::code) == Some(&SqlState::READ_ONLY_SQL_TRANSACTION)
}

/// The error for a connection whose `options` were dropped, so that it would use the wrong store.
pub(super) fn misdirected(store: &str, actual: &str) -> StoreError {
    let problem = format!(
        "the parameter options did not reach the server, probably because a pooler drops it: this connection \
         uses {actual}, where any earlier writes through it are. Select the store with schema=NAME instead"
    );
    ErrorClass::Permanent.into_store_error(store, problem)
}

/// The error for a request without a usable reply. It is one transaction, so it is never applied in part.
pub(super) fn no_reply_error(
    store: &str,
    effect: SideEffect,
    source: impl Into<Box<dyn StdError + Send + Sync>>,
) -> StoreError {
    match effect {
        SideEffect::None => ErrorClass::Transient.into_store_error(store, source),
        SideEffect::Change => StoreError::Unknown { store: store.to_owned(), source: source.into() },
    }
}
