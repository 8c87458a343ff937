//! The TLS settings of locks and stores. Certificates are read before anything connects, so that a wrong one
//! is reported early.

mod client;
mod identity;
mod verifier;

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;

pub(crate) use self::{client::Client, verifier::Verify};
pub(crate) use super::tls_settings::Tls;

impl Tls {
    /// A copy with the current contents of the files, validated.
    fn load(&self) -> Result<Self, String> {
        let read = |path: &Path| {
            crate::text::read(path)
                .map(String::into_bytes)
                .map_err(|why| format!("{}: {why}", path.display()))
        };
        let mut loaded = self.clone();
        if let Some(path) = &self.authority_file {
            loaded.authority = Some(read(path)?);
            loaded.authorities().map_err(|why| format!("{}: {why}", path.display()))?;
        }
        if let Some((chain, key)) = &self.identity_files {
            loaded.identity = Some((read(chain)?, identity::der_file(key).map_or_else(|| read(key), Ok)?));
            loaded.identity().map_err(|why| format!("{} and {}: {why}", chain.display(), key.display()))?;
        }
        Ok(loaded)
    }

    /// The trusted authorities; `None` for those of the system.
    pub(super) fn authorities(&self) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
        self.authority.as_deref().map(|pem| certificates("the TLS authority", pem)).transpose()
    }

    /// The client certificate and its key, if configured.
    pub(super) fn identity(&self) -> Result<Option<CertifiedKey>, String> {
        let Some((chain, key)) = &self.identity else { return Ok(None) };
        let chain = certificates("the TLS client certificate", chain)?;
        identity::certified(chain, key, self.authorities()?.unwrap_or_default()).map(Some)
    }
}

fn certificates(what: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let read = read.map_err(|_| format!("{what} cannot be read: invalid PEM"))?;
    crate::text::check_certificate_count(pem, read.len()).map_err(|why| format!("{what} {why}"))?;
    if read.is_empty() {
        return Err(format!("{what} holds no certificate in PEM"));
    }
    Ok(read)
}
