//! Server settings that void a guarantee. The lock's warnings and `redfence doctor` share these rules.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::inspection::{Server, Topology};
use crate::proto::Drift;
use crate::proto::connection::replication::Wait;
use crate::proto::connection::settings::Memory;

/// The target of the warnings, by which a log filter can turn the checks off.
pub(crate) const TARGET: &str = "redfence::risk";

/// The lag at which a replica is reported. A healthy one acknowledges every second.
const MAX_LAG_SECONDS: u64 = 10;

/// How to enable the append-only file of a server that has data. Every message that asks for that file ends with
/// this, because Redis ignores its snapshot when it starts with `appendonly yes`.
#[doc(hidden)]
pub const ENABLE_APPEND_ONLY: &str = "enable the append-only file on the running server. A restart with appendonly \
    yes before step 4 is complete erases every key of every application. In this order: (1) stop all writers, of other \
    applications too; (2) run SAVE, and copy dump.rdb elsewhere; (3) run CONFIG SET appendfsync always, and then CONFIG \
    SET appendonly yes; (4) wait until INFO persistence shows aof_enabled:1, aof_rewrite_in_progress:0, \
    aof_rewrite_scheduled:0 and aof_last_bgrewrite_status:ok; (5) only then run CONFIG REWRITE. If that fails, or a \
    container's command or a template sets up the server, put appendonly yes and appendfsync always there, and restart \
    it with the same data directory; (6) start the writers. If the server restarts before step 5 is complete, it loses \
    every write since step 2, and you must begin again";

static MAKE_RESTARTS_SAFE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "have no replica that may be promoted; where a provider lacks appendfsync always, stop all clients, and move \
         them to new nodes without --trust-restarts; otherwise {ENABLE_APPEND_ONLY}"
    )
});

/// A condition that a server does not meet.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Risk {
    /// The name of the rule, for scripts.
    pub check: &'static str,
    /// Whether `doctor` reports a problem instead of a warning.
    pub is_problem: bool,
    /// What was found.
    pub what: String,
    /// Its effect on locks.
    pub why: &'static str,
    /// The remedy.
    pub next: &'static str,
}

impl Risk {
    /// Whether a warning would reach the log. If not, servers are not checked.
    pub(crate) fn is_logged() -> bool {
        tracing::event_enabled!(target: TARGET, tracing::Level::WARN)
    }

    pub(crate) fn log(&self, node: &str) {
        let Self { check, what, why, next, .. } = self;
        tracing::warn!(target: TARGET, %node, check, advice = next, "{what}; {why}");
    }

    /// Checks a clock that runs `faster` than ours, give or take `error`. Both are fractions: 0.01 is 1%.
    pub fn of_clock(faster: f64, error: f64) -> Option<Self> {
        let certain = faster.abs() - error;
        let allowed = f64::from(Drift::default().rate_ppm) / 1e6;
        let word = if faster > 0.0 { "faster" } else { "slower" };
        (certain >= allowed / 10.0).then(|| Self {
            check: "clock-rate",
            is_problem: certain >= allowed,
            what: format!("its clock runs {:.1} % {word} than this machine's", faster.abs() * 100.0),
            why: "locks allow for 16 %; beyond it there can be two holders (R4)",
            next: "repair the time synchronisation of both machines",
        })
    }
}

/// What a Redis server has revealed. A rule finds nothing if a value that it needs is missing.
#[derive(Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct RedisSettings {
    /// The reply to `INFO`.
    pub info: Option<String>,
    /// The replies to `CONFIG GET`.
    pub config: Option<BTreeMap<String, String>>,
}

impl RedisSettings {
    /// A field of `INFO`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.info.as_ref()?.lines().find_map(|line| line.trim_end().strip_prefix(name)?.strip_prefix(':'))
    }

    /// A numeric field of `INFO`.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// A value of `CONFIG GET`.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.config.as_ref()?.get(name).map(String::as_str)
    }

    /// The number of connected replicas.
    pub fn replicas(&self) -> Option<u64> {
        self.number("connected_slaves")
    }

    /// From `INFO` where `CONFIG GET` is denied.
    pub fn eviction_policy(&self) -> Option<&str> {
        self.setting("maxmemory-policy").or_else(|| self.field("maxmemory_policy"))
    }

    /// Applies every rule. `trusts_restarts`: the node keeps its vote through a restart.
    pub fn risks(&self, server: &Server, trusts_restarts: bool) -> Vec<Risk> {
        let replicas = match server.wait {
            Wait::Replicas(0) => self.unwaited_replicas(server.topology),
            _ => self.lagging_replica(),
        };
        let restarts = if trusts_restarts { self.lossy_restarts() } else { None };
        [replicas, self.eviction(), restarts].into_iter().flatten().collect()
    }

    fn unwaited_replicas(&self, topology: Topology) -> Option<Risk> {
        (self.replicas()? > 0).then(|| Risk {
            check: "replicas",
            is_problem: false,
            what: "has replicas that are not waited for".to_owned(),
            why: "a promoted replica may lack a lease, and the old primary keeps granting locks (R19)",
            next: match topology {
                Topology::Standalone => {
                    "use a redis+sentinel:// URL, or add ?wait=N to its URL, with N replicas"
                }
                _ => "remove wait=0 from its URL",
            },
        })
    }

    fn lagging_replica(&self) -> Option<Risk> {
        let lag = |replica| {
            self.field(&format!("slave{replica}"))?
                .split(',')
                .find_map(|field| field.strip_prefix("lag=")?.parse().ok())
        };
        let worst: u64 = (0..self.replicas()?).filter_map(lag).max()?;
        (worst >= MAX_LAG_SECONDS).then(|| Risk {
            check: "replica-lag",
            is_problem: false,
            what: format!("a replica has acknowledged nothing for {worst} s"),
            why: "it is not waited for, so promoting it would lose leases and writes (R19)",
            next: "repair or remove the replica",
        })
    }

    fn eviction(&self) -> Option<Risk> {
        let policy = self.eviction_policy()?;
        let limit = self.number("maxmemory");
        Memory { limit, policy }.evicts_locks().then(|| Risk {
            check: "eviction",
            is_problem: true,
            what: format!("may evict locks: maxmemory-policy is {policy}"),
            why: "an evicted lock key would let a second holder in, so the node grants nothing without trust_settings=yes (R33)",
            next: "run CONFIG SET maxmemory-policy noeviction and CONFIG REWRITE, or use the provider's console; a full \
                   server then refuses the writes of all applications",
        })
    }

    fn lossy_restarts(&self) -> Option<Risk> {
        let durable = self.setting("appendonly")? == "yes" && self.setting("appendfsync")? == "always";
        let flaw = if durable { "has a replica" } else { "may lose its last writes" };
        (self.replicas()? > 0 || !durable).then(|| Risk {
            check: "trusted-restarts",
            is_problem: true,
            what: format!("was started with --trust-restarts, and {flaw}"),
            why: "it votes at once after a restart or a failover, and can issue a token twice (R10)",
            next: if durable { "have no replica that may be promoted" } else { MAKE_RESTARTS_SAFE.as_str() },
        })
    }
}
