//! Plain Redis clients for the nodes, for questions that the lock does not ask.

use redfence_proto::lua::INDEX;
use redfence_proto::namespace::Namespace;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{Global, ModeArg};
use crate::nodes::{group, urls};

/// For a Sentinel or Cluster URL, the URL of the server at `address`, with the same credentials.
fn member_url(url: &str, address: &str) -> Option<String> {
    let (scheme, rest) = group(url)?;
    let login = &rest[..rest.rfind('@').map_or(0, |at| at + 1)];
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let host =
        if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() };
    Some(format!("{scheme}://{login}{host}:{port}"))
}

/// The key under which the nodes list their leases. Classic mode and other back ends have none.
pub(super) fn index_key(global: &Global) -> Result<Option<String>, Failure> {
    if global.backend.is_some() || global.mode() == ModeArg::Classic {
        return Ok(None);
    }
    let is_cluster = |url: &String| {
        url.split_once("://").is_some_and(|(scheme, _)| scheme.to_ascii_lowercase().ends_with("+cluster"))
    };
    let namespace = Namespace::new(&global.namespace, urls(global)?.iter().any(is_cluster));
    Ok(namespace.ok().map(|namespace| namespace.own(INDEX)))
}

/// A plain Redis client for each of the user's nodes, with the lock's credentials and certificates. `servers`
/// has the address that answered for each; a Sentinel group or a cluster without one gets no client.
pub(super) async fn clients(
    global: &Global,
    servers: &[Option<&str>],
) -> Result<Vec<Option<redis::Client>>, Failure> {
    fn invalid(error: impl std::error::Error + 'static) -> Failure {
        Failure::new(Exit::Configuration, error)
    }
    let read = |file: &std::path::Path| redfence::text::read(file).map(String::into_bytes).map_err(invalid);
    let root_cert = global.node_ca.as_deref().map(read).transpose()?;
    let client_tls = match global.node_identity()? {
        Some((chain, key)) => {
            Some(redis::ClientTlsConfig { client_cert: read(chain)?, client_key: read(key)? })
        }
        None => None,
    };
    let certificates = redis::TlsCertificates { client_tls, root_cert };
    let (provider, urls) = (global.node_credentials()?, urls(global)?);
    let mut clients = Vec::new();
    for (url, server) in urls.into_iter().zip(servers) {
        let url = match (member_url(&url, server.unwrap_or_default()), server) {
            (Some(_), None) => {
                clients.push(None);
                continue;
            }
            (member, _) => member.unwrap_or(url),
        };
        let mut info = redis::IntoConnectionInfo::into_connection_info(url).map_err(invalid)?;
        if let Some(provider) = &provider {
            let credentials = provider.credentials(&info.addr().to_string()).await.map_err(invalid)?;
            let mut settings = info.redis_settings().clone().set_password(credentials.password());
            if let Some(user) = credentials.user() {
                settings = settings.set_username(user);
            }
            info = info.set_redis_settings(settings);
        }
        let client = match info.addr() {
            redis::ConnectionAddr::TcpTls { .. } => redis::Client::build_with_tls(info, certificates.clone()),
            _ => redis::Client::open(info),
        };
        clients.push(Some(client.map_err(invalid)?));
    }
    Ok(clients)
}
