//! Real servers for tests, and proxies that inject network faults.
//!
//! Everything is blocking and runs on its own threads, so that a test in any runtime, or in none, can use it.
//! Dropping a handle stops its server. If the test process itself is killed, the [`reaper`] stops the
//! servers.

#![allow(clippy::disallowed_methods, reason = "real servers run on real time and on any free port")]

mod clock;
mod cluster;
mod etcd_server;
mod initdb;
mod member;
mod members;
mod pgbouncer;
mod port;
mod postgres_server;
mod proxy;
mod reaper;
mod reconnecting_proxy;
mod redis_cluster;
mod redis_sentinel;
mod redis_server;
mod scratch;
mod zookeeper_server;

pub use clock::require_own_clock;
pub use cluster::Cluster;
pub use etcd_server::{EtcdCluster, require_etcd};
pub use members::Members;
pub use pgbouncer::{PgBouncer, require_pgbouncer};
pub use port::Port;
pub use postgres_server::{LOCKED_USER, PostgresServer, require_pgvector, require_postgres};
pub use proxy::{Flow, Proxy, Seen};
pub use reaper::{KillOnDrop, remove_at_the_end};
pub use redis_cluster::RedisCluster;
pub use redis_sentinel::SentinelGroup;
pub use redis_server::{Condition, Options, RedisServer, Restart};
pub use scratch::scratch_folder;
pub use zookeeper_server::{MAX_SESSION, ZooKeeperEnsemble, require_zookeeper};

/// A server's own counters of its client traffic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Traffic {
    /// The number of requests received, including the messages of streams.
    pub requests: u64,
    /// The bytes sent to clients, if the server counts them.
    pub bytes_sent: Option<u64>,
}
