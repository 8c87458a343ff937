//! Classifies the errors of etcd and its client: whether another member may succeed, and whether the error is
//! permanent.

use std::error::Error as _;
use std::io;

use etcd_client::Error;

use crate::lease::report::NodeError;

/// An error from one member, classified by whether to try the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum MemberError {
    /// The lease does not exist. Every member would report the same.
    NotFound(NodeError),
    /// Every member would refuse as well.
    Refusal(NodeError),
    /// A failure of this member or of the network path to it. Another member may succeed.
    Local(NodeError),
}

/// gRPC's status codes.
mod code {
    pub(super) const INVALID_ARGUMENT: i32 = 3;
    pub(super) const DEADLINE_EXCEEDED: i32 = 4;
    pub(super) const NOT_FOUND: i32 = 5;
    pub(super) const ALREADY_EXISTS: i32 = 6;
    pub(super) const PERMISSION_DENIED: i32 = 7;
    pub(super) const RESOURCE_EXHAUSTED: i32 = 8;
    pub(super) const FAILED_PRECONDITION: i32 = 9;
    pub(super) const OUT_OF_RANGE: i32 = 11;
    pub(super) const UNIMPLEMENTED: i32 = 12;
    pub(super) const UNAVAILABLE: i32 = 14;
    pub(super) const DATA_LOSS: i32 = 15;
    pub(super) const UNAUTHENTICATED: i32 = 16;
}

/// The messages of rustls for a failed handshake, on either side. They are matched as text, because h2 and
/// hyper do not always preserve the error value.
const TLS_ERROR_MESSAGES: [&str; 5] = [
    "invalid peer certificate",
    "received fatal alert",
    "received corrupt message",
    "peer is incompatible",
    "TLS",
];

impl From<MemberError> for NodeError {
    fn from(
        (MemberError::NotFound(error) | MemberError::Refusal(error) | MemberError::Local(error)): MemberError,
    ) -> Self {
        error
    }
}

impl MemberError {
    pub(super) fn of(error: &Error) -> Self {
        match error {
            Error::GRpcStatus(status) => {
                let text = with_causes(status.message(), status.source());
                Self::of_status(i32::from(status.code()), text)
            }
            // The client reports a keep-alive for a missing lease in this way.
            Error::LeaseKeepAliveError(why) => Self::NotFound(NodeError::Other(why.clone())),
            Error::TransportError(error) => {
                Self::of_status(code::UNAVAILABLE, with_causes(&error.to_string(), error.source()))
            }
            Error::IoError(error) if error.kind() != io::ErrorKind::TimedOut => {
                Self::of_status(code::UNAVAILABLE, error.to_string())
            }
            Error::Internal(text) => Self::Local(NodeError::Unreachable(text.clone())),
            error => Self::Local(NodeError::Unreachable(error.to_string())),
        }
    }

    fn of_status(status: i32, text: String) -> Self {
        // Errors of the transport or of a proxy lack this prefix.
        let by_etcd = text.starts_with("etcdserver: ");
        let contains_any = |phrases: &[&str]| phrases.iter().any(|phrases| text.contains(phrases));
        match status {
            // A proxy in front of a stopped member also closes the connection, so a retry may help.
            _ if !by_etcd && contains_any(&["tls handshake eof"]) => {
                let text = "connection closed during the TLS handshake: the server is starting, or does \
                            not use TLS";
                Self::Local(NodeError::Unreachable(text.to_owned()))
            }
            _ if !by_etcd && contains_any(&TLS_ERROR_MESSAGES) => Self::Local(NodeError::Tls(text)),
            // A user has just been modified. The next connection requests a new authentication token.
            code::INVALID_ARGUMENT if contains_any(&["auth store is old"]) => {
                Self::Local(NodeError::Other(text))
            }
            code::INVALID_ARGUMENT if contains_any(&["authentication failed", "user name"]) => {
                Self::Refusal(NodeError::Authentication(text))
            }
            code::FAILED_PRECONDITION if contains_any(&["authentication is not enabled"]) => {
                Self::Refusal(NodeError::Unsupported(format!("{text}, and the URL names a user")))
            }
            code::UNAUTHENTICATED => Self::Refusal(NodeError::Authentication(text)),
            code::PERMISSION_DENIED => Self::Refusal(NodeError::Denied(text)),
            code::NOT_FOUND => Self::NotFound(NodeError::Other(text)),
            code::DATA_LOSS => Self::Refusal(NodeError::Damaged(text)),
            // Lasts until an operator frees space and clears the alarm.
            code::RESOURCE_EXHAUSTED if contains_any(&["space exceeded"]) => {
                Self::Refusal(NodeError::Unsupported(text))
            }
            code::INVALID_ARGUMENT | code::OUT_OF_RANGE | code::UNIMPLEMENTED => {
                Self::Refusal(NodeError::Unsupported(text))
            }
            // The member cannot serve now: it has no leader, is overloaded or stopping, or is a learner.
            code::ALREADY_EXISTS | code::FAILED_PRECONDITION | code::RESOURCE_EXHAUSTED => {
                Self::Local(NodeError::Other(text))
            }
            code::UNAVAILABLE | code::DEADLINE_EXCEEDED if by_etcd => Self::Local(NodeError::Other(text)),
            code::UNAVAILABLE => Self::Local(NodeError::Unreachable(text)),
            // Cancelled, unknown, aborted or internal: the request may have been executed.
            _ => Self::Local(NodeError::NoAnswer(text)),
        }
    }
}

