//! Maps errors of the database to what they mean for the caller.

use std::error::Error as StdError;

use tokio_postgres::Error;

use crate::backend::postgres::client::{classify, is_rollback};
use crate::memory::StoreError;
use crate::memory::fault::Verdict;

/// What a request does if it arrives, so what it means that no answer came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    None,
    Change,
}

/// The server's answer, or the end of the connection.
pub(super) fn told(store: &str, effect: Effect, error: Error) -> StoreError {
    let verdict = classify(&error).filter(|_| effect == Effect::None || is_rollback(&error));
    match verdict {
        Some(verdict) => verdict.told(store, error),
        None => no_answer(store, effect, error),
    }
}

/// The connection would lead to another store than its `options` select.
pub(super) fn misdirected(store: &str, instead: &str) -> StoreError {
    let problem = format!(
        "the parameter options did not reach the server, probably because a pooler drops it: this connection \
         uses {instead}, where any earlier writes through it are. Select the store with schema=NAME instead"
    );
    Verdict::Never.told(store, problem)
}

/// The request may have been done, in whole: all of it is one transaction.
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
