//! What one Sentinel says of the primary.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use redis::{ConnectionAddr, InfoDict, RedisConnectionInfo, RedisError, Role, Value};

use super::access::Connected;
use super::group::{Group, Members, Server, View, failure};
use crate::lease::Topology;
use crate::lease::report::NodeError;

type Entry = HashMap<String, String>;

/// Idle connections to the Sentinels by address, each with the Sentinel's ID.
#[derive(Default)]
pub(super) struct Connections(Mutex<HashMap<String, (Connected, String)>>);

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
            let (_, entry) = tokio::time::timeout(timeout, entry(group, sentinel)).await.map_err(late)??;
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
        _ => match is_primary(group, &address, &group.login(&address).await?).await {
            Ok(true) => {}
            Ok(false) => return Err(down()),
            Err(error) => return Err(failure(format_args!("the primary {address}"), &error)),
        },
    }
    Ok((id, View::Primary(primary, Members::default())))
}

/// A connection is kept only once it has answered, so one that hangs is not used again.
async fn entry(group: &Group, sentinel: &ConnectionAddr) -> Result<(String, Entry), NodeError> {
    let idle = || group.sentinels.0.lock().unwrap_or_else(PoisonError::into_inner);
    let read = async |mut server: Connected, id: Option<String>| {
        let mut questions = redis::pipe();
        questions.ignore_errors().cmd("SENTINEL").arg("MASTER").arg(&group.target.service);
        if id.is_none() {
            questions.cmd("SENTINEL").arg("MYID");
        }
        let answers: Vec<Value> = questions.query_async(&mut server.connection).await?;
        let mut answers = answers.into_iter().map(Value::extract_error);
        let entry = redis::from_redis_value(answers.next().unwrap_or(Ok(Value::Nil))?)?;
        // Redis 6.0 lacks MYID, and an ACL may deny it.
        let id = id.or_else(|| redis::from_redis_value(answers.next()?.ok()?).ok()).unwrap_or_default();
        idle().insert(sentinel.to_string(), (server, id.clone()));
        Ok::<_, RedisError>((id, entry))
    };
    let kept = idle().remove(&sentinel.to_string());
    if let Some((server, id)) = kept
        && let Ok(answer) = read(server, Some(id)).await
    {
        return Ok(answer);
    }
    let anew = async |login: RedisConnectionInfo| read(group.connect(sentinel, &login).await?, None).await;
    let answer = match anew(group.target.sentinel_login.clone().unwrap_or_default()).await {
        // Sentinels often have the password of the servers that they monitor.
        Err(error) if error.code() == Some("NOAUTH") => anew(group.login(sentinel).await?).await,
        answer => answer,
    };
    answer.map_err(|error| refusal(group, sentinel, &error))
}

async fn is_primary(
    group: &Group,
    address: &ConnectionAddr,
    login: &RedisConnectionInfo,
) -> Result<bool, RedisError> {
    let mut server = group.connect(address, login).await?;
    match redis::cmd("ROLE").query_async(&mut server.connection).await {
        Ok(role) => Ok(matches!(role, Role::Primary { .. })),
        // With ?wait=0 a user needs no right to ROLE.
        Err(error) => {
            let info = redis::cmd("INFO").arg("replication").query_async(&mut server.connection).await;
            let info: InfoDict = info.or(Err(error))?;
            Ok(info.get::<String>("role").as_deref() == Some("master"))
        }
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
