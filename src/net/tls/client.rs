//! The TLS client of every connection, for locks and stores alike.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;

use super::Tls;
use super::verifier::{Trust, Verifier, Verify};
use crate::net::crypto;
use crate::sync::Mutex;

/// The trusted authorities and the client certificate. Clones share the loaded files.
#[derive(Clone)]
pub(crate) struct Client {
    settings: Arc<Tls>,
    /// The latest valid contents of the files, and what was built from them.
    latest: Arc<Mutex<(Tls, ConfigAndTrust)>>,
}

type ConfigAndTrust = (ClientConfig, Arc<Trust>);

impl Client {
    /// Reads and validates the files.
    pub(crate) fn new(settings: &Tls) -> Result<Self, String> {
        let loaded = settings.load()?;
        let built = build(&loaded)?;
        Ok(Self { settings: Arc::new(settings.clone()), latest: Arc::new(Mutex::new((loaded, built))) })
    }

    /// The configuration for one new connection. Files that have changed are read again.
    pub(crate) async fn config(&self, verify: Verify) -> ClientConfig {
        if self.settings.files().next().is_some() {
            let this = self.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.reload()).await {
                tracing::warn!(%error, "keeping the previous TLS certificates");
            }
        }
        self.last_config(verify)
    }

    /// Like [`config`](Self::config), from the files as they were last read.
    pub(crate) fn last_config(&self, verify: Verify) -> ClientConfig {
        with_verification(self.latest.lock().1.clone(), verify)
    }

    /// Whether no authority was named and the system has none.
    #[allow(dead_code, reason = "not every feature set uses it")]
    pub(crate) fn has_no_authorities(&self) -> bool {
        let (_, (_, trust)) = &*self.latest.lock();
        trust.is_empty()
    }

    fn reload(&self) -> Result<(), String> {
        // A pipe can be read only once.
        if self.settings.files().any(|path| path.metadata().is_ok_and(|file| !file.is_file())) {
            return Ok(());
        }
        let loaded = self.settings.load()?;
        if self.latest.lock().0 != loaded {
            let built = build(&loaded)?;
            *self.latest.lock() = (loaded, built);
        }
        Ok(())
    }
}

fn build(settings: &Tls) -> Result<ConfigAndTrust, String> {
    let provider = crypto::provider()?;
    let named = settings.authorities()?;
    let system = match named.is_none() || settings.keeps_system_authorities {
        true => rustls_native_certs::load_native_certs().certs,
        false => Vec::new(),
    };
    let algorithms = provider.signature_verification_algorithms;
    let trust = Arc::new(Trust::new(named.unwrap_or_default(), system, algorithms)?);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { trust: trust.clone(), verify: Verify::Host }));
    let config = match settings.identity()? {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    Ok((config, trust))
}

fn with_verification((mut config, trust): ConfigAndTrust, verify: Verify) -> ClientConfig {
    if verify != Verify::Host {
        // A resumed session is not verified again, so it must not pass between different checks.
        config.resumption = rustls::client::Resumption::disabled();
        config.dangerous().set_certificate_verifier(Arc::new(Verifier { trust, verify }));
    }
    config
}
