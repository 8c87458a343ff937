//! Errors at start-up.

use std::path::PathBuf;

use super::address::Address;

/// Why a server cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The token file is unreadable or invalid.
    #[error("--tokens {}: {why}", file.display())]
    Tokens {
        /// The token file.
        file: PathBuf,
        /// The cause.
        why: String,
    },
    /// The certificate chain or its key is unreadable or invalid.
    #[error("{} and {}: {why}", certificate.display(), key.display())]
    Tls {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The cause.
        why: String,
    },
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The requested address.
        address: Address,
        /// The cause.
        error: std::io::Error,
    },
    /// The address is not local, and tokens or TLS are not configured.
    #[error("{0} can be reached from other machines")]
    Unprotected(Address),
    /// No tokens are configured, and the system does not name the user of a TCP connection.
    #[error(
        "every user of this machine could use {0}, because this system does not name the user of a connection"
    )]
    UnknownUsers(Address),
}
