//! Whether a deployment is as fast after ten times the history, and what `forget-removed` reclaims.
//!
//! Each order takes a lock of its own to update one total, leaves sessions that expire, and completes a task.

use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::recipes::TaskQueue;
use redfence::memory::{
    Change, Expiry, Put, SharedMemory, Store, StoreOptions, StoreUrl, new_operation, removed_keys,
};

use super::recipes::StoreKind;
use crate::cost::median_of;
use crate::support::{Cluster, Options, PostgresServer, RedisServer, Stopwatch};

const SESSIONS_PER_ORDER: usize = 10;
const CALLS_PER_ROUND: u32 = 100;
const CLAIM_TTL: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug)]
enum Call {
    Lock,
    Update,
    Read,
    Write,
    Task,
}

enum Server {
    Sqlite(tempfile::TempDir),
    Redis(RedisServer),
    Postgres(PostgresServer),
}

struct Deployment {
    locks: DistributedLock,
    store: Arc<dyn Store>,
    tasks: TaskQueue,
    /// Makes every name new.
    calls: usize,
    server: Server,
    _nodes: Cluster,
}

pub(crate) fn report(rounds: usize, kinds: &[StoreKind], orders: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    println!("\nAfter {} and {orders} orders:\n", orders / 10);
    println!("| store | call | young | old | ratio |\n|---|---|---|---|---|");
    for &kind in kinds {
        runtime.block_on(compare(kind, rounds, orders));
    }
}

async fn compare(kind: StoreKind, rounds: usize, orders: usize) {
    let mut young = Deployment::aged(kind, orders / 10).await;
    let mut old = Deployment::aged(kind, orders).await;
    for call in [Call::Lock, Call::Update, Call::Read, Call::Write, Call::Task] {
        let mut times = Vec::new();
        for _ in 0..rounds {
            times.push((young.time(call).await, old.time(call).await));
        }
        let young_time = median_of(times.iter().map(|time| time.0));
        let old_time = median_of(times.iter().map(|time| time.1));
        let ratio = old_time.as_secs_f64() / young_time.as_secs_f64();
        println!("| {kind:?} | {call:?} | {young_time:.1?} | {old_time:.1?} | {ratio:.2} |");
    }
    let before = old.server.kilobytes().await;
    let mut forgotten = 0;
    for _ in ["notes", "forgets"] {
        let report = removed_keys::forget(&*old.store, "sessions/", Duration::ZERO, &mut |_| ()).await;
        forgotten += report.expect("a report").forgotten;
    }
    let after = old.server.kilobytes().await;
    let left = old.store.count_removed().await.expect("an answer").expect("a count");
    println!(
        "| {kind:?} | {forgotten} keys forgotten, {left} removed keys left | | {before} kB, then {after} kB | |"
    );
}

impl Deployment {
    async fn aged(kind: StoreKind, orders: usize) -> Self {
        let server = Server::start(kind);
        let store = server
            .url()
            .parse::<StoreUrl>()
            .expect("a URL")
            .open_with("memory:", &StoreOptions::default().trust_settings())
            .await
            .expect("a store");
        let nodes = Cluster::with(3, &Options::new().append_only(false));
        let locks = DistributedLock::builder().nodes(nodes.urls()).build().expect("a lock");
        let tasks = TaskQueue::new(SharedMemory::shared(store.clone()), "orders");
        let mut deployment = Self { locks, store, tasks, calls: 0, server, _nodes: nodes };
        for order in 0..orders {
            deployment.run(Call::Update).await;
            deployment.run(Call::Task).await;
            let keys: Vec<_> =
                (0..SESSIONS_PER_ORDER).map(|number| format!("sessions/{order}/{number}")).collect();
            let expiry = Expiry::After(Duration::from_millis(1));
            let puts: Vec<_> = keys.iter().map(|key| Put::set(key, b"session").expiry(expiry)).collect();
            deployment.store.commit(&puts, new_operation()).await.expect("an answer");
        }
        deployment
    }

    async fn time(&mut self, call: Call) -> Duration {
        let stopwatch = Stopwatch::start();
        for _ in 0..CALLS_PER_ROUND {
            self.run(call).await;
        }
        stopwatch.elapsed() / CALLS_PER_ROUND
    }

    async fn run(&mut self, call: Call) {
        self.calls += 1;
        let name = format!("orders/{}", self.calls);
        match call {
            Call::Lock => drop(self.locks.acquire(&name).await.expect("a free lock").release().await),
            Call::Update => {
                let guard = self.locks.acquire(&name).await.expect("a free lock");
                let fence = guard.fence().expect("a token");
                self.store.read("total", Some(&fence)).await.expect("an answer");
                self.store.write("total", Change::set(b"1").under(&fence)).await.expect("an answer");
                guard.release().await;
            }
            Call::Read => drop(self.store.read("total", None).await.expect("an answer")),
            Call::Write => drop(self.store.write("setting", Change::set(b"1")).await.expect("an answer")),
            Call::Task => {
                self.tasks.add(&name, b"").await.expect("an answer");
                let claim = self.tasks.claim("worker", CLAIM_TTL).await.expect("an answer").expect("a task");
                self.tasks.complete(&claim).await.expect("an answer");
            }
        }
    }
}

impl Server {
    fn start(kind: StoreKind) -> Self {
        match kind {
            StoreKind::Sqlite => Self::Sqlite(tempfile::tempdir().expect("a folder")),
            StoreKind::Redis => Self::Redis(Options::new().append_only(false).start()),
            StoreKind::Postgres => Self::Postgres(super::bulk::with_default_sizes(PostgresServer::start())),
        }
    }

    fn url(&self) -> String {
        match self {
            Self::Sqlite(folder) => format!("sqlite:{}", folder.path().join("m").display()),
            Self::Redis(server) => server.url(),
            Self::Postgres(server) => PostgresServer::url_at(server.addr(), "postgres"),
        }
    }

    /// The space in use, without what the database keeps free for later writes.
    async fn kilobytes(&self) -> i64 {
        let bytes: i64 = match self {
            Self::Sqlite(folder) => {
                let used = "SELECT (page_count - freelist_count) * page_size
                    FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
                let connection = rusqlite::Connection::open(folder.path().join("m")).expect("the file");
                connection.query_row(used, [], |row| row.get(0)).expect("a size")
            }
            Self::Redis(server) => {
                let info: String = server.ask(&["INFO", "memory"]);
                let used = info.lines().find_map(|line| line.strip_prefix("used_memory_dataset:"));
                used.expect("a size").trim().parse().expect("a number")
            }
            Self::Postgres(_) => {
                let connected = tokio_postgres::connect(&self.url(), tokio_postgres::NoTls).await;
                let (client, connection) = connected.expect("a connection");
                tokio::spawn(connection);
                client.batch_execute("VACUUM FULL").await.expect("an answer");
                let used = "SELECT sum(pg_total_relation_size(relid))::bigint FROM pg_stat_user_tables";
                client.query_one(used, &[]).await.expect("a size").get(0)
            }
        };
        bytes / 1000
    }
}
