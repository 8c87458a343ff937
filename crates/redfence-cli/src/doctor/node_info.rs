//! Collects the state, settings and clock readings of each Redis node. A failed query leaves its value
//! unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::clock::{Clock as _, SystemClock};
use redfence::lock::report::{NodeError, NodeReport, Report};
use redfence::lock::risk::RedisSettings;
use redfence::lock::{Inspection, SentinelReport, Server, Wait};
use redfence::{DistributedLock, NodeId};
use redfence_proto::node::lua::INDEX;
use redfence_proto::node::namespace::Namespace;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError};
use tokio_util::task::AbortOnDropHandle;

use crate::failure::Failure;
use crate::global::{GlobalArgs, ModeArg};
use crate::nodes::urls;

/// The number of `TIME` requests per clock sample. The fastest reply is the most accurate.
const TIME_REQUESTS: usize = 10;

/// Everything that was collected about one Redis node.
#[derive(Debug)]
pub(super) struct NodeInfo {
    pub(super) address: String,
    /// The result of the library's probe of the node.
    pub(super) inspection: Result<Inspection, NodeError>,
    /// `INFO`, and the values of [`SETTINGS`].
    settings: RedisSettings,
    pub(super) clock: Option<NodeClock>,
    /// The commands that the node refuses on the index of leases.
    pub(super) denied: Vec<&'static str>,
    /// Whether the index lists a lock that this user may not read.
    pub(super) has_foreign_lock: bool,
    pub(super) sentinels: Vec<SentinelReport>,
    round_trips: Vec<Duration>,
}

/// Redis settings that affect safety or availability.
const SETTINGS: [&str; 6] = [
    "maxmemory-policy",
    "appendonly",
    "appendfsync",
    "save",
    "stop-writes-on-bgsave-error",
    "cluster-node-timeout",
];

/// A node's clock, relative to this machine's.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct NodeClock {
    /// The offset, in seconds.
    pub(super) offset: f64,
    /// The rate difference: 0.01 means that the node's clock runs 1% faster.
    pub(super) drift: f64,
    /// The uncertainty of `drift`.
    pub(super) error: f64,
}

impl std::ops::Deref for NodeInfo {
    type Target = RedisSettings;

    fn deref(&self) -> &RedisSettings {
        &self.settings
    }
}

impl NodeInfo {
    /// The server that replied for this node.
    pub(super) fn primary(&self) -> Option<&Server> {
        self.inspection.as_ref().ok()?.server.as_ref()
    }

    /// Whether grants wait for replicas.
    pub(super) fn waits_for_replicas(&self) -> bool {
        self.primary().is_some_and(|server| server.wait != Wait::Replicas(0))
    }

    /// The server's product name and version.
    pub(super) fn server(&self) -> Option<String> {
        let product = |name: &str, field: &str| self.field(field).map(|version| format!("{name} {version}"));
        product("Valkey", "valkey_version")
            .or_else(|| product("Dragonfly", "dragonfly_version"))
            .or_else(|| product("Redis", "redis_version"))
    }

    /// Describes the node's persistence settings.
    pub(super) fn persistence(&self) -> Option<String> {
        Some(match (self.setting("appendonly")?, self.setting("appendfsync")?) {
            ("yes", when) => format!("log, fsync {when}"),
            _ => "none, or snapshots".to_owned(),
        })
    }

    /// The median round-trip time.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let mut times = self.round_trips.clone();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }
}

/// The key under which the nodes list their leases. Classic mode and other back ends have none.
pub(super) fn index_key(global: &GlobalArgs) -> Result<Option<String>, Failure> {
    if global.backend.is_some() || global.mode() == ModeArg::Classic {
        return Ok(None);
    }
    let is_cluster = |url: &String| {
        url.split_once("://").is_some_and(|(scheme, _)| scheme.to_ascii_lowercase().ends_with("+cluster"))
    };
    let namespace = Namespace::new(&global.namespace, urls(global)?.iter().any(is_cluster));
    Ok(namespace.ok().map(|namespace| namespace.own(INDEX)))
}

/// Queries every Redis node and its Sentinels. Observes each node's clock for `watch`.
pub(super) async fn collect(
    inspections: Report<Result<Inspection, NodeError>>,
    locks: &DistributedLock,
    index: Option<&str>,
    watch: Duration,
    timeout: Duration,
) -> Vec<NodeInfo> {
    let collect_one = async |NodeReport { node, address, answer: inspection }: NodeReport<_>| {
        let mut node_info = NodeInfo {
            address,
            inspection,
            settings: RedisSettings::default(),
            clock: None,
            denied: Vec::new(),
            has_foreign_lock: false,
            sentinels: locks.admin().sentinels(node, timeout).await,
            round_trips: Vec::new(),
        };
        if let Some((mut connection, _driver)) = connect(locks, node, timeout).await {
            if let Some(index) = index {
                node_info.denied = denied_index_commands(&mut connection, index).await;
                node_info.has_foreign_lock =
                    locks.quorum().nodes() > 1 && has_foreign_lock(&mut connection, index).await;
            }
            node_info.query(&mut connection, watch).await;
        }
        node_info
    };
    join_all(inspections.into_iter().map(collect_one)).await
}

