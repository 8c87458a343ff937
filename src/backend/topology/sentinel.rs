//! Asks one Sentinel for the primary.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use redis::{ConnectionAddr, InfoDict, Role};

use super::group::{Group, Members, Server, View, failure};
use crate::backend::redis_error::Fault;
use crate::lease::Topology;
use crate::lease::report::NodeError;

type Entry = HashMap<String, String>;

/// One Sentinel of a node: [`Admin::sentinels`](crate::lock::Admin::sentinels).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SentinelReport {
    /// Its address in the URL.
    pub address: String,
    /// Its `down-after-milliseconds` for the primary, or why it gave no answer.
    pub down_after: Result<Duration, NodeError>,
}

impl SentinelReport {
    pub(crate) async fn of(group: &Group, timeout: Duration) -> Vec<Self> {
        let down_after = async |sentinel: &ConnectionAddr| {
            let late = |_| NodeError::NoAnswer(format!("timed out after {timeout:?}"));
            let (_, entry) =
                group.access.network.setup.timeout(timeout, entry(group, sentinel)).await.map_err(late)??;
            let millis = entry.get("down-after-milliseconds").and_then(|millis| millis.parse().ok());
            millis.map(Duration::from_millis).ok_or_else(|| NodeError::Other("unexpected reply".to_owned()))
        };
        let mut reports = Vec::new();
        for seed in group.target.seeds.iter().filter(|_| group.target.topology == Topology::Sentinel) {
            let answer = down_after(seed.addr());
            reports.push(async move { Self { address: seed.addr().to_string(), down_after: answer.await } });
        }
        join_all(reports).await
    }
}

/// The Sentinel's own ID, which may be empty, and its view.
///
/// The client library's discovery is not used: it returns the old primary throughout a planned failover, and
/// it has its own TLS verification.
pub(super) async fn ask(
    group: &Group,
    sentinel: &ConnectionAddr,
    known: Option<&Server>,
) -> Result<(String, View), NodeError> {
    let (id, entry) = entry(group, sentinel).await?;
    let field = |name: &str| entry.get(name).map_or("", String::as_str);
    let address = group.address(field("ip").to_owned(), field("port").parse().unwrap_or(0));
    let primary = Server { address: address.clone(), id: field("runid").to_owned() };
    let down =
        || NodeError::Unreachable(format!("the primary {address} is down, and has not been replaced yet"));
    match field("flags") {
        flags if flags.contains("failover_in_progress") => return Ok((id, View::Replacing(primary))),
        flags if flags.contains("_down") => return Err(down()),
        _ if known.is_some_and(|known| known.is(&primary)) => {}
        _ => match is_primary(group, &address).await {
            Ok(true) => {}
            Ok(false) => return Err(down()),
            Err(error) => return Err(failure(format_args!("the primary {address}"), &error)),
        },
    }
    Ok((id, View::Primary(primary, Members::default())))
}

async fn entry(group: &Group, sentinel: &ConnectionAddr) -> Result<(String, Entry), NodeError> {
    let answer = group
        .connections
        .ask(sentinel, redis::cmd("SENTINEL").arg("MASTER").arg(&group.target.service))
        .await;
    answer.map_err(|error| refusal(group, sentinel, &error))
}

async fn is_primary(group: &Group, address: &ConnectionAddr) -> Result<bool, Fault> {
    match group.connections.ask(address, &redis::cmd("ROLE")).await {
        Ok((_, role)) => Ok(matches!(role, Role::Primary { .. })),
        // With ?wait=0 a user needs no right to ROLE.
        Err(Fault::Redis(error)) if error.code().is_some() => {
            let info =
                group.connections.ask::<InfoDict>(address, redis::cmd("INFO").arg("replication")).await;
            let (_, info) = info.or(Err(error))?;
            Ok(info.get::<String>("role").as_deref() == Some("master"))
        }
        Err(fault) => Err(fault),
    }
}

fn refusal(group: &Group, sentinel: &ConnectionAddr, error: &Fault) -> NodeError {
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
