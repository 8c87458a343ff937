//! Asks one etcd member for its status.

use std::path::Path;

use etcd_client::{Certificate, Client, ConnectOptions, Error, Identity, ResponseHeader, TlsOptions};

use super::Said;
use crate::global::Global;

/// How a member refuses a request without a user, or from a certificate's user who lacks the right.
const WANTS_USER: [&str; 2] = ["user name is empty", "permission denied"];

/// Uses the lock's certificates, but no password: where a status needs a user, most versions need root.
pub(super) async fn status(global: &Global, url: &str) -> Result<Said, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let endpoint = format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default());
    let mut options = ConnectOptions::new();
    if scheme == "https" {
        options = options.with_tls(tls(global)?);
    }
    let asking = async { Client::connect([endpoint], Some(options)).await?.status().await };
    match asking.await {
        Ok(status) => Ok(Said {
            server: format!("etcd {}", status.version()),
            led: Some(status.leader() != 0),
            cluster: status.header().map(ResponseHeader::cluster_id),
            alarms: status.errors().to_vec(),
            ..Said::default()
        }),
        Err(Error::GRpcStatus(status)) if WANTS_USER.iter().any(|words| status.message().contains(words)) => {
            Ok(Said { server: "etcd".to_owned(), ..Said::default() })
        }
        // Without the errors below it, which say the same in more words.
        Err(Error::GRpcStatus(status)) => Err(status.message().to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn tls(global: &Global) -> Result<TlsOptions, String> {
    let read = |file: &Path| redfence::text::read(file).map_err(|error| error.to_string());
    let options = match &global.node_ca {
        Some(file) => TlsOptions::new().ca_certificate(Certificate::from_pem(read(file)?)),
        None => TlsOptions::new().with_enabled_roots(),
    };
    // Invalid options were reported when the lock was built.
    Ok(match global.node_identity().ok().flatten() {
        Some((certificate, key)) => options.identity(Identity::from_pem(read(certificate)?, read(key)?)),
        None => options,
    })
}
