//! Decides whether a connection uses TLS, and how the server's certificate is verified.

use std::path::PathBuf;

use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::environment::Settings;
use super::parameters::Parameters;
use crate::net::crypto;
use crate::net::tls::{Client, Tls, Verify};

/// Follows the message of a failed TLS handshake.
pub(super) const ADVICE: &str = "name the server's certificate or its CA in sslrootcert; sslmode=verify-ca skips \
    the host name, sslmode=no-verify encrypts without verifying, and sslmode=disable does not encrypt";

/// The TLS of a connection string's TCP connections.
pub(super) struct Encryption {
    /// The TLS settings of the first attempt; `None` for plain text.
    pub(super) first: Option<(Client, Verify)>,
    /// Whether `first` applies always, never, or if the server offers TLS.
    pub(super) mode: SslMode,
    /// What to try if the server refuses `first`.
    second: Option<(Tls, Verify)>,
    enable_sni: bool,
}

impl Encryption {
    /// For Unix sockets, which never use TLS.
    pub(super) const NONE: Self =
        Self { first: None, mode: SslMode::Disable, second: None, enable_sni: true };

    /// `given` has the certificates from outside the string, which the string overrides.
    pub(super) fn new(settings: &Settings, given: &Tls, is_local: bool) -> Result<Self, String> {
        let Settings { explicit, all, url_names_host, .. } = settings;
        let enable_sni = all.get("sslsni") != Some("0");
        let (mode, allows_plain_text) = match all.get("sslmode").unwrap_or("prefer") {
            // Still use TLS if the server offers it, because `PGSSLMODE=disable` may be meant for another
            // server.
            "disable" if *url_names_host && !explicit.has("sslmode") => ("prefer", true),
            "disable" => return Ok(Self::NONE),
            mode => (mode, false),
        };
        let named = files(explicit, given.clone());
        let with_environment = with_environment(settings, &named);
        let has_tls_files =
            named.is_given() || ["sslrootcert", "sslcert"].iter().any(|name| explicit.has(name));
        let verify = match mode {
            "verify-full" => Verify::Host,
            // If the URL names its own CA, `PGSSLMODE` must not turn off the check of the host name.
            "verify-ca" if *url_names_host && !explicit.has("sslmode") && explicit.has("sslrootcert") => {
                Verify::Host
            }
            "verify-ca" => Verify::Chain,
            "no-verify" => Verify::Nothing,
            "allow" | "prefer" | "require" if has_tls_files || !is_local => Verify::Host,
            "require" if !*url_names_host || explicit.has("sslmode") || all.has("sslrootcert") => {
                Verify::Host
            }
            // Release 0.3.0 ignored `PGSSLMODE` and reached this local server, whatever its certificate.
            // Verifying would break such URLs.
            "require" => Verify::Nothing,
            "allow" | "prefer" if all.get("channel_binding") == Some("require") => Verify::Nothing,
            "allow" | "prefer" => {
                return Ok(Self {
                    second: Some((with_environment, Verify::Nothing)),
                    enable_sni,
                    ..Self::NONE
                });
            }
            _ => {
                let modes = "disable, allow, prefer, require, verify-ca, verify-full or no-verify";
                return Err(format!("sslmode: it must be {modes}"));
            }
        };
        let has_identity = with_environment.identity.is_some() || with_environment.identity_files.is_some();
        if !has_identity && (explicit.has("sslcert") || explicit.has("sslkey")) && !omits_identity(all) {
            return Err("sslcert and sslkey must be given together".to_owned());
        }
        let load =
            |tls: &Tls| Client::new(tls).map_err(|why| format!("{}: {why}", failed_parameter(tls, &why)));
        let client = match load(&with_environment) {
            Err(error) if *url_names_host => {
                let client = load(&named)?;
                tracing::warn!(error, "ignoring the TLS files that the PostgreSQL URL does not name");
                client
            }
            loaded => loaded?,
        };
        let needs_tls = has_tls_files
            || all.get("channel_binding") == Some("require")
            || all.get("sslnegotiation") == Some("direct");
        let mode = match (allows_plain_text, needs_tls) {
            (false, _) => SslMode::Require,
            (true, true) => {
                tracing::warn!("PGSSLMODE is ignored, because the other PostgreSQL settings require TLS");
                SslMode::Require
            }
            (true, false) => {
                tracing::warn!(
                    "PGSSLMODE=disable allows plain text if the server offers no TLS; put sslmode in the \
                     PostgreSQL URL to require or disable TLS"
                );
                SslMode::Prefer
            }
        };
        if mode == SslMode::Require && verify != Verify::Nothing && client.has_no_authorities() {
            let problem = "TLS: this system has no trusted CA certificates";
            return Err(format!("{problem}; install them (Debian: ca-certificates), or {ADVICE}"));
        }
        // Prepare a second attempt without the environment's client certificate, which may be meant for
        // another server.
        let second = (*url_names_host && with_environment.identity_files != named.identity_files)
            .then(|| (Tls { identity_files: named.identity_files, ..with_environment }, verify.clone()));
        Ok(Self { first: Some((client, verify)), mode, second, enable_sni })
    }

