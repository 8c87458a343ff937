//! The TLS settings of locks and stores. Certificates are read before anything connects, so that a wrong one
//! is reported early.

#[cfg(any(feature = "tls-no-provider", feature = "postgres-no-provider"))]
mod client;
mod identity;
#[cfg(any(feature = "tls-no-provider", feature = "postgres-no-provider"))]
mod verifier;

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;

#[cfg(any(feature = "tls-no-provider", feature = "postgres-no-provider"))]
pub(crate) use self::{client::Client, verifier::Verify};
pub(crate) use super::config::Tls;

/// A client's TLS configuration, rebuilt when its files change.
pub(crate) struct Reloading<T> {
    settings: Tls,
    build: fn(&Tls) -> Result<T, String>,
    last_valid: Mutex<(Tls, T)>,
}

impl<T: Clone + Send + 'static> Reloading<T> {
    pub(super) fn new(settings: &Tls, build: fn(&Tls) -> Result<T, String>) -> Result<Arc<Self>, String> {
        let loaded = settings.load()?;
        let built = build(&loaded)?;
        Ok(Arc::new(Self { settings: settings.clone(), build, last_valid: Mutex::new((loaded, built)) }))
    }

    /// The configuration for a new connection.
    pub(super) async fn current(self: &Arc<Self>) -> T {
        if self.settings.files().next().is_some() {
            let this = Arc::clone(self);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.reload()).await {
                tracing::warn!(%error, "keeping the previous TLS certificates");
            }
        }
        self.last()
    }

    fn last(&self) -> T {
        self.last_valid.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    fn reload(&self) -> Result<(), String> {
        // A pipe can be read only once.
        if self.settings.files().any(|path| path.metadata().is_ok_and(|file| !file.is_file())) {
            return Ok(());
        }
        let last_valid = || self.last_valid.lock().unwrap_or_else(PoisonError::into_inner);
        let loaded = self.settings.load()?;
        if last_valid().0 != loaded {
            let built = (self.build)(&loaded)?;
            *last_valid() = (loaded, built);
        }
        Ok(())
    }
}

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

    /// `None`: the system's.
    pub(super) fn authorities(&self) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
        self.authority.as_deref().map(|pem| certificates("the TLS authority", pem)).transpose()
    }

    /// What the client shows to servers that ask for it.
    pub(super) fn identity(&self) -> Result<Option<CertifiedKey>, String> {
        let Some((chain, key)) = &self.identity else { return Ok(None) };
        let chain = certificates("the TLS client certificate", chain)?;
        identity::certified(chain, key, self.authorities()?.unwrap_or_default()).map(Some)
    }
}

fn certificates(what: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match read {
        Ok(read) if read.is_empty() => Err(format!("{what} holds no certificate in PEM")),
        Ok(read) => Ok(read),
        Err(_) => Err(format!("{what} cannot be read: invalid PEM")),
    }
}
