//! Classifies the errors of ZooKeeper and its client as transient or permanent.

use zookeeper_client::Error;

use crate::lease::report::NodeError;

/// `path` is the znode or chroot that the request concerned.
pub(super) fn node_error(error: &Error, path: &str) -> NodeError {
    let text = error.to_string();
    match error {
        Error::NoHosts => NodeError::Unreachable("no server could be reached".to_owned()),
        // The request may have been executed.
        Error::Timeout
        | Error::ConnectionLoss
        | Error::SessionExpired
        | Error::SessionMoved
        | Error::ClientClosed
        | Error::Custom(_) => NodeError::NoAnswer(text),
        Error::NoAuth | Error::InvalidAcl => NodeError::Denied(format!("{text} at {path}")),
        Error::AuthFailed => NodeError::Unsupported(
            "the server requires SASL authentication, which redfence does not support".to_owned(),
        ),
        Error::NoChildrenForEphemerals => NodeError::Damaged(format!("{text}: above {path}")),
        // The server is too old, or is not ZooKeeper.
        Error::Unimplemented
        | Error::BadArguments(_)
        | Error::MarshallingError
        | Error::UnmarshalError { .. } => NodeError::Unsupported(text),
        // The server is overloaded or partitioned, or the error is unexpected.
        _ => NodeError::Other(text),
    }
}

/// Whether the connection ended during a request, which may have been executed. The client reports I/O
/// errors and its own connection timeout as `Custom`.
pub(super) fn is_connection_loss(error: &Error) -> bool {
    matches!(error, Error::ConnectionLoss | Error::Custom(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_is_classified_as_transient_or_permanent() {
        let transient = [
            Error::NoHosts,
            Error::Timeout,
            Error::ConnectionLoss,
            Error::SessionExpired,
            Error::SessionMoved,
            Error::ClientClosed,
            Error::Throttled,
            Error::NotReadOnly,
            Error::QuotaExceeded,
            Error::NoNode,
            Error::NodeExists,
            Error::NotEmpty,
            Error::BadVersion,
            Error::NoWatcher,
            Error::ReconfigDisabled,
            Error::RuntimeInconsistent,
            Error::UnexpectedErrorCode(-999),
            Error::UnexpectedError("odd".to_owned()),
        ];
        let permanent = [
            Error::NoAuth,
            Error::InvalidAcl,
            Error::AuthFailed,
            Error::NoChildrenForEphemerals,
            Error::Unimplemented,
            Error::BadArguments(&"server error"),
            Error::MarshallingError,
            Error::UnmarshalError { entity: "reply", reason: &"short" },
        ];
        for (errors, expected) in [(&transient[..], false), (&permanent[..], true)] {
            for error in errors {
                let classified = node_error(error, "/redfence/a");
                assert_eq!(classified.is_permanent(), expected, "{error:?}: {classified}");
            }
        }
        assert!(node_error(&Error::NoAuth, "/redfence/a").to_string().contains("/redfence/a"));
    }
}