    /// The connector for a first attempt.
    pub(super) async fn first(&self) -> Option<MakeRustlsConnect> {
        let (client, verify) = self.first.as_ref()?;
        Some(self.connector(client.config(verify.clone()).await))
    }

    /// The connector for a second attempt, if there is one.
    pub(super) async fn second(&self) -> Option<MakeRustlsConnect> {
        let (tls, verify) = self.second.clone()?;
        let client = tokio::task::spawn_blocking(move || Client::new(&tls)).await.ok()?.ok()?;
        Some(self.connector(client.last_config(verify)))
    }

    fn connector(&self, mut config: rustls::ClientConfig) -> MakeRustlsConnect {
        config.enable_sni = self.enable_sni;
        // `sslnegotiation=direct` requires it, and libpq always sends it.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        MakeRustlsConnect::new(config)
    }
}

/// `tls` with the files that `parameters` name.
fn files(parameters: &Parameters, mut tls: Tls) -> Tls {
    if let Some(file) = parameters.get("sslrootcert") {
        tls.authority = None;
        tls.authority_file = (file != "system").then(|| file.into());
    }
    if let (Some(certificate), Some(key)) = (parameters.get("sslcert"), parameters.get("sslkey")) {
        tls.identity_files = Some((certificate.into(), key.into()));
    }
    tls
}

/// Completes `named` from the environment variables and `~/.postgresql`.
fn with_environment(settings: &Settings, named: &Tls) -> Tls {
    let file = |parameter, default: &str| {
        let default =
            || Some(settings.home.as_ref()?.join(".postgresql").join(default)).filter(|it| it.exists());
        settings.all.get(parameter).map(PathBuf::from).or_else(default)
    };
    let mut tls = named.clone();
    if tls.authority.is_none()
        && tls.authority_file.is_none()
        && settings.all.get("sslrootcert") != Some("system")
    {
        tls.authority_file = file("sslrootcert", "root.crt");
        tls.keeps_system_authorities |= settings.url_names_host;
    }
    if omits_identity(&settings.all) {
        tls.identity = None;
        tls.identity_files = None;
    } else if tls.identity.is_none() && tls.identity_files.is_none() {
        tls.identity_files = file("sslcert", "postgresql.crt").zip(file("sslkey", "postgresql.key"));
    }
    tls
}

fn omits_identity(parameters: &Parameters) -> bool {
    parameters.get("sslcertmode") == Some("disable")
}

/// The parameter that an error of [`Client::new`] is about.
fn failed_parameter(tls: &Tls, error: &str) -> &'static str {
    let names = |file: &PathBuf| error.starts_with(&format!("{}:", file.display()));
    match tls.authority_file.as_ref().is_some_and(names) || error.contains("TLS authority") {
        true => "sslrootcert",
        false if error == crypto::MISSING => "sslmode",
        false => "sslcert and sslkey",
    }
}
