//! How late hand-overs, timeouts and extensions come on real servers. Each is measured beside a baseline
//! on the same servers. The tests assert the corresponding deadlines in virtual time.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use redfence::{DistributedLock, LockBuilder, LockGuard};
use tokio::time::sleep;

use crate::candidates::TTL;
use crate::cost::median_of;
use crate::support::{self, Cluster, Options, PostgresServer, Proxy};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A back end behind proxies.
struct ProxiedBackend {
    name: &'static str,
    proxies: Vec<Proxy>,
    builder: LockBuilder,
    rounds: usize,
}

pub(crate) fn report(rounds: usize) {
    println!("\nLatencies on loopback, through a proxy; medians:\n");
    println!("| back end | what | time | reference | its time | ratio |\n|---|---|---|---|---|---|");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let measure = |name, servers: &[SocketAddr], connect: fn(LockBuilder, &[Proxy]) -> LockBuilder| {
        let proxies: Vec<_> = servers.iter().copied().map(Proxy::to).collect();
        let builder = connect(DistributedLock::builder(), &proxies).ttl(TTL).node_timeout(ms(20_000));
        runtime.block_on(ProxiedBackend { name, proxies, builder, rounds }.measure());
    };
    let installed =
        |found: Result<(), String>| found.map_err(|reason| eprintln!("skipped: {reason}")).is_ok();

    let nodes = Cluster::with(3, &Options::new().append_only(false));
    let addresses: Vec<_> = nodes.iter().map(|node| node.addr()).collect();
    measure("Redlock", &addresses, |builder, proxies| builder.nodes(proxies.iter().map(Proxy::url)));
    if installed(support::require_postgres()) {
        let server = PostgresServer::start();
        measure("PostgreSQL", &[server.addr()], |builder, proxies| {
            builder.postgres(PostgresServer::url_at(proxies[0].addr(), "postgres"))
        });
    }
    #[cfg(feature = "services")]
    if installed(support::require_etcd()) {
        let etcd = support::EtcdCluster::start(1);
        let address = etcd.urls()[0].trim_start_matches("http://").parse().expect("an address");
        measure("etcd", &[address], |builder, proxies| {
            builder.etcd([format!("http://{}", proxies[0].addr())])
        });
    }
    #[cfg(feature = "services")]
    if installed(support::require_zookeeper()) {
        let server = support::ZooKeeperEnsemble::start(1);
        let address = server.connect_string().parse().expect("an address");
        measure("ZooKeeper", &[address], |builder, proxies| builder.zookeeper(proxies[0].addr().to_string()));
    }
}

async fn timed(work: impl Future) -> Duration {
    let start = Instant::now();
    work.await;
    start.elapsed()
}

async fn acquire(locks: &DistributedLock, name: &str) -> LockGuard {
    locks.acquire(name).await.expect("the servers are up")
}

async fn pair(locks: &DistributedLock) -> Duration {
    timed(async { acquire(locks, "pair").await.release().await }).await
}

async fn connected(builder: LockBuilder) -> DistributedLock {
    let locks = builder.build().expect("a lock");
    pair(&locks).await;
    locks
}

impl ProxiedBackend {
    async fn measure(&self) {
        self.hand_over().await;
        self.long_queue().await;
        if self.proxies.len() >= 3 {
            self.one_silent_node().await;
        }
        self.expiry().await;
        self.extension_under_load().await;
        self.release_after_outage().await;
        self.silent_servers().await;
    }

    /// Prints the medians of `sample`, which measures the subject and its baseline in turn.
    async fn row(&self, what: &str, baseline: &str, rounds: usize, sample: impl AsyncFn() -> [Duration; 2]) {
        let mut samples = Vec::new();
        for _ in 0..rounds.max(1) {
            samples.push(sample().await);
        }
        let [time, base] = [0, 1].map(|column| median_of(samples.iter().map(|sample| sample[column])));
        let ratio = time.div_duration_f64(base);
        println!("| {} | {what} | {time:.1?} | {baseline} | {base:.1?} | {ratio:.2} |", self.name);
    }

    /// Rounds of a row that takes seconds.
    fn slow_rounds(&self) -> usize {
        self.rounds.min(3)
    }

    async fn client(&self) -> DistributedLock {
        connected(self.builder.clone()).await
    }

    async fn hand_over(&self) {
        let (holder, waiter) = (self.client().await, self.client().await);
        let sample = async || {
            let guard = acquire(&holder, "hand-over").await;
            let waiting = tokio::spawn(waiter.lock("hand-over").acquire());
            // After this time the waiter's polling interval is longer than a hand-over, so polls do not
            // affect the result.
            sleep(ms(120)).await;
            let start = Instant::now();
            drop(guard);
            let next = waiting.await.expect("no panic").expect("its turn");
            let time = start.elapsed();
            next.release().await;
            [time, pair(&holder).await]
        };
        self.row("release to next holder", "acquire and release", self.rounds * 3, sample).await;
    }

