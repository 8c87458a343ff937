//! Recognises the deployment, and knows its row in the table of `docs/backends.md`.

use redfence::lock::{Incarnation, PostgresReplication, Topology};
use serde::Serialize;

use super::node_info::NodeInfo;

/// A kind of deployment and its guarantees, as in `docs/backends.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Deployment {
    /// A stable identifier, for scripts.
    pub(super) kind: &'static str,
    pub(super) name: &'static str,
    pub(super) guaranteed: &'static str,
    pub(super) failover: &'static str,
    pub(super) tested: &'static str,
}

const REDIS_VERSIONS: &str = "Redis 7.0.15, Redis 8.8.0, Valkey 9.1.0";

const QUORUM: Deployment = Deployment {
    kind: "redis-quorum",
    name: "Three or more independent Redis nodes",
    guaranteed: "One holder and increasing tokens while a majority keeps its data. Tokens need no clock.",
    failover: "Nothing while a majority runs.",
    tested: "Redis 6.2.6, Redis 7.0.15, Redis 8.8.0, Valkey 9.1.0",
};

const SINGLE: Deployment = Deployment {
    kind: "redis-single",
    name: "One Redis server",
    guaranteed: "One holder and increasing tokens. After a restart, token order depends on the clocks, and a lost lease can overlap.",
    failover: "No locks until the restart, and no new ones during the quarantine after it.",
    tested: REDIS_VERSIONS,
};

const REPLICATED: Deployment = Deployment {
    kind: "redis-replicated",
    name: "One Redis address with replicas",
    guaranteed: "As one server, if every replica that can be promoted is waited for (wait=N). Otherwise there can be two holders while the old primary accepts writes.",
    failover: "No locks until the address has moved, and no new ones during the quarantine after it. If replicas are waited for, no locks or extensions until a lost replica is rebuilt; Cluster mode or three independent nodes avoid that.",
    tested: REDIS_VERSIONS,
};

const INFO_DENIED: Deployment = Deployment {
    kind: "redis-hidden",
    name: "One Redis address that denies INFO",
    guaranteed: "Increasing tokens, as far as the servers' clocks agree. A failover can admit a second holder at once, unless replicas are waited for (wait=N).",
    failover: "No locks until the address has moved. If replicas are waited for, no locks or extensions until a lost replica is rebuilt; Cluster mode or three independent nodes avoid that.",
    tested: REDIS_VERSIONS,
};

const SENTINEL: Deployment = Deployment {
    kind: "redis-sentinel",
    name: "Redis Sentinel",
    guaranteed: "Leases and store writes survive a failover to a replica that was keeping up. Token order then depends on the clocks. A restart without a failover is as with one server.",
    failover: "No locks until the promotion, and no new ones during the quarantine after it.",
    tested: REDIS_VERSIONS,
};

const CLUSTER: Deployment = Deployment {
    kind: "redis-cluster",
    name: "Redis Cluster",
    guaranteed: "As with Sentinel. A slot migration loses nothing.",
    failover: "No locks until the promotion or the end of a migration, and no new ones during the quarantine after it.",
    tested: REDIS_VERSIONS,
};

const POSTGRES: Deployment = Deployment {
    kind: "postgres",
    name: "PostgreSQL, alone or with a synchronous standby",
    guaranteed: "One holder and increasing tokens, also through a restart or a synchronous promotion.",
    failover: "No locks until a primary accepts writes. Leases that last that long survive.",
    tested: "PostgreSQL 15.18; PgBouncer 1.18.0",
};

const POSTGRES_ASYNCHRONOUS: Deployment = Deployment {
    kind: "postgres-asynchronous",
    name: "PostgreSQL with an asynchronous standby",
    guaranteed: "The same until a promotion, which can lose the latest leases, fences and writes. Token order then depends on the clocks.",
    failover: "No locks until a primary accepts writes. A lost lease admits a second holder at once.",
    tested: "PostgreSQL 15.18",
};

const ETCD: Deployment = Deployment {
    kind: "etcd",
    name: "etcd",
    guaranteed: "One holder and increasing tokens while a majority keeps its data. Tokens need no clock.",
    failover: "No locks during a leader election.",
    tested: "etcd 3.4.23, 3.5.30",
};

const ZOOKEEPER: Deployment = Deployment {
    kind: "zookeeper",
    name: "ZooKeeper",
    guaranteed: ETCD.guaranteed,
    failover: ETCD.failover,
    tested: "ZooKeeper 3.8.0",
};

impl Deployment {
    pub(super) fn of_postgres(replication: PostgresReplication) -> Self {
        if replication == PostgresReplication::Asynchronous { POSTGRES_ASYNCHRONOUS } else { POSTGRES }
    }

    /// `None` for a single Redis node that did not answer, or for two, which tolerate no failure.
    pub(super) fn of(backend: &str, nodes: &[NodeInfo]) -> Option<Self> {
        match (backend, nodes) {
            ("etcd", _) => Some(ETCD),
            ("zookeeper", _) => Some(ZOOKEEPER),
            (_, [node]) => {
                let server = node.primary()?;
                Some(match server.topology {
                    Topology::Sentinel => SENTINEL,
                    Topology::Cluster => CLUSTER,
                    _ if server.incarnation == Incarnation::Hidden => INFO_DENIED,
                    _ if node.replicas() > Some(0) || node.waits_for_replicas() => REPLICATED,
                    _ => SINGLE,
                })
            }
            (_, nodes) => (nodes.len() >= 3).then_some(QUORUM),
        }
    }
}

impl std::fmt::Display for Deployment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, guaranteed, failover, tested, .. } = self;
        write!(
            f,
            "deployment: {name}\n  guaranteed: {guaranteed}\n  a failover costs: {failover}\n  tested with: {tested}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_table_has_these_rows() {
        let all = [
            QUORUM,
            SINGLE,
            REPLICATED,
            INFO_DENIED,
            SENTINEL,
            CLUSTER,
            POSTGRES,
            POSTGRES_ASYNCHRONOUS,
            ETCD,
            ZOOKEEPER,
        ];
        let row = |row: Deployment| {
            format!("| {} | {} | {} | {} |", row.name, row.guaranteed, row.failover, row.tested)
        };
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/backends.md");
        let page = std::fs::read_to_string(page).unwrap().replace('`', "");
        let table = page.lines().skip_while(|line| !line.starts_with("| Deployment |")).skip(2);
        assert_eq!(table.take_while(|line| !line.is_empty()).collect::<Vec<_>>(), all.map(row));
    }
}
