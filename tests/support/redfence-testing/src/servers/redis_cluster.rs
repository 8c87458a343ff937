//! A real Redis Cluster of three shards. The first has a replica, and all slots but two.

use std::time::Duration;

use super::{Condition, Options, RedisServer};
use crate::waiting::{DEADLINE, Stopwatch, wait_until};

#[derive(Debug)]
pub struct RedisCluster {
    /// The three primaries, and then the replica.
    pub servers: Vec<RedisServer>,
}

impl RedisCluster {
    pub fn start(options: &Options) -> Self {
        let options = options.clone().cluster().config("repl-diskless-sync-delay", "0");
        let cluster = Self { servers: (0..4).map(|_| options.clone().start()).collect() };
        let servers = &cluster.servers;
        for (epoch, (server, slots)) in (1..).zip(servers.iter().zip([2..16_384, 0..1, 1..2])) {
            let mut add = redis::cmd("CLUSTER");
            add.arg("ADDSLOTS")
                .arg(slots.collect::<Vec<u16>>())
                .exec(&mut server.connection())
                .expect("free slots");
            server.ask::<()>(&["CLUSTER", "SET-CONFIG-EPOCH", &format!("{epoch}")]);
        }
        for (index, server) in servers.iter().enumerate() {
            for other in &servers[..index] {
                let (port, bus) = (other.addr().port().to_string(), other.bus_port().to_string());
                server.ask::<()>(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]);
            }
        }
        wait_until(DEADLINE * 2, || {
            servers[3].try_ask::<()>(&["CLUSTER", "REPLICATE", &id(&servers[0])]).is_ok()
        });
        let knows_replica =
            |server: &RedisServer| server.ask::<String>(&["CLUSTER", "NODES"]).contains("slave");
        wait_until(DEADLINE * 2, || {
            cluster.is_up() && servers.iter().all(knows_replica) && servers[0].replicas() == 1
        });
        cluster
    }

    fn running(&self) -> impl Iterator<Item = &RedisServer> {
        self.servers.iter().filter(|server| server.condition() == Condition::Running)
    }

    fn is_up(&self) -> bool {
        self.running().all(|server| server.ask::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok"))
    }

    /// `HOST:PORT,HOST:PORT` of the two small shards, so that a client has to find the first.
    pub fn address(&self) -> String {
        format!("{},{}", self.servers[1].addr(), self.servers[2].addr())
    }

    pub fn url(&self) -> String {
        format!("redis+cluster://{}", self.address())
    }

    /// The primary and the other server of the first shard.
    fn first_shard(&self) -> (&RedisServer, &RedisServer) {
        let (a, b) = (&self.servers[0], &self.servers[3]);
        if a.is_primary() { (a, b) } else { (b, a) }
    }

    /// `CLUSTER FAILOVER` in the first shard. Returns when the old primary is a replica of the new one.
    pub fn fail_over(&self) {
        let (old, new) = self.first_shard();
        // A manual failover that takes five seconds is abandoned.
        let mut requested = None::<Stopwatch>;
        wait_until(DEADLINE * 2, || {
            if !new.is_primary()
                && requested.is_none_or(|requested| requested.elapsed() > Duration::from_secs(6))
            {
                let _ = new.try_ask::<()>(&["CLUSTER", "FAILOVER"]);
                requested = Some(Stopwatch::start());
            }
            !old.is_primary() && new.replicas() == 1
        });
    }

    /// Kills the primary of the first shard, and waits until the cluster has replaced it.
    pub fn crash(&self) {
        let set_failure_timeout = |millis| {
            self.running().for_each(|server| server.ask(&["CONFIG", "SET", "cluster-node-timeout", millis]));
        };
        let (old, new) = self.first_shard();
        old.kill();
        set_failure_timeout("1500");
        wait_until(DEADLINE * 2, || new.is_primary() && self.is_up());
        set_failure_timeout("15000");
    }

    /// Moves the slot of `key` from the first shard to the second in steps. `between` runs before each step.
    pub fn migrate(&self, key: &str, mut between: impl FnMut()) {
        let (source, target) = (self.first_shard().0, &self.servers[1]);
        let slot = source.ask::<u16>(&["CLUSTER", "KEYSLOT", key]).to_string();
        target.ask::<()>(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &id(source)]);
        source.ask::<()>(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id(target)]);
        let port = target.addr().port().to_string();
        // Small slots move one key at a time, and large ones in a few batches.
        let batch = (source.ask::<usize>(&["CLUSTER", "COUNTKEYSINSLOT", &slot]) / 8).max(1).to_string();
        loop {
            between();
            let keys: Vec<Vec<u8>> = source.ask(&["CLUSTER", "GETKEYSINSLOT", &slot, &batch]);
            if keys.is_empty() {
                break;
            }
            let mut migrate = redis::cmd("MIGRATE");
            migrate.arg(&["127.0.0.1", &port, "", "0", "60000", "KEYS"]).arg(keys);
            migrate.exec(&mut source.connection()).expect("the keys move");
        }
        for server in [target, source, &self.servers[2]] {
            server.ask::<()>(&["CLUSTER", "SETSLOT", &slot, "NODE", &id(target)]);
        }
    }
}

fn id(server: &RedisServer) -> String {
    server.ask(&["CLUSTER", "MYID"])
}
