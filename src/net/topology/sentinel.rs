//! Asks one Sentinel for the primary.

use std::collections::HashMap;
use std::pin::pin;

use futures_util::future::{Either, OptionFuture, maybe_done, select};
use redis::{ConnectionAddr, InfoDict, Role};

use super::members::Connections;
use super::view::{Members, Server, View, failure};
use crate::lease::report::NodeError;
use crate::net::redis_error::Fault;

/// The fields of a reply to `SENTINEL MASTER`.
type PrimaryState = HashMap<String, String>;

/// The Sentinel's own ID, which may be empty, and its view.
///
/// The client library's discovery is not used: it returns the old primary throughout a planned failover, and
/// it has its own TLS verification. The `likely` primary is asked for its role meanwhile, which saves a reconnection
/// several round trips.
pub(super) async fn query(
    connections: &Connections,
    sentinel: &ConnectionAddr,
    known: Option<&Server>,
    likely: Option<&ConnectionAddr>,
) -> Result<(String, View), NodeError> {
    let early_role = OptionFuture::from(likely.map(|address| is_primary(connections, address)));
    let mut early_role = pin!(maybe_done(early_role));
    let state = pin!(primary_state(connections, sentinel));
    let (id, entry) = match select(state, early_role.as_mut()).await {
        Either::Left((state, _)) => state?,
        Either::Right(((), state)) => state.await?,
    };
    let field = |name: &str| entry.get(name).map_or("", String::as_str);
    let address = connections.address(field("ip").to_owned(), field("port").parse().unwrap_or(0));
    let primary = Server { address: address.clone(), id: field("runid").to_owned() };
    let down =
        || NodeError::Unreachable(format!("the primary {address} is down, and has not been replaced yet"));
    match field("flags") {
        flags if flags.contains("failover_in_progress") => return Ok((id, View::Replacing(primary))),
        flags if flags.contains("_down") => return Err(down()),
        _ if known.is_some_and(|known| known.is(&primary)) => {
            return Ok((id, View::Primary(primary, Members::default())));
        }
        _ => {}
    }
    let role = if likely == Some(&address) {
        early_role.as_mut().await;
        early_role.take_output().flatten().expect("the likely primary was asked")
    } else {
        is_primary(connections, &address).await
    };
    match role {
        Ok(true) => Ok((id, View::Primary(primary, Members::default()))),
        Ok(false) => Err(down()),
        Err(error) => Err(failure(format_args!("the primary {address}"), &error)),
    }
}

pub(super) async fn primary_state(
    connections: &Connections,
    sentinel: &ConnectionAddr,
) -> Result<(String, PrimaryState), NodeError> {
    let reply = connections
        .query(sentinel, redis::cmd("SENTINEL").arg("MASTER").arg(&connections.target.service))
        .await;
    reply.map_err(|error| refusal(connections, sentinel, &error))
}

async fn is_primary(connections: &Connections, address: &ConnectionAddr) -> Result<bool, Fault> {
    match connections.query(address, &redis::cmd("ROLE")).await {
        Ok((_, role)) => Ok(matches!(role, Role::Primary { .. })),
        // Fall back on `INFO`, because with `?wait=0` the user is not required to have permission for `ROLE`.
        Err(Fault::Redis(error)) if error.code().is_some() => {
            let info = connections.query::<InfoDict>(address, redis::cmd("INFO").arg("replication")).await;
            let (_, info) = info.or(Err(error))?;
            Ok(info.get::<String>("role").as_deref() == Some("master"))
        }
        Err(fault) => Err(fault),
    }
}

fn refusal(connections: &Connections, sentinel: &ConnectionAddr, error: &Fault) -> NodeError {
    let service = &connections.target.service;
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
