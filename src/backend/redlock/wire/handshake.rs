//! The handshake that detects a new incarnation of a server (`R10`).
//!
//! The scripts read the incarnation from `INFO`, atomically with their checks. Where a service keeps `INFO`
//! from scripts, the client reads it before each handshake, and a prelude answers the scripts' calls.

use std::fmt::Display;
use std::sync::Arc;

use redis::{FromRedisValue, InfoDict, RedisError, ToRedisArgs, Value};

use super::cached_script::CachedScript;
use super::layout::Layout;
use super::reply::{self, text};
use crate::backend::redlock::transport::{Connection, Fault, InfoAccess};
use crate::lease::report::NodeError;
use crate::proto::connection::settings::Memory;
use crate::proto::node::keys::info_prelude;
use crate::proto::node::lua::Script;
use crate::proto::rejoin::{History, Probe};
use crate::proto::values::{Record, Terms};

/// The value in the node record of a node that keeps its vote through a restart.
pub(crate) const TRUSTED: &str = "trusted";

const PEEK: &str = "peek";

/// The reply to a handshake: the node's state, and the incarnation of its server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HandshakeReply {
    pub(crate) probe: Probe,
    /// Empty in the reply to any other step of a rejoin.
    pub(crate) history: History,
    /// `None` where INFO is denied: restarts of the node cannot be seen.
    pub(crate) incarnation: Option<String>,
    /// The `SCAN` cursor of an unfinished conversion, which finds the leases of 0.3.0.
    pub(crate) scan: Option<u64>,
    /// What this handshake found: `old`, `restart` or `replication`, and the server's memory settings.
    events: String,
    /// The server's eviction policy, if that may remove lock keys.
    pub(crate) eviction: Option<String>,
}

impl HandshakeReply {
    /// Reads the answer of [`Script::Join`].
    pub(crate) fn read(value: &Value) -> Result<Self, NodeError> {
        Self::parse(value).ok_or_else(|| reply::damaged(value))
    }

    fn parse(value: &Value) -> Option<Self> {
        let (record, rest) = value.as_sequence()?.split_first_chunk()?;
        let [epoch, joining, high, cluster, nodes, longest, restarts, incarnation] = record;
        let [seating, progress, scan, Value::Int(quarantine), Value::Int(time), events, history @ ..] = rest
        else {
            return None;
        };
        let number = |value: &Value| match value {
            Value::Nil => Some(None),
            value => text(value)?.parse::<u64>().ok().map(Some),
        };
        let terms = match (number(cluster)?, number(nodes)?, number(longest)?) {
            (Some(cluster), Some(nodes), Some(longest)) => {
                let nodes = u8::try_from(nodes).ok()?;
                Some(Terms { cluster, nodes, longest, trusts_restarts: text(restarts) == Some(TRUSTED) })
            }
            _ => None,
        };
        let probe = Probe {
            record: Record { epoch: number(epoch)?, joining: number(joining)?, high: number(high)?, terms },
            seating: text(seating).map(str::parse).transpose().ok()?,
            quarantine: u64::try_from(*quarantine).ok()?,
            progress: number(progress)?.unwrap_or(0),
            time: u64::try_from(*time).unwrap_or(0),
        };
        let history = History {
            lineage: history.first().and_then(text).and_then(|lineage| lineage.parse().ok()),
            same_process: history.get(1) == Some(&Value::Int(1)),
        };
        Some(Self {
            probe,
            history,
            incarnation: text(incarnation).map(str::to_owned),
            scan: number(scan)?,
            events: text(events)?.to_owned(),
            eviction: eviction_in(text(events)?),
        })
    }

    /// Whether an older release wrote the record that the handshake found.
    pub(crate) fn had_older_record(&self) -> bool {
        self.events.contains("old")
    }

    /// Logs what a handshake that writes has changed.
    pub(crate) fn log(&self, node: &(dyn Display + Sync)) {
        // An older client also leaves a record on every empty node that it probes.
        if self.had_older_record() && self.probe.record.high.is_some() {
            tracing::warn!(%node, "converted the node record to version 3; clients older than 0.4.0 can no longer use this node");
        }
        if self.events.contains("replication") {
            tracing::warn!(
                %node,
                "the node lost its vote because its replication id changed; redis-cli --rdb, a replica that \
                 attaches or leaves, and REPLICAOF all change it"
            );
        } else if self.events.contains("restart") {
            tracing::info!(%node, "the node has no vote: it restarted, or its data was replaced");
        }
    }
}

/// The eviction policy in these fields of `INFO`, if it may remove lock keys.
fn eviction_in(info: &str) -> Option<String> {
    let memory = Memory::in_info(info)?;
    memory.evicts_locks().then(|| memory.policy.to_owned())
}

