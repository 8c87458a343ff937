//! Converts PostgreSQL errors to [`StoreError`].

use std::error::Error as StdError;

use tokio_postgres::Error;

use crate::backend::postgres::client::{classify, is_rollback};
use crate::memory::StoreError;
use crate::memory::fault::Verdict;

/// Whether a request can change the store. If it can, a missing reply leaves its outcome unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    None,
    Change,
}

/// Converts a server or connection error. A write's outcome is unknown unless the server rolled it back.
pub(super) fn told(store: &str, effect: Effect, error: Error) -> StoreError {
    let verdict = classify(&error).filter(|_| effect == Effect::None || is_rollback(&error));
    match verdict {
        Some(verdict) => verdict.told(store, error),
        None => no_answer(store, effect, error),
    }
}

/// The error for a connection whose `options` were dropped, so that it would use the wrong store.
pub(super) fn misdirected(store: &str, instead: &str) -> StoreError {
    let problem = format!(
        "the parameter options did not reach the server, probably because a pooler drops it: this connection \
         uses {instead}, where any earlier writes through it are. Select the store with schema=NAME instead"
    );
    Verdict::Never.told(store, problem)
}

/// The error for a request without a usable reply. It is one transaction, so it is never applied in part.
pub(super) fn no_answer(
    store: &str,
    effect: Effect,
    source: impl Into<Box<dyn StdError + Send + Sync>>,
) -> StoreError {
    match effect {
        Effect::None => Verdict::Later.told(store, source),
        Effect::Change => StoreError::Unknown { store: store.to_owned(), source: source.into() },
    }
}
