//! Maps PostgreSQL's errors to [`NodeError`], which tells the lock whether to try again.

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::lease::report::NodeError;
use crate::net::fault::{ErrorClass, with_causes};
use crate::net::postgres::{ConnectError, classify, is_rollback};

pub(super) fn of_connection(error: &ConnectError) -> NodeError {
    let text = error.source.downcast_ref().map_or_else(|| with_causes(&*error.source), describe);
    match error.class {
        ErrorClass::Transient => NodeError::Unreachable(text),
        ErrorClass::Permanent => NodeError::Unsupported(text),
        ErrorClass::Denied => NodeError::Authentication(text),
        ErrorClass::Tls => NodeError::Tls(text),
    }
}

pub(super) fn of_statement(error: &Error) -> NodeError {
    let text = describe(error);
    match classify(error) {
        _ if !is_rollback(error) => NodeError::NoAnswer(text),
        _ if error.code() == Some(&SqlState::CHECK_VIOLATION) => NodeError::Exhausted(text),
        Some(ErrorClass::Denied) => NodeError::Denied(text),
        Some(ErrorClass::Permanent) => NodeError::Damaged(text),
        Some(ErrorClass::Transient | ErrorClass::Tls) => NodeError::Other(text),
        None => NodeError::NoAnswer(text),
    }
}

/// Whether the schema, or a part of it, does not exist.
pub(super) fn is_undefined(error: &Error) -> bool {
    let undefined = [SqlState::INVALID_SCHEMA_NAME, SqlState::UNDEFINED_FUNCTION, SqlState::UNDEFINED_TABLE];
    error.code().is_some_and(|code| undefined.contains(code))
}

/// Not permanent, because a standby can be promoted.
pub(super) fn read_only() -> NodeError {
    NodeError::Unreachable("the server is a standby or read-only; list the primary in the URL".to_owned())
}

pub(super) fn unexpected_reply() -> NodeError {
    NodeError::Damaged(
        "unexpected reply; was the schema redfence_lock changed? If its tables were emptied, stop all clients, and run \
         `INSERT INTO redfence_lock.version SELECT 1 WHERE NOT EXISTS (SELECT FROM redfence_lock.version); INSERT INTO \
         redfence_lock.counter (slot) SELECT generate_series(0, 1023) ON CONFLICT DO NOTHING`"
            .to_owned(),
    )
}

/// One line, without the server's detail and hint.
fn describe(error: &Error) -> String {
    error.as_db_error().map_or_else(|| with_causes(error), |error| error.message().to_owned())
}
