//! The cryptography behind every TLS connection.

use rustls::crypto::CryptoProvider;

/// ring, which needs only a C compiler to build.
#[allow(deprecated, reason = "rustls 0.23.48 deprecates it for having no post-quantum key exchange")]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
