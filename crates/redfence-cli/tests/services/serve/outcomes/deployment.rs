//! Two servers and a library client on one store, and the faults that strike them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::memory::recipes::Budget;
use redfence::memory::{SharedMemory, StoreUrl};
use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Runtime;

use super::super::daemon::Daemon;
use super::{CLIENTS, Progress, wait_for_increase};
use crate::support::{DEADLINE, Options, PostgresServer, Proxy, RedisServer, Restart, wait_until};

/// Replies wait in the proxy, so a fault usually strikes between a write and its acknowledgement.
const REPLY_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum StoreKind {
    Sqlite,
    Redis,
    Postgres,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    KillServer(usize),
    /// The store's connections break with replies under way.
    LoseReplies,
    /// Like `LoseReplies`, and the store stays unreachable until calls fail.
    Partition,
    KillStore,
    /// A replica that has every write becomes the primary behind the same address.
    Failover,
}

impl StoreKind {
    pub(super) fn faults(self) -> Vec<Fault> {
        use Fault::*;
        match self {
            Self::Sqlite => [KillServer(0), KillServer(1)].repeat(2),
            _ => vec![KillServer(0), KillServer(1), LoseReplies, LoseReplies, Partition, KillStore, Failover],
        }
    }
}

enum Database {
    Sqlite { _folder: tempfile::TempDir },
    Redis(Box<RedisServer>, Proxy),
    Postgres(Box<PostgresServer>, Proxy),
}

pub(super) struct Deployment {
    pub(super) memory: SharedMemory,
    pub(super) runtime: Runtime,
    servers: [Mutex<Arc<Daemon>>; 2],
    database: Mutex<Database>,
    url: String,
}

impl Deployment {
    pub(super) fn start(kind: StoreKind) -> Self {
        let (url, database) = match kind {
            StoreKind::Sqlite => {
                let folder = tempfile::tempdir().expect("a folder");
                (
                    format!("sqlite:{}", folder.path().join("m").display()),
                    Database::Sqlite { _folder: folder },
                )
            }
            StoreKind::Redis => {
                let server = durable_redis();
                let proxy = Proxy::unwatched(&server);
                (proxy.url(), Database::Redis(server.into(), proxy))
            }
            StoreKind::Postgres => {
                let server = PostgresServer::start();
                let proxy = Proxy::to(server.addr());
                (PostgresServer::url_at(proxy.addr(), "postgres"), Database::Postgres(server.into(), proxy))
            }
        };
        let runtime = Runtime::new().expect("a runtime");
        let store = runtime.block_on(url.parse::<StoreUrl>().expect("a URL").open("memory:"));
        let memory = SharedMemory::shared(store.expect("the store opens"));
        runtime.block_on(Budget::new(memory.clone(), "b").open(u64::MAX)).expect("a budget");
        let servers = [(); 2].map(|()| Mutex::new(Arc::new(Daemon::start(&["--store", &url]))));
        if let Database::Redis(_, proxy) | Database::Postgres(_, proxy) = &database {
            proxy.delay(Duration::ZERO, REPLY_DELAY);
        }
        Self { memory, runtime, servers, database: Mutex::new(database), url }
    }

    pub(super) fn server(&self, index: usize) -> Arc<Daemon> {
        self.servers[index].lock().expect("no panic").clone()
    }

    pub(super) fn inject(&self, fault: Fault, progress: &Progress) {
        use Database::{Postgres, Redis, Sqlite};
        match (fault, &mut *self.database.lock().expect("no panic")) {
            (Fault::KillServer(index), _) => {
                // Clients wait for the new server: another test may get the old one's port.
                let mut server = self.servers[index].lock().expect("no panic");
                let pid = Pid::from_raw(server.process.id().cast_signed()).expect("a pid");
                kill_process(pid, Signal::KILL).expect("the server runs");
                *server = Arc::new(Daemon::start(&["--store", &self.url]));
            }
            (Fault::LoseReplies, Redis(_, proxy) | Postgres(_, proxy)) => proxy.reset(),
            (Fault::Partition, Redis(_, proxy) | Postgres(_, proxy)) => {
                proxy.cut();
                wait_for_increase(&progress.failed, 2 * CLIENTS as usize);
                proxy.delay(Duration::ZERO, REPLY_DELAY);
            }
            (Fault::KillStore, Redis(server, _)) => server.restart(Restart::KeepData),
            (Fault::KillStore, Postgres(server, _)) => server.crash_and_restart(),
            (Fault::Failover, Redis(primary, proxy)) => {
                let replica = durable_redis();
                replica.ask::<()>(&["REPLICAOF", "127.0.0.1", &primary.addr().port().to_string()]);
                await_info(
                    &replica,
                    &[
                        "master_link_status:up",
                        "aof_enabled:1",
                        "aof_rewrite_in_progress:0",
                        "aof_rewrite_scheduled:0",
                    ],
                );
                await_info(primary, &["state=online"]);
                primary.ask::<()>(&["FAILOVER"]);
                await_info(&replica, &["role:master"]);
                proxy.redirect(&replica);
                **primary = replica;
            }
            (Fault::Failover, Postgres(primary, proxy)) => {
                let standby = primary.standby();
                primary.shutdown();
                proxy.redirect_to(standby.addr());
                standby.promote();
                **primary = standby;
            }
            (_, Sqlite { .. }) => unreachable!("SQLite has no server"),
        }
    }
}

fn durable_redis() -> RedisServer {
    Options::new().append_only(true).append_fsync("always").config("repl-diskless-sync-delay", "0").start()
}

fn await_info(server: &RedisServer, fields: &[&str]) {
    wait_until(DEADLINE, || {
        server.try_ask::<String>(&["INFO"]).is_ok_and(|info| fields.iter().all(|field| info.contains(field)))
    });
}
