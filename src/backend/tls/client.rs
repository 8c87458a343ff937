//! The TLS client of every connection to Redis or PostgreSQL, for locks and stores alike.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;

use super::verifier::{Trust, Verifier, Verify};
use super::{Reloading, Tls};
use crate::backend::crypto;

/// Whom to trust and what to present. Clones share the loaded files.
#[derive(Clone)]
pub(crate) struct Client(Arc<Reloading<(ClientConfig, Arc<Trust>)>>);

impl Client {
    /// Reads and validates the files.
    pub(crate) fn new(settings: &Tls) -> Result<Self, String> {
        Reloading::new(settings, build).map(Self)
    }

    /// The configuration for one new connection. Files that have changed are read again.
    pub(crate) async fn config(&self, verify: Verify) -> ClientConfig {
        verifying(self.0.current().await, verify)
    }

    /// Like [`config`](Self::config), from the files as they were last read.
    #[allow(dead_code, reason = "not every feature set uses it")]
    pub(crate) fn last_config(&self, verify: Verify) -> ClientConfig {
        verifying(self.0.last(), verify)
    }

    /// Whether no authority was named and the system has none.
    #[allow(dead_code, reason = "not every feature set uses it")]
    pub(crate) fn trusts_nobody(&self) -> bool {
        self.0.last().1.is_empty()
    }
}

fn build(settings: &Tls) -> Result<(ClientConfig, Arc<Trust>), String> {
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

fn verifying((mut config, trust): (ClientConfig, Arc<Trust>), verify: Verify) -> ClientConfig {
    if verify != Verify::Host {
        // A resumed session is not verified again, so it must not pass between different checks.
        config.resumption = rustls::client::Resumption::disabled();
        config.dangerous().set_certificate_verifier(Arc::new(Verifier { trust, verify }));
    }
    config
}