    async fn long_queue(&self) {
        const HAND_OVERS: u32 = 8;
        let (holder, waiter) = (self.client().await, self.client().await);
        let with_waiters = async |waiters: u32| {
            let mut guard = acquire(&holder, "queue").await;
            let mut tasks = tokio::task::JoinSet::new();
            for _ in 0..waiters {
                // With a limit on attempts, each request has its own entry.
                tasks.spawn(waiter.lock("queue").max_attempts(1_000).backoff(TTL, TTL).acquire());
            }
            sleep(ms(500) + ms(5) * waiters).await;
            let start = Instant::now();
            for _ in 0..HAND_OVERS {
                drop(guard);
                guard = tasks.join_next().await.expect("a waiter").expect("no panic").expect("its turn");
            }
            let time = start.elapsed() / HAND_OVERS;
            tasks.shutdown().await;
            drop(guard);
            waiter.drain(TTL).await;
            time
        };
        let sample = async || [with_waiters(1_000).await, with_waiters(10).await];
        self.row("hand-over, 1,000 waiters", "10 waiters", self.slow_rounds(), sample).await;
    }

    async fn one_silent_node(&self) {
        let sample = async || {
            let locks = self.client().await;
            let healthy = pair(&locks).await;
            self.proxies[0].black_hole();
            let time = pair(&locks).await;
            self.proxies[0].pass();
            [time, healthy]
        };
        self.row("acquire and release, one node silent", "none silent", self.rounds * 3, sample).await;
    }

    async fn expiry(&self) {
        let ttl = ms(4_000);
        let (holder, waiter) = (connected(self.builder.clone().ttl(ttl)).await, self.client().await);
        let sample = async || {
            acquire(&holder, "expiry").await.keep();
            let next = async { drop(acquire(&waiter, "expiry").await) };
            tokio::join!(timed(next), timed(sleep(ttl))).into()
        };
        self.row("next holder after a TTL of 4 s", "timer", self.slow_rounds(), sample).await;
    }

    async fn extension_under_load(&self) {
        let locks = connected(self.builder.clone().extend_interval(ms(100))).await;
        let guard = locks.lock("extended").acquire().await.expect("free");
        let longest_gap = async || {
            guard.extended(guard.valid_until()).await;
            let mut longest = Duration::ZERO;
            for _ in 0..10 {
                longest = longest.max(timed(guard.extended(guard.valid_until())).await);
            }
            longest
        };
        let sample = async || {
            static BUSY: AtomicBool = AtomicBool::new(false);
            BUSY.store(true, Ordering::Relaxed);
            for _ in 0..4 * std::thread::available_parallelism().map_or(1, usize::from) {
                std::thread::spawn(|| {
                    while BUSY.load(Ordering::Relaxed) {
                        std::hint::spin_loop();
                    }
                });
            }
            let loaded = longest_gap().await;
            BUSY.store(false, Ordering::Relaxed);
            [loaded, longest_gap().await]
        };
        self.row(
            "longest gap between extensions, 4 busy threads per core",
            "idle",
            self.slow_rounds(),
            sample,
        )
        .await;
    }

    async fn release_after_outage(&self) {
        let after = async |outage| {
            let locks = connected(self.builder.clone().node_timeout(ms(500))).await;
            let guard = acquire(&locks, "outage").await;
            self.proxies.iter().for_each(Proxy::cut);
            drop(guard);
            sleep(outage).await;
            self.proxies.iter().for_each(Proxy::pass);
            timed(locks.drain(TTL)).await
        };
        let sample = async || [after(ms(6_600)).await, after(ms(1_000)).await];
        self.row("pending release after an outage of 6.6 s", "of 1 s", self.slow_rounds(), sample).await;
    }

    /// This leaves queue entries behind, so it runs last.
    async fn silent_servers(&self) {
        let (wait, node_timeout) = (ms(50), ms(1_000));
        let long_timeout = self.client().await;
        let short_timeout = connected(self.builder.clone().node_timeout(node_timeout)).await;
        self.proxies.iter().for_each(Proxy::black_hole);
        let sample =
            async || [timed(long_timeout.acquire_timeout("silent", wait)).await, timed(sleep(wait)).await];
        self.row("wait of 50 ms at silent servers", "timer", self.rounds, sample).await;
        let sample = async || {
            let attempts = (0..100).map(|number| short_timeout.lock(format!("silent{number}")).try_acquire());
            [timed(join_all(attempts)).await, timed(sleep(node_timeout)).await]
        };
        self.row("100 attempts at silent servers, node timeout 1 s", "timer", self.slow_rounds(), sample)
            .await;
    }
}
