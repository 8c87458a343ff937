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
use redfence_proto::lua::INDEX;
use redfence_proto::namespace::Namespace;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError};
use tokio_util::task::AbortOnDropHandle;

use crate::failure::Failure;
use crate::global::{Global, ModeArg};
use crate::nodes::urls;

/// The number of `TIME` requests per clock sample. The fastest reply is the most accurate.
const TIMES: usize = 10;

/// Everything that was collected about one Redis node.
#[derive(Debug)]
pub(super) struct Facts {
    pub(super) address: String,
    /// The result of the library's probe of the node.
    pub(super) seen: Result<Inspection, NodeError>,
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
    pub(super) ahead: f64,
    /// The rate difference: 0.01 means that the node's clock runs 1% faster.
    pub(super) faster: f64,
    /// The uncertainty of `drift`.
    pub(super) error: f64,
}

impl std::ops::Deref for Facts {
    type Target = RedisSettings;

    fn deref(&self) -> &RedisSettings {
        &self.settings
    }
}

impl Facts {
    /// The server that replied for this node.
    pub(super) fn primary(&self) -> Option<&Server> {
        self.seen.as_ref().ok()?.server.as_ref()
    }

    /// Whether grants wait for replicas.
    pub(super) fn waits(&self) -> bool {
        self.primary().is_some_and(|server| server.wait != Wait::Replicas(0))
    }

    /// The server's product name and version.
    pub(super) fn server(&self) -> Option<String> {
        let own = |name: &str, field: &str| self.field(field).map(|version| format!("{name} {version}"));
        own("Valkey", "valkey_version")
            .or_else(|| own("Dragonfly", "dragonfly_version"))
            .or_else(|| own("Redis", "redis_version"))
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

/// Queries every Redis node and its Sentinels. Observes each node's clock for `watch`.
pub(super) async fn collect(
    seen: Report<Result<Inspection, NodeError>>,
    locks: &DistributedLock,
    index: Option<&str>,
    watch: Duration,
    timeout: Duration,
) -> Vec<Facts> {
    let ask = async |NodeReport { node, address, answer: seen }: NodeReport<_>| {
        let mut facts = Facts {
            address,
            seen,
            settings: RedisSettings::default(),
            clock: None,
            denied: Vec::new(),
            has_foreign_lock: false,
            sentinels: locks.admin().sentinels(node, timeout).await,
            round_trips: Vec::new(),
        };
        if let Some((mut connection, _driver)) = connect(locks, node, timeout).await {
            if let Some(index) = index {
                facts.denied = denied(&mut connection, index).await;
                facts.has_foreign_lock =
                    locks.quorum().nodes() > 1 && has_foreign_lock(&mut connection, index).await;
            }
            facts.ask(&mut connection, watch).await;
        }
        facts
    };
    join_all(seen.into_iter().map(ask)).await
}

async fn connect(
    locks: &DistributedLock,
    node: NodeId,
    timeout: Duration,
) -> Option<(MultiplexedConnection, AbortOnDropHandle<()>)> {
    let stream = locks.admin().connect_timeout(node, timeout * 2).await.ok()?;
    let (logged_in, config) =
        (RedisConnectionInfo::default().set_skip_set_lib_name(), AsyncConnectionConfig::new());
    let opening = MultiplexedConnection::new_with_config(
        &logged_in,
        stream,
        config.set_response_timeout(Some(timeout)),
    );
    let (connection, driver) = tokio::time::timeout(timeout, opening).await.ok()?.ok()?;
    Some((connection, AbortOnDropHandle::new(tokio::spawn(driver))))
}

impl Facts {
    async fn ask(&mut self, connection: &mut MultiplexedConnection, watch: Duration) {
        self.settings.info = redis::cmd("INFO").query_async(connection).await.ok();
        self.settings.config = settings(connection).await.ok();
        let clock = SystemClock::default();
        let Some(first) = self.time(connection, &clock).await else { return };
        tokio::time::sleep(watch).await;
        let Some(last) = self.time(connection, &clock).await else { return };
        let span = (last.ours - first.ours).max(1e-6);
        self.clock = Some(NodeClock {
            ahead: last.theirs - last.unix,
            faster: (last.theirs - first.theirs) / span - 1.0,
            error: (first.round_trip + last.round_trip) / 2.0 / span,
        });
    }

    /// Samples the node's clock and the local ones, at the midpoint of the fastest round trip.
    async fn time(&mut self, connection: &mut MultiplexedConnection, clock: &SystemClock) -> Option<Moment> {
        let mut best: Option<Moment> = None;
        for _ in 0..TIMES {
            let (unix, begun) = (clock.unix_micros(), clock.now());
            let told: (u64, u64) = redis::cmd("TIME").query_async(connection).await.ok()?;
            let took = clock.now().since(begun);
            self.round_trips.push(took);
            let (round_trip, half) = (took.as_secs_f64(), took.as_secs_f64() / 2.0);
            if best.as_ref().is_none_or(|best| round_trip < best.round_trip) {
                best = Some(Moment {
                    ours: seconds(begun.as_micros()) + half,
                    unix: seconds(unix) + half,
                    theirs: seconds(told.0 * 1_000_000 + told.1),
                    round_trip,
                });
            }
        }
        best
    }
}

/// Simultaneous readings of three clocks, in seconds.
struct Moment {
    /// This machine's monotonic clock.
    ours: f64,
    /// This machine's wall clock.
    unix: f64,
    theirs: f64,
    round_trip: f64,
}

#[expect(clippy::cast_precision_loss, reason = "a microsecond of today needs 51 bits")]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Tries each command that maintains the index, with a reserved name that is never in it. None changes anything.
async fn denied(connection: &mut MultiplexedConnection, index: &str) -> Vec<&'static str> {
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
        let told: BTreeMap<String, String> =
            redis::cmd("CONFIG").arg("GET").arg(name).query_async(connection).await?;
        all.extend(told);
    }
    Ok(all)
}
