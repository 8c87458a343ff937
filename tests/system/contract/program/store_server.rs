//! The server of a store, and its faults.

use redfence_testing::{DEADLINE, Options, PostgresServer, Proxy, RedisServer, Restart, wait_until};

pub(crate) enum StoreServer {
    Redis(Box<RedisServer>),
    Postgres(Box<PostgresServer>),
}

impl StoreServer {
    /// The URL that bypasses its proxy.
    pub(crate) fn url(&self) -> String {
        match self {
            Self::Redis(server) => server.url(),
            Self::Postgres(server) => PostgresServer::url_at(server.addr(), "postgres"),
        }
    }

    /// Kills it, and starts it with its data.
    pub(crate) fn restart(&self) {
        match self {
            Self::Redis(server) => server.restart(Restart::KeepData),
            Self::Postgres(server) => server.crash_and_restart(),
        }
    }

    /// A replica that has every write becomes the primary behind the proxy.
    pub(crate) fn fail_over(&mut self, proxy: &Proxy) {
        match self {
            Self::Redis(primary) => {
                let replica = durable_redis();
                replica.ask::<()>(&["REPLICAOF", "127.0.0.1", &primary.addr().port().to_string()]);
                await_info(&replica, &["master_link_status:up", "aof_enabled:1"]);
                await_info(&replica, &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
                await_info(primary, &["state=online"]);
                primary.ask::<()>(&["FAILOVER"]);
                await_info(&replica, &["role:master"]);
                proxy.redirect(&replica);
                **primary = replica;
            }
            Self::Postgres(primary) => {
                let standby = primary.standby();
                primary.shutdown();
                proxy.redirect_to(standby.addr());
                standby.promote();
                **primary = standby;
            }
        }
    }
}

pub(crate) fn durable_redis() -> RedisServer {
    Options::new().config("repl-diskless-sync-delay", "0").start()
}

fn await_info(server: &RedisServer, fields: &[&str]) {
    wait_until(DEADLINE, || {
        server.try_ask::<String>(&["INFO"]).is_ok_and(|info| fields.iter().all(|field| info.contains(field)))
    });
}
