//! Classifies the errors of PostgreSQL, of poolers and of the client library.

use std::error::Error as StdError;

use tokio_postgres::Error;
use tokio_postgres::error::{Severity, SqlState};

use super::encryption;
use crate::lease::report::advice;
use crate::net::fault::{ErrorClass, with_causes};

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect")]
pub(crate) struct ConnectError {
    pub(crate) class: ErrorClass,
    pub(crate) source: Box<dyn StdError + Send + Sync>,
}

impl ConnectError {
    /// A failure that a retry may fix.
    pub(crate) fn transient(source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { class: ErrorClass::Transient, source: source.into() }
    }

    /// A failure that lasts until the configuration changes.
    pub(crate) fn permanent(problem: impl Into<String>) -> Self {
        Self { class: ErrorClass::Permanent, source: problem.into().into() }
    }
}

impl From<std::io::Error> for ConnectError {
    fn from(error: std::io::Error) -> Self {
        Self::transient(error)
    }
}

impl From<Error> for ConnectError {
    fn from(error: Error) -> Self {
        let class = classify(&error).unwrap_or(ErrorClass::Transient);
        let text = with_causes(&error);
        if class == ErrorClass::Tls {
            let text = match advice::for_tls(&text) {
                None => format!("{text} ({})", encryption::ADVICE),
                Some(_) if advice::is_wrong_name(&text) => {
                    format!("{text} (sslmode=verify-ca skips the host name)")
                }
                Some(_) => text,
            };
            return Self { class, source: text.into() };
        }
        // This message comes from PgBouncer.
        if text.contains("unsupported startup parameter") {
            return Self::permanent(format!(
                "the pooler refuses options ({text}); remove them, and select a store with schema=NAME"
            ));
        }
        Self { class, source: error.into() }
    }
}

/// Returns `None` if the outcome of the request is unknown.
pub(crate) fn classify(error: &Error) -> Option<ErrorClass> {
    match error.code().map(SqlState::code) {
        // PgBouncer has one code for all its errors.
        Some("08P01") if with_causes(error).contains("authentication failed") => Some(ErrorClass::Denied),
        Some(code) => classify_sqlstate(code),
        None => classify_client_error(error),
    }
}

/// Whether PostgreSQL itself aborted the transaction. A fatal error can arrive after the commit, and
/// a connection error can come from a pooler that lost the server's reply.
pub(crate) fn is_rollback(error: &Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        error.parsed_severity() == Some(Severity::Error) && !error.code().code().starts_with("08")
    })
}

/// Each request is one transaction, so an error means that it was rolled back. Returns `None` if the server
/// itself does not know the outcome.
fn classify_sqlstate(code: &str) -> Option<ErrorClass> {
    Some(match code {
        // "Statement completion unknown", "transaction resolution unknown".
        "40003" | "08007" => return None,
        "42501" => ErrorClass::Denied,
        // Permanent errors in otherwise transient classes: a deferred constraint, a setting that cannot be
        // changed, an uncommitted enum value, and a dropped database.
        "40002" | "55P02" | "55P04" | "57P04" => ErrorClass::Permanent,
        // An I/O error, a read-only server (as during a failover), and the timeouts of a transaction.
        "58030" | "25006" | "25P03" | "25P04" => ErrorClass::Transient,
        _ => match code.get(..2) {
            Some("28") => ErrorClass::Denied,
            // Connection errors, serialization failures and deadlocks, insufficient resources, unavailable
            // locks, and operator intervention such as a shutdown or a timeout.
            Some("08" | "40" | "53" | "55" | "57") => ErrorClass::Transient,
            _ => ErrorClass::Permanent,
        },
    })
}

/// The client library exposes the kind of an error only in its message.
fn classify_client_error(error: &Error) -> Option<ErrorClass> {
    match error.to_string().as_str() {
        // None of the URL's hosts is a primary at the moment.
        _ if with_causes(error).contains("does not allow writes") => Some(ErrorClass::Transient),
        "error performing TLS handshake" if is_disconnect(error) => Some(ErrorClass::Transient),
        "error performing TLS handshake" => Some(ErrorClass::Tls),
        "authentication error" => Some(ErrorClass::Denied),
        "invalid configuration" if with_causes(error).contains("password") => Some(ErrorClass::Denied),
        "invalid configuration" => Some(ErrorClass::Permanent),
        _ => ErrorClass::of_connection(error),
    }
}

fn is_disconnect(error: &Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof};
    let cause = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| matches!(cause.kind(), BrokenPipe | ConnectionReset | TimedOut | UnexpectedEof))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sqlstate_class_has_the_right_verdict() {
        use ErrorClass::{Denied, Permanent, Transient};
        let table = [
            (Some(Denied), "28000 28P01 42501"),
            (
                Some(Transient),
                "08000 08006 08P01 25P04 40001 40P01 53100 53200 53300 55P03 55006 57014 57P01 57P02 57P03 58030",
            ),
            (Some(Permanent), "22P02 23505 3D000 3F000 42P01 42883 40002 55P02 57P04 58P01 XX000 XX001 ?"),
            (Some(Transient), "25006 25P03"),
            (None, "40003 08007"),
        ];
        for (meaning, codes) in table {
            for code in codes.split(' ') {
                assert_eq!(classify_sqlstate(code), meaning, "{code}");
            }
        }
    }
}
