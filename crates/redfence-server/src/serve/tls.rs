//! The server's TLS certificate.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redfence::sync::RwLock;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::error::StartError;

/// The files of `--tls-certificate` and `--tls-key`, and their last valid contents.
#[derive(Debug)]
pub(super) struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    current: RwLock<Option<Arc<CertifiedKey>>>,
}

impl Certificate {
    /// Fails every handshake until [`reload`](Self::reload) has succeeded.
    pub(super) fn new(chain: &Path, key: &Path) -> Self {
        Self { chain: chain.to_owned(), key: key.to_owned(), current: RwLock::default() }
    }

    pub(super) fn reload(&self) -> Result<(), StartError> {
        let read = self.read().map_err(|error| StartError::Tls {
            certificate: self.chain.clone(),
            key: self.key.clone(),
            why: error.to_string(),
        })?;
        *self.current.write() = Some(Arc::new(read));
        Ok(())
    }

    /// PEM errors are not passed on, because they can quote the key.
    fn read(&self) -> Result<CertifiedKey, Box<dyn Error>> {
        let text =
            |what, path| redfence::text::read(path).map_err(|error| format!("the {what} file: {error}"));
        let pem = text("certificate", &self.chain)?;
        let key = text("key", &self.key)?;
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("no valid PEM certificate chain")?;
        redfence::text::check_certificate_count(pem.as_bytes(), chain.len())
            .map_err(|why| format!("the certificate file {why}"))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).or(Err("no unencrypted PEM private key"))?;
        Ok(CertifiedKey::from_der(chain, key, &provider())?)
    }

    pub(super) fn acceptor(self: Arc<Self>) -> TlsAcceptor {
        let config = ServerConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default TLS versions");
        Arc::new(config.with_no_client_auth().with_cert_resolver(self)).into()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current.read().clone()
    }
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, but builds with only a C compiler")]
fn provider() -> rustls::crypto::CryptoProvider {
    ring::default_provider()
}
