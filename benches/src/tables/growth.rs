//! How the cost of a fenced lock grows with the number of nodes, the number of waiters, and network delay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::Mode;

use super::plot::Series;
use crate::candidates::{Candidate, NODES, TTL};
use crate::cost::{Cost, cost, median_cost, median_of};
use crate::support::{Cluster, Options, Proxy};

/// The number of acquire-release pairs per round on loopback.
const PAIRS: u32 = 500;

pub(crate) fn report(rounds: usize) -> Vec<Series> {
    let single_threaded =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let nodes = single_threaded.block_on(nodes(rounds));
    let multi_threaded = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let waiters = multi_threaded.block_on(waiters(rounds));
    let links = single_threaded.block_on(links());
    vec![nodes, waiters, links]
}

async fn nodes(rounds: usize) -> Series {
    let clusters = [3, 5, 7, 9].map(|nodes| Cluster::with(nodes, &Options::new().append_only(false)));
    let locks = clusters.each_ref().map(|nodes| Candidate::redfence(&nodes.urls(), Mode::Fenced));
    let mut costs = clusters.each_ref().map(|_| Vec::new());
    for round in 0..=rounds {
        for ((nodes, locks), costs) in clusters.iter().zip(&locks).zip(&mut costs) {
            let pairs = async {
                for _ in 0..PAIRS {
                    locks.pair("growth").await;
                }
            };
            let cost = cost(nodes, PAIRS, pairs).await;
            // The first round connects and loads scripts.
            if round > 0 {
                costs.push(cost);
            }
        }
    }
    println!("\nA pair with more nodes, one task, one thread:\n");
    println!("| nodes | time | client CPU | CPU of one node | allocations |\n|---|---|---|---|---|");
    let mut series = Series::new("Pair of acquire and release", "nodes", "us");
    for (nodes, costs) in clusters.iter().zip(&costs) {
        let Cost { time, client, node, allocations, .. } = median_cost(costs);
        println!("| {} | {time:.1?} | {client:.1?} | {node:.1?} | {allocations} |", nodes.len());
        series.push(nodes.len(), time.as_secs_f64() * 1e6);
    }
    series
}

/// All tasks wait for one lock, and each releases it as soon as it has acquired it.
async fn waiters(rounds: usize) -> Series {
    println!("\nOne lock passes through all who wait for it, {NODES} nodes; for each of them:\n");
    println!("| waiting tasks | clients | time | client CPU | CPU of one node |\n|---|---|---|---|---|");
    let mut series = Series::new("Hand-over, all waiters in one process", "waiting tasks", "us");
    for (tasks, clients) in [(1, 1), (10, 1), (100, 1), (1_000, 1), (10, 10), (100, 100)] {
        let nodes = Cluster::with(NODES, &Options::new().append_only(false));
        let builder = || DistributedLock::builder().nodes(nodes.urls()).ttl(TTL);
        let clients: Vec<_> = (0..clients).map(|_| builder().build().expect("a lock")).collect();
        let mut costs = Vec::new();
        for round in 0..=rounds {
            let (waiting, guard) = start_waiters(&clients, tasks).await;
            let cost = cost(&nodes, tasks, async {
                guard.release().await;
                join_all(waiting).await.into_iter().for_each(|ended| ended.expect("no panic"));
            });
            let cost = cost.await;
            if round > 0 {
                costs.push(cost);
            }
        }
        let Cost { time, client, node, .. } = median_cost(&costs);
        println!("| {tasks} | {} | {time:.1?} | {client:.1?} | {node:.1?} |", clients.len());
        if clients.len() == 1 {
            series.push(tasks as usize, time.as_secs_f64() * 1e6);
        }
    }
    series
}

/// A lock that is held, and tasks that wait for it.
async fn start_waiters(
    clients: &[DistributedLock],
    tasks: u32,
) -> (Vec<tokio::task::JoinHandle<()>>, redfence::LockGuard) {
    let held = clients[0].acquire("growth").await.expect("all nodes are there");
    let waiting = (0..tasks).zip(clients.iter().cycle().cloned()).map(|(_, locks)| {
        tokio::spawn(async move {
            locks.acquire("growth").await.expect("all nodes are there").release().await;
        })
    });
    let waiting = waiting.collect();
    // Give every task time to make its first attempt and start waiting.
    tokio::time::sleep(Duration::from_millis(500)).await;
    (waiting, held)
}

/// The number of acquire-release pairs for each network delay.
const DELAYED_PAIRS: u32 = 10;

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn links() -> Series {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let proxies: Vec<_> = nodes.iter().map(Proxy::unwatched).collect();
    let builder = DistributedLock::builder().nodes(proxies.iter().map(Proxy::url)).ttl(TTL);
    let locks = Arc::new(builder.node_timeout(Duration::from_secs(5)).build().expect("a lock"));
    locks.acquire("growth").await.expect("all nodes are there").release().await;
    println!("\nLinks with a delay, {NODES} nodes; medians of {DELAYED_PAIRS}:\n");
    println!("| round trip | acquire | release |\n|---|---|---|");
    let mut series = Series::new("Acquire over long links", "round trip, ms", "ms");
    for millis in [0, 10, 20, 40, 80, 160] {
        let one_way = Duration::from_millis(millis) / 2;
        proxies.iter().for_each(|proxy| proxy.delay(one_way, one_way));
        let mut times = Vec::new();
        for _ in 0..DELAYED_PAIRS {
            let started = Instant::now();
            let guard = locks.acquire("growth").await.expect("all nodes are there");
            let acquired = started.elapsed();
            guard.release().await;
            times.push((acquired, started.elapsed() - acquired));
        }
        let acquire = median_of(times.iter().map(|time| time.0));
        let release = median_of(times.iter().map(|time| time.1));
        println!("| {millis} ms | {acquire:.1?} | {release:.1?} |");
        series.push(usize::try_from(millis).expect("few"), acquire.as_secs_f64() * 1e3);
    }
    series
}