async fn connect(
    locks: &DistributedLock,
    node: NodeId,
    timeout: Duration,
) -> Option<(MultiplexedConnection, AbortOnDropHandle<()>)> {
    let stream = locks.admin().connect_timeout(node, timeout * 2).await.ok()?;
    let logged_in = RedisConnectionInfo::default().set_skip_set_lib_name();
    let config = AsyncConnectionConfig::new();
    let opening = MultiplexedConnection::new_with_config(
        &logged_in,
        stream,
        config.set_response_timeout(Some(timeout)),
    );
    let (connection, driver) = tokio::time::timeout(timeout, opening).await.ok()?.ok()?;
    Some((connection, AbortOnDropHandle::new(tokio::spawn(driver))))
}

impl NodeInfo {
    async fn query(&mut self, connection: &mut MultiplexedConnection, watch: Duration) {
        self.settings.info = redis::cmd("INFO").query_async(connection).await.ok();
        self.settings.config = settings(connection).await.ok();
        let clock = SystemClock::default();
        let Some(first) = self.sample_clocks(connection, &clock).await else { return };
        tokio::time::sleep(watch).await;
        let Some(last) = self.sample_clocks(connection, &clock).await else { return };
        let span = (last.local_monotonic - first.local_monotonic).max(1e-6);
        self.clock = Some(NodeClock {
            offset: last.node_unix - last.local_unix,
            drift: (last.node_unix - first.node_unix) / span - 1.0,
            error: (first.round_trip + last.round_trip) / 2.0 / span,
        });
    }

    /// Samples the node's clock and the local ones, at the midpoint of the fastest round trip.
    async fn sample_clocks(
        &mut self,
        connection: &mut MultiplexedConnection,
        clock: &SystemClock,
    ) -> Option<ClockSample> {
        let mut best: Option<ClockSample> = None;
        for _ in 0..TIME_REQUESTS {
            let local_unix = clock.unix_micros();
            let started_at = clock.now();
            let reply: (u64, u64) = redis::cmd("TIME").query_async(connection).await.ok()?;
            let elapsed = clock.now().since(started_at);
            self.round_trips.push(elapsed);
            let round_trip = elapsed.as_secs_f64();
            let half = elapsed.as_secs_f64() / 2.0;
            if best.as_ref().is_none_or(|best| round_trip < best.round_trip) {
                best = Some(ClockSample {
                    local_monotonic: seconds(started_at.as_micros()) + half,
                    local_unix: seconds(local_unix) + half,
                    node_unix: seconds(reply.0 * 1_000_000 + reply.1),
                    round_trip,
                });
            }
        }
        best
    }
}

/// Simultaneous readings of three clocks, in seconds.
struct ClockSample {
    /// This machine's monotonic clock.
    local_monotonic: f64,
    /// This machine's wall clock.
    local_unix: f64,
    node_unix: f64,
    round_trip: f64,
}

#[expect(clippy::cast_precision_loss, reason = "a microsecond of today needs 51 bits")]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Tries each command that maintains the index, with a reserved name that is never in it. None changes
/// anything.
async fn denied_index_commands(connection: &mut MultiplexedConnection, index: &str) -> Vec<&'static str> {
    const NAME: &str = "redfence:doctor";
    let commands: [(_, &[&str]); 4] =
        [("ZADD", &["XX", "0", NAME]), ("ZREM", &[NAME]), ("ZRANK", &[NAME]), ("ZRANGE", &["0", "0"])];
    let mut denied = Vec::new();
    for (name, arguments) in commands {
        let answer = redis::cmd(name).arg(index).arg(arguments).exec_async(connection).await;
        if answer.is_err_and(|error| {
            error.code() == Some("NOPERM") || error.to_string().contains("unknown command")
        }) {
            denied.push(name);
        }
    }
    denied
}

/// The index is sorted by name, so another prefix usually shows at one of its ends.
async fn has_foreign_lock(connection: &mut MultiplexedConnection, index: &str) -> bool {
    let mut ends = redis::pipe();
    ends.zrange(index, 0, 499).zrange(index, -500, -1);
    let pages: Vec<Vec<Vec<u8>>> = ends.query_async(connection).await.unwrap_or_default();
    let read = async |name| redis::cmd("PTTL").arg(name).exec_async(&mut connection.clone()).await;
    let answers = join_all(pages.iter().flatten().map(read)).await;
    answers.into_iter().filter_map(Result::err).any(|error| error.code() == Some("NOPERM"))
}

async fn settings(connection: &mut MultiplexedConnection) -> Result<BTreeMap<String, String>, RedisError> {
    let mut all = BTreeMap::new();
    for name in SETTINGS {
        let reply: BTreeMap<String, String> =
            redis::cmd("CONFIG").arg("GET").arg(name).query_async(connection).await?;
        all.extend(reply);
    }
    Ok(all)
}
