//! The handshake that detects a new incarnation of a server (`R10`).
//!
//! The scripts read the incarnation from `INFO`, atomically with their checks. Where a service keeps `INFO`
//! from scripts, the client reads it before each handshake, and a prelude answers the scripts' calls.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use redis::{Cmd, InfoDict, RedisError, ToRedisArgs, Value};

use super::layout::Layout;
use super::question::{self, array, text};
use crate::backend::redlock::transport::connection::Connection;
use crate::lease::Incarnation;
use crate::lease::report::NodeError;
use crate::proto::lua::Script;
use crate::proto::message::{Record, Terms};
use crate::proto::rejoin::Probe;
use crate::proto::scripts::info_prelude;

/// What the node record says where a restart does not take the node's vote.
pub(crate) const TRUSTED: &str = "trusted";

/// What a node says of itself, and which incarnation of its server says it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Greeting {
    pub(crate) probe: Probe,
    /// `None` where INFO is denied: restarts of the node cannot be seen.
    pub(crate) life: Option<String>,
    /// Where the search for the leases of older clients continues, while it is incomplete.
    pub(crate) scan: Option<u64>,
    /// What this handshake found: `old`, `restart` or `replication`.
    events: String,
}

impl Greeting {
    /// Reads the answer of [`Script::Join`].
    pub(crate) fn read(value: &Value) -> Result<Self, NodeError> {
        Self::parse(value).ok_or_else(|| question::damaged(value))
    }

    fn parse(value: &Value) -> Option<Self> {
        let (record, rest) = array(value)?.split_first_chunk()?;
        let [epoch, joining, high, cluster, nodes, longest, restarts, life] = record;
        let [seating, progress, scan, Value::Int(quarantine), Value::Int(time), events] = rest else {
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
        Some(Self {
            probe,
            life: text(life).map(str::to_owned),
            scan: number(scan)?,
            events: text(events)?.to_owned(),
        })
    }

    /// Whether an older release wrote the record that the handshake found.
    pub(crate) fn was_old(&self) -> bool {
        self.events.contains("old")
    }

    /// Logs what a handshake that writes has changed.
    pub(crate) fn log(&self, node: &(dyn Display + Sync)) {
        // An older client also leaves a record on every empty node that it probes.
        if self.was_old() && self.probe.record.high.is_some() {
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

/// How one connection sees its server's incarnation.
#[derive(Debug, Default)]
pub(crate) struct Sight {
    /// Scripts have read it.
    clear: AtomicBool,
    /// Scripts cannot read it.
    blind: AtomicBool,
    /// The client cannot either. It does not ask again, because Redis logs every denial.
    hidden: AtomicBool,
    prelude: Mutex<Option<String>>,
}

impl Sight {
    pub(crate) fn is_clear(&self) -> bool {
        self.clear.load(Ordering::Acquire)
    }

    pub(crate) fn is_blind(&self) -> bool {
        self.blind.load(Ordering::Acquire)
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        match (self.is_blind(), self.hidden.load(Ordering::Acquire)) {
            (false, _) => Incarnation::ReadByScripts,
            (true, false) => Incarnation::ReadByClient,
            (true, true) => Incarnation::Hidden,
        }
    }

    /// The text to send for a script that reads the incarnation.
    fn script<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match &*self.prelude.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(prelude) => Cow::Owned([prelude, text].concat()),
            None => Cow::Borrowed(text),
        }
    }

    /// Reads the incarnation outside a script. Returns whether it can be seen there.
    async fn read(&self, mut connection: Connection) -> Result<bool, RedisError> {
        if self.hidden.load(Ordering::Acquire) {
            return Ok(false);
        }
        // The default sections, because some services reject the names of others.
        let info: Option<InfoDict> = match redis::cmd("INFO").query_async(&mut connection).await {
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => None,
            info => Some(info?),
        };
        let field = |name| info.as_ref()?.get::<String>(name);
        let is_replica = field("role").is_some_and(|role| role == "slave");
        let prelude = info_prelude(field("run_id").as_deref(), field("master_replid").as_deref(), is_replica);
        let seen = prelude.is_some();
        *self.prelude.lock().unwrap_or_else(PoisonError::into_inner) = prelude;
        self.hidden.store(!seen, Ordering::Release);
        Ok(seen)
    }
}

type Greeted = Result<Result<Greeting, NodeError>, RedisError>;

/// Greets a node: first on every connection, before anything else is asked of it.
pub(crate) async fn greet(
    connection: &mut Connection,
    layout: &Arc<Layout>,
    node: &(dyn Display + Sync),
) -> Greeted {
    let command = |connection: &Connection| command(connection, layout, Script::Join, None::<&str>);
    handshake(connection, layout, command, |greeting| greeting.log(node)).await
}

/// What a greeting would return, without its writes.
pub(crate) async fn peek(connection: &mut Connection, layout: &Arc<Layout>) -> Greeted {
    let command = |connection: &Connection| {
        let mut command = redis::cmd("EVAL");
        let script = connection.sight().script(&layout.get(Script::Join).text);
        command.arg(&*script).arg(1).arg(&layout.record).arg("peek");
        command
    };
    handshake(connection, layout, command, |_| {}).await
}

/// The call of a script that begins with the handshake.
pub(crate) fn command(
    connection: &Connection,
    layout: &Arc<Layout>,
    script: Script,
    step: impl ToRedisArgs,
) -> Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(&*connection.sight().script(&layout.get(script).text));
    // With a missing key among its own, a script is refused during a slot migration instead of failing halfway.
    match layout.is_clustered && !step.to_redis_args().is_empty() {
        true => command.arg(2).arg(&layout.record).arg(layout.no_resource().lock),
        false => command.arg(1).arg(&layout.record),
    };
    command.arg(if layout.upgrades { "upgrade" } else { "keep" }).arg(step);
    command
}

async fn handshake(
    connection: &mut Connection,
    layout: &Arc<Layout>,
    command: impl Fn(&Connection) -> Cmd,
    note: impl Fn(&Greeting),
) -> Greeted {
    let own = connection.clone();
    let sight = own.sight();
    if !sight.is_blind() {
        let greeting = run(connection, layout, command(&own)).await?.inspect(&note);
        sight.clear.store(matches!(greeting, Ok(Greeting { life: Some(_), .. })), Ordering::Release);
        if !matches!(greeting, Ok(Greeting { life: None, .. })) {
            return Ok(greeting);
        }
        sight.blind.store(true, Ordering::Release);
        if !sight.read(own.clone()).await? {
            return Ok(greeting);
        }
    } else {
        // Behind a proxy, the server can change while the connection stays.
        sight.read(own.clone()).await?;
    }
    Ok(run(connection, layout, command(&own)).await?.inspect(&note))
}

async fn run(connection: &mut Connection, layout: &Arc<Layout>, command: Cmd) -> Greeted {
    match connection.ask(&command.get_packed_command()).await.and_then(Value::extract_error) {
        Err(error) if question::is_wrong_type(&error) => {
            Ok(Err(question::which_key(connection, &layout.no_resource(), &error).await))
        }
        answer => Ok(Greeting::read(&answer?)),
    }
}
