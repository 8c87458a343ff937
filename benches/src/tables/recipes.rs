//! The cost of claims and listings as a store grows, and of reservations as callers multiply.

use std::time::Duration;

use futures_util::future::join_all;
use redfence::memory::recipes::{Budget, TaskQueue};
use redfence::memory::{Put, Query, RESERVED, SharedMemory, StoreOptions, StoreUrl, new_operation};

use super::bulk::{self, TEMPLATE};
use crate::support::{Options, PostgresServer, Proxy, Stopwatch};

const CLAIM_TTL: Duration = Duration::from_secs(3600);
const RESERVATIONS: usize = 400;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum StoreKind {
    Sqlite,
    Redis,
    Postgres,
}

pub(crate) fn report(rounds: usize, kinds: &[StoreKind], size: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        requests().await;
        println!("\n{RESERVATIONS} reservations:\n");
        println!("| store | idempotency keys | 1 caller | 200 callers | ratio |\n|---|---|---|---|---|");
        for &kind in kinds {
            concurrent_reservations(kind, rounds).await;
        }
        println!("\nBeside {size} other keys and {size} completed tasks:\n");
        println!("| store | call | empty | full | ratio |\n|---|---|---|---|---|");
        for &kind in kinds {
            growth(kind, rounds, size).await;
        }
    });
}

/// Fills a store with this many copies of its template keys. It also owns the store's server or folder.
type Loader = Box<dyn Fn(usize)>;

pub(super) async fn start(kind: StoreKind) -> (SharedMemory, Loader) {
    let (url, loader): (_, Loader) = match kind {
        StoreKind::Sqlite => {
            let folder = tempfile::tempdir().expect("a folder");
            (
                format!("sqlite:{}", folder.path().join("m").display()),
                Box::new(move |count| bulk::sqlite(&folder.path().join("m"), count)),
            )
        }
        StoreKind::Redis => {
            let server = Options::new().append_only(false).start();
            (server.url(), Box::new(move |count| bulk::redis(&server, count)))
        }
        StoreKind::Postgres => {
            let server = bulk::with_default_sizes(PostgresServer::start());
            (
                PostgresServer::url_at(server.addr(), "postgres"),
                Box::new(move |count| bulk::postgres(&server, count)),
            )
        }
    };
    (open(&url).await, loader)
}

async fn open(url: &str) -> SharedMemory {
    SharedMemory::shared(
        url.parse::<StoreUrl>()
            .expect("a URL")
            .open_with("memory:", &StoreOptions::default().trust_settings())
            .await
            .expect("a store"),
    )
}

async fn requests() {
    let server = Options::new().append_only(false).start();
    let proxy = Proxy::before(&server);
    let queue = TaskQueue::new(open(&proxy.url()).await, "jobs");
    for task in 0..=500 {
        queue.claim("w", CLAIM_TTL).await.expect("an answer");
        queue.add(&task.to_string(), b"work").await.expect("a task");
    }
    println!("\nRedis requests of a claim with an idempotency key, beside 500 tasks in progress:\n");
    for case in ["a task is free", "no task is free"] {
        proxy.forget();
        queue.idempotent(case).claim("w", CLAIM_TTL).await.expect("an answer");
        println!("- {case}: {}", proxy.requests());
    }
}

async fn concurrent_reservations(kind: StoreKind, rounds: usize) {
    let (memory, _loader) = start(kind).await;
    for keyed in [false, true] {
        let mut times = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for (callers, times) in [1, 200].into_iter().zip(&mut times) {
                let budget = &Budget::new(memory.clone(), format!("{keyed}/{round}/{callers}"));
                budget.open(u64::MAX).await.expect("a budget");
                let all = join_all((0..callers).map(|caller| async move {
                    for call in 0..RESERVATIONS / callers {
                        let budget =
                            if keyed { &budget.idempotent(format!("{caller}/{call}")) } else { budget };
                        let _open = budget.reserve(1).await.expect("a reservation");
                    }
                }));
                timed(times, all).await;
            }
        }
        row(kind, if keyed { "yes" } else { "no" }, times);
    }
}

async fn growth(kind: StoreKind, rounds: usize, size: usize) {
    let stores = [start(kind).await, start(kind).await];
    // The empty store has just enough for a page.
    fill(&stores[0], 10).await;
    let loading = Stopwatch::start();
    fill(&stores[1], size).await;
    eprintln!("{kind:?}: filled in {:.1?}", loading.elapsed());
    let [mut idle, mut claims, mut pages]: [[Vec<Duration>; 2]; 3] = Default::default();
    let page = Query::prefix("other/").limit(10);
    for round in 0..rounds * 100 {
        for (side, (memory, _)) in stores.iter().enumerate() {
            let queue = TaskQueue::new(memory.clone(), "jobs");
            queue.add(&format!("new/{round}"), b"work").await.expect("a task");
            let claim = timed(&mut claims[side], queue.claim("w", CLAIM_TTL)).await.expect("an answer");
            queue.complete(&claim.expect("a task")).await.expect("a current claim");
            timed(&mut idle[side], queue.claim("w", CLAIM_TTL)).await.expect("an answer");
            timed(&mut pages[side], memory.store().search(&page)).await.expect("a page");
        }
    }
    row(kind, "claim", claims);
    row(kind, "claim, no task free", idle);
    row(kind, "list 10 values", pages);
}

/// Completes one task, then writes `size` copies of its rows and of a plain value.
async fn fill((memory, load): &(SharedMemory, Loader), size: usize) {
    let queue = TaskQueue::new(memory.clone(), "jobs");
    queue.add(TEMPLATE, b"work").await.expect("a task");
    let claim = queue.claim("w", CLAIM_TTL).await.expect("an answer").expect("a task");
    queue.complete(&claim).await.expect("a current claim");
    let store = memory.store();
    store.commit(&[Put::set(&format!("other/{TEMPLATE}"), b"x")], new_operation()).await.expect("a commit");
    let rows = store.keys(RESERVED, None, 100).await.expect("the task's rows");
    load(size);
    for prefix in rows.iter().filter_map(|key| key.strip_suffix(TEMPLATE)).chain(["other/"]) {
        let last = store.search(&Query::prefix(format!("{prefix}{size:08}"))).await.expect("a page");
        assert_eq!(last.entries.len(), size.min(1), "the store sees the last copy of {prefix}");
    }
}

pub(super) async fn timed<T>(times: &mut Vec<Duration>, work: impl Future<Output = T>) -> T {
    let stopwatch = Stopwatch::start();
    let result = work.await;
    times.push(stopwatch.elapsed());
    result
}

pub(super) fn row(kind: StoreKind, case: &str, times: [Vec<Duration>; 2]) {
    let [base, other] = times.map(|mut times| {
        times.sort();
        times[times.len() / 2]
    });
    println!("| {kind:?} | {case} | {base:.2?} | {other:.2?} | {:.2} |", other.div_duration_f64(base));
}
