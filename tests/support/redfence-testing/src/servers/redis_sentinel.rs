//! A Redis primary with replicas, monitored by real Sentinels.
//!
//! The waits here take twice the usual deadline, because a Sentinel that was starved of CPU does nothing for
//! 30 s.

use std::collections::HashMap;

use super::{Condition, Options, RedisServer};
use crate::waiting::{DEADLINE, wait_until};

#[derive(Debug)]
pub struct SentinelGroup {
    pub servers: Vec<RedisServer>,
    pub sentinels: Vec<RedisServer>,
}

impl RedisServer {
    /// Starts a replica of this server, and waits until it acknowledges writes.
    pub fn replica(&self, options: &Options) -> Self {
        self.ask::<()>(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        let (expected, primary) = (self.replicas() + 1, self.addr());
        let options = options.clone().config("repl-diskless-sync-delay", "0");
        let replica = options.config("replicaof", &format!("{} {}", primary.ip(), primary.port())).start();
        wait_until(DEADLINE * 2, || self.replicas() == expected);
        replica
    }

    /// The replicas that are online and have acknowledged the current state.
    pub fn replicas(&self) -> usize {
        let mut probe = redis::pipe();
        probe.cmd("SET").arg("replicated").arg(1).ignore().cmd("DEL").arg("replicated").ignore();
        // In cluster mode the key may belong to another shard, and nothing is written.
        let mut connection = self.connection();
        let _ = probe.exec(&mut connection);
        let online = self.ask::<String>(&["INFO", "replication"]).matches("state=online").count();
        redis::cmd("WAIT").arg(online).arg(100).query(&mut connection).unwrap_or(0)
    }

    pub fn is_primary(&self) -> bool {
        self.condition() == Condition::Running
            && self.ask::<String>(&["INFO", "replication"]).contains("role:master")
    }
}

impl SentinelGroup {
    /// The name of the monitored primary.
    pub const NAME: &str = "main";

    pub fn start(replicas: usize, sentinels: usize) -> Self {
        Self::with(replicas, sentinels, &Options::new(), |sentinel| sentinel)
    }

    /// `adjust` receives the options of each Sentinel.
    pub fn with(
        replicas: usize,
        sentinels: usize,
        options: &Options,
        adjust: impl Fn(Options) -> Options,
    ) -> Self {
        let mut servers = vec![options.clone().start()];
        for _ in 0..replicas {
            servers.push(servers[0].replica(options));
        }
        // Only `crash` shortens the failure timeout, so that a busy machine causes no unintended failover.
        let sentinel = Options::new()
            .sentinel(Self::NAME, servers[0].addr(), sentinels / 2 + 1)
            .config(&format!("sentinel down-after-milliseconds {}", Self::NAME), "60000")
            .config(&format!("sentinel failover-timeout {}", Self::NAME), "5000");
        let group =
            Self { servers, sentinels: (0..sentinels).map(|_| adjust(sentinel.clone()).start()).collect() };
        let has_discovered =
            |sentinel, field, count: usize| Self::primary_info(sentinel)[field] == count.to_string();
        for sentinel in &group.sentinels {
            wait_until(DEADLINE * 2, || {
                has_discovered(sentinel, "num-slaves", replicas)
                    && has_discovered(sentinel, "num-other-sentinels", sentinels - 1)
            });
        }
        group
    }

    fn primary_info(sentinel: &RedisServer) -> HashMap<String, String> {
        sentinel.ask(&["SENTINEL", "MASTER", Self::NAME])
    }

    /// `HOST:PORT,../NAME`
    pub fn address(&self) -> String {
        let hosts: Vec<_> = self.sentinels.iter().map(|sentinel| sentinel.addr().to_string()).collect();
        format!("{}/{}", hosts.join(","), Self::NAME)
    }

    pub fn url(&self) -> String {
        format!("redis+sentinel://{}", self.address())
    }

    /// The primary, according to the first Sentinel.
    pub fn primary(&self) -> &RedisServer {
        let (_, port): (String, u16) =
            self.sentinels[0].ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", Self::NAME]);
        self.servers.iter().find(|server| server.addr().port() == port).expect("one of the servers")
    }

    /// `SENTINEL FAILOVER`. When it returns, the old primary accepts writes for several more seconds.
    pub fn fail_over(&self) -> &RedisServer {
        let old = self.primary().addr();
        wait_until(DEADLINE * 2, || {
            self.primary().addr() != old || {
                let _ = self.sentinels[0].try_ask::<()>(&["SENTINEL", "FAILOVER", Self::NAME]);
                false
            }
        });
        self.wait_for_new_primary(old.port())
    }

    /// Kills the primary, and waits until the Sentinels have replaced it.
    pub fn crash(&self) -> &RedisServer {
        let set_failure_timeout = |millis| {
            for sentinel in &self.sentinels {
                sentinel.ask::<()>(&["SENTINEL", "SET", Self::NAME, "down-after-milliseconds", millis]);
            }
        };
        let old = self.primary();
        old.kill();
        set_failure_timeout("1500");
        let new = self.wait_for_new_primary(old.addr().port());
        set_failure_timeout("60000");
        new
    }

    fn wait_for_new_primary(&self, old_port: u16) -> &RedisServer {
        let has_switched = |primary_info: HashMap<String, String>| {
            primary_info["port"] != old_port.to_string() && primary_info["flags"] == "master"
        };
        wait_until(DEADLINE * 2, || self.sentinels.iter().map(Self::primary_info).all(has_switched));
        self.primary()
    }
}