/// Reads [`HandshakeReply::eviction`] alone, for classic mode.
pub(crate) async fn read_eviction(connection: &Connection) -> Result<Option<String>, RedisError> {
    if *connection.info_access() == InfoAccess::Hidden {
        return Ok(None);
    }
    let Some(info) = info_if_permitted(connection).await? else {
        *connection.info_access() = InfoAccess::Hidden;
        return Ok(None);
    };
    Ok(eviction_in(&info))
}

async fn info_if_permitted(connection: &Connection) -> Result<Option<String>, RedisError> {
    // Ask for the default sections, because some services reject the names of others.
    match connection.query("INFO").await {
        Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(None),
        info => info.map(Some),
    }
}

/// Performs the handshake, which must precede every request for a vote on a connection.
pub(crate) async fn perform(
    connection: &Connection,
    layout: &Arc<Layout>,
    converts: bool,
    node: &(dyn Display + Sync),
) -> Result<HandshakeReply, Fault> {
    run_handshake(connection, layout, mode(converts), |handshake| handshake.log(node)).await
}

/// Returns what a handshake would, without its writes.
pub(crate) async fn peek(connection: &Connection, layout: &Arc<Layout>) -> Result<HandshakeReply, Fault> {
    run_handshake(connection, layout, PEEK, |_| {}).await
}

/// Calls `script`, which performs the handshake and then the operation in `step`.
pub(crate) async fn step<T: FromRedisValue>(
    connection: &Connection,
    layout: &Arc<Layout>,
    converts: bool,
    script: Script,
    step: impl ToRedisArgs,
) -> Result<T, RedisError> {
    let text = connection.info_access().script(&layout.get(script).text);
    // On a cluster, also declare a key that never exists. During a slot migration, Redis then refuses the
    // script instead of letting it fail halfway.
    let missing = layout.is_clustered.then(|| layout.placeholder_keys().lock);
    let keys = (1 + missing.iter().len(), &layout.record, missing);
    connection.query(("EVAL", &*text, keys, mode(converts), step)).await
}

/// Whether a handshake failed because it found an older node record, and was not allowed to convert it.
pub(crate) fn is_older_format(fault: &Fault) -> bool {
    matches!(fault, Fault::Redis(error) if error.code() == Some("OLDERFORMAT"))
}

/// What a handshake that writes does with an older node record.
const fn mode(converts: bool) -> &'static str {
    if converts { "upgrade" } else { "keep" }
}

async fn run_handshake(
    connection: &Connection,
    layout: &Arc<Layout>,
    mode: &str,
    note: impl Fn(&HandshakeReply),
) -> Result<HandshakeReply, Fault> {
    let run = || async {
        let text = connection.info_access().script(&layout.get(Script::Join).text);
        // A handshake that writes must keep its place among the requests, so it cannot be sent twice. The first
        // one on a connection may meet a server that lacks the script.
        let is_cached = mode == PEEK && *connection.info_access() != InfoAccess::Unread;
        let reply = match is_cached {
            true => {
                let script = CachedScript::new(text.into_owned().into());
                script.call(connection, &layout.record, (mode, "history")).await
            }
            false => connection.query(("EVAL", &*text, 1, &layout.record, mode, "history")).await,
        };
        let value = match reply {
            Err(error) if reply::is_wrong_type(&error) => {
                return Err(reply::explain_wrong_type(connection, &layout.placeholder_keys(), &error)
                    .await
                    .into());
            }
            value => value?,
        };
        Ok::<_, Fault>(HandshakeReply::read(&value).inspect(&note)?)
    };
    let mut first = None;
    if !connection.info_access().is_denied_to_scripts() {
        let handshake = run().await?;
        if handshake.incarnation.is_some() {
            connection.info_access().note(InfoAccess::Scripts);
            return Ok(handshake);
        }
        connection.info_access().note(InfoAccess::Client(String::new()));
        first = Some(handshake);
    }
    // Read `INFO` every time, because behind a proxy the server can change while the connection stays open.
    let info = read_info(connection).await?;
    let is_hidden = *connection.info_access() == InfoAccess::Hidden;
    let handshake = match first {
        Some(handshake) if is_hidden => handshake,
        _ => run().await?,
    };
    Ok(HandshakeReply { eviction: eviction_in(&info), ..handshake })
}

/// Reads the incarnation outside a script. Returns the whole reply, which is empty if `INFO` is denied.
async fn read_info(connection: &Connection) -> Result<String, RedisError> {
    if *connection.info_access() == InfoAccess::Hidden {
        return Ok(String::new());
    }
    let info = info_if_permitted(connection).await?.unwrap_or_default();
    let fields = InfoDict::new(&info);
    let field = |name| fields.get::<String>(name);
    let is_replica = field("role").is_some_and(|role| role == "slave");
    let prelude = info_prelude(field("run_id").as_deref(), field("master_replid").as_deref(), is_replica);
    *connection.info_access() = prelude.map_or(InfoAccess::Hidden, InfoAccess::Client);
    Ok(info)
}
