//! What one Sentinel says of the primary.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use redis::aio::MultiplexedConnection;
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use redis::{ConnectionAddr, ErrorKind, RedisConnectionInfo, RedisError};

use super::group::{Group, Members, View, failure};
use crate::lease::report::NodeError;

type Entry = HashMap<String, String>;

/// Idle connections to the Sentinels by address, each with the credentials that it was accepted with.
#[derive(Default)]
pub(super) struct Connections(Mutex<HashMap<String, (MultiplexedConnection, RedisConnectionInfo)>>);

/// The client library's discovery returns the old primary throughout a planned failover, so the Sentinel's
/// own entry is read first.
pub(super) async fn ask(
    group: &Group,
    sentinel: &ConnectionAddr,
    known: Option<&ConnectionAddr>,
) -> Result<View, NodeError> {
    let (entry, login) = entry(group, sentinel).await?;
    let field = |name: &str| entry.get(name).map_or("", String::as_str);
    let primary = group.address(field("ip").to_owned(), field("port").parse().unwrap_or(0));
    let down =
        || NodeError::Unreachable(format!("the primary {primary} is down, and has not been replaced yet"));
    match field("flags") {
        flags if flags.contains("failover_in_progress") => return Ok(View::Replacing(primary)),
        flags if flags.contains("_down") => return Err(down()),
        _ if known == Some(&primary) => return Ok(View::Primary(primary, Members::default())),
        _ => {}
    }
    let primary_login = group.login(&primary).await?;
    match discover(group, sentinel, &login, &primary_login).await {
        Ok(primary) => Ok(View::Primary(primary, Members::default())),
        Err(error) if error.kind() == ErrorKind::MasterNameNotFoundBySentinel => Err(down()),
        Err(error) => Err(failure(format_args!("the primary {primary}"), &error)),
    }
}

/// A connection is kept only once it has answered, so one that hangs is not used again.
async fn entry(group: &Group, sentinel: &ConnectionAddr) -> Result<(Entry, RedisConnectionInfo), NodeError> {
    let idle = || group.sentinels.0.lock().unwrap_or_else(PoisonError::into_inner);
    let read = async |mut connection: MultiplexedConnection, login: RedisConnectionInfo| {
        let entry = redis::cmd("SENTINEL")
            .arg("MASTER")
            .arg(&group.target.service)
            .query_async(&mut connection)
            .await?;
        idle().insert(sentinel.to_string(), (connection, login.clone()));
        Ok::<_, RedisError>((entry, login))
    };
    let kept = idle().remove(&sentinel.to_string());
    if let Some((connection, login)) = kept
        && let Ok(answer) = read(connection, login).await
    {
        return Ok(answer);
    }
    let anew = async |login: RedisConnectionInfo| read(group.connect(sentinel, &login).await?, login).await;
    let answer = match anew(group.target.sentinel_login.clone().unwrap_or_default()).await {
        // Sentinels often have the password of the servers that they monitor.
        Err(error) if error.code() == Some("NOAUTH") => anew(group.login(sentinel).await?).await,
        answer => answer,
    };
    answer.map_err(|error| refusal(group, sentinel, &error))
}

/// The server that this Sentinel names, if it is up and has the role of a primary.
async fn discover(
    group: &Group,
    sentinel: &ConnectionAddr,
    login: &RedisConnectionInfo,
    primary_login: &RedisConnectionInfo,
) -> Result<ConnectionAddr, RedisError> {
    type Setter = fn(SentinelClientBuilder, String) -> SentinelClientBuilder;
    let settings: [(_, Setter); 4] = [
        (login.username(), SentinelClientBuilder::set_client_to_sentinel_username),
        (login.password(), SentinelClientBuilder::set_client_to_sentinel_password),
        (primary_login.username(), SentinelClientBuilder::set_client_to_redis_username),
        (primary_login.password(), SentinelClientBuilder::set_client_to_redis_password),
    ];
    let mut builder =
        SentinelClientBuilder::new([sentinel.clone()], &group.target.service, SentinelServerType::Master)?;
    for (value, set) in settings {
        if let Some(value) = value {
            builder = set(builder, value.to_owned());
        }
    }
    if matches!(sentinel, ConnectionAddr::TcpTls { .. }) {
        builder = builder.set_client_to_redis_tls_mode(redis::TlsMode::Secure);
    }
    #[cfg(feature = "tls")]
    if let Some(certificates) = group.certificates().await {
        builder = builder
            .set_client_to_sentinel_certificates(certificates.clone())
            .set_client_to_redis_certificates(certificates);
    }
    match builder.build()?.async_get_client().await?.get_connection_info().addr().clone() {
        ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
            Ok(group.address(host, port))
        }
        other => Ok(other),
    }
}

fn refusal(group: &Group, sentinel: &ConnectionAddr, error: &RedisError) -> NodeError {
    let service = &group.target.service;
    match failure(format_args!("the Sentinel {sentinel}"), error) {
        NodeError::Unsupported(_) => NodeError::Unsupported(format!(
            "{sentinel} is not a Sentinel; give the Sentinels' addresses, or write redis:// for a single server"
        )),
        _ if error.to_string().contains("No such master") => {
            NodeError::Unsupported(format!("the Sentinel {sentinel} monitors no primary named {service:?}"))
        }
        NodeError::Authentication(text) => NodeError::Authentication(format!(
            "{text} (a Sentinel's own password goes in ?sentinel_password=)"
        )),
        other => other,
    }
}