/// An error with its causes, each once: the outermost often says no more than "transport error".
fn with_causes(message: &str, mut cause: Option<&(dyn std::error::Error + 'static)>) -> String {
    let mut text = message.to_owned();
    while let Some(error) = cause {
        let cause_text = error.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        // `io::Error::source` skips the wrapped error.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause = inner.map_or_else(|| error.source(), |inner| Some(inner as _));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a retry can help, and whether every member would report the same error.
    fn verdict(status: i32, text: &str) -> (&'static str, bool) {
        let (everywhere, error) = match MemberError::of_status(status, text.to_owned()) {
            MemberError::NotFound(error) | MemberError::Refusal(error) => (true, error),
            MemberError::Local(error) => (false, error),
        };
        (if error.is_permanent() { "change" } else { "retry" }, everywhere)
    }

    #[test]
    fn every_status_is_classified_as_transient_or_permanent() {
        let table = [
            (0, "", "retry", false),
            (1, "the watcher was cancelled", "retry", false),
            (2, "transport error", "retry", false),
            (2, "tls handshake eof: transport error", "retry", false),
            (2, "transport error: invalid peer certificate: UnknownIssuer", "change", false),
            (3, "etcdserver: authentication failed, invalid user ID or password", "change", true),
            (3, "etcdserver: user name is empty", "change", true),
            (3, "etcdserver: revision of auth store is old", "retry", false),
            (3, "etcdserver: request is too large", "change", true),
            (4, "Timeout expired", "retry", false),
            (4, "etcdserver: request timed out", "retry", false),
            (5, "etcdserver: requested lease not found", "retry", true),
            (6, "", "retry", false),
            (7, "etcdserver: permission denied", "change", true),
            (8, "etcdserver: too many requests", "retry", false),
            (8, "etcdserver: mvcc: database space exceeded", "change", true),
            (9, "etcdserver: authentication is not enabled", "change", true),
            (9, "etcdserver: not leader", "retry", false),
            (10, "", "retry", false),
            (11, "etcdserver: too large lease TTL", "change", true),
            (12, "unknown service etcdserverpb.KV", "change", true),
            (13, "h2 protocol error", "retry", false),
            (14, "etcdserver: no leader", "retry", false),
            (14, "tcp connect error: Connection refused", "retry", false),
            (14, "tcp connect error: received fatal alert: CertificateRequired", "change", false),
            (15, "etcdserver: corrupt cluster", "change", true),
            (16, "etcdserver: invalid auth token", "change", true),
            (17, "no such status", "retry", false),
        ];
        for (status, text, expected, everywhere) in table {
            assert_eq!(verdict(status, text), (expected, everywhere), "{status} {text:?}");
        }
    }

    #[test]
    fn each_cause_appears_once_even_inside_an_io_error() {
        let cause = io::Error::other(io::Error::other("invalid peer certificate"));
        assert_eq!(with_causes("transport error", Some(&cause)), "transport error: invalid peer certificate");
    }
}
