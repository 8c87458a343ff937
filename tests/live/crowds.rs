//! Many who wait at once: what they cost the nodes, and how long the last of them waits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use tokio::task::JoinSet;

use crate::live::setup::{
    LONG, NAME, NEVER, SOON, bootstrap, builder, diskless, listed, locks, measured, ms, soon, timed, warm,
};
use crate::live::support::{Cluster, Live, Stopwatch, eventually, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    let mut tests = live_tests![
        current_thread:
            the_release_of_each_of_a_thousand_resources_is_heard,
            who_drops_a_guard_can_acquire_at_once,
            a_frozen_node_keeps_few_requests_waiting,
            a_short_wait_ends_in_time_while_nodes_are_frozen;
        multi_thread:
            waiters_of_one_process_cost_the_nodes_no_more_than_one,
            processes_share_a_lock_without_starving
    ];
    let memory = live_tests![current_thread: a_thousand_waiters_take_little_memory];
    tests.extend(memory.into_iter().map(|test| test.where_possible(require_procfs)));
    tests
}

/// Scripts that the nodes have run.
fn scripts(nodes: &Cluster) -> u64 {
    nodes.iter().map(|node| node.calls("evalsha") + node.calls("eval")).sum()
}

async fn the_release_of_each_of_a_thousand_resources_is_heard() {
    let nodes = diskless(3);
    let holder = builder(nodes.urls()).ttl(LONG * 10).node_timeout(LONG).build().expect("a lock");
    warm(&holder).await;
    // Whoever is not woken sleeps for an hour.
    let waiter = builder(nodes.urls()).node_timeout(LONG).backoff(NEVER, NEVER).build().expect("a lock");
    let name = |number: usize| format!("resource/{number}");
    // Twice: the second round finds the client already listening.
    for round in 0..2 {
        let names: Vec<_> = (round * 1_000..(round + 1) * 1_000).map(name).collect();
        let mut guards = Vec::new();
        for name in &names {
            guards.push(holder.acquire_timeout(name, SOON).await.expect("free"));
        }
        let mut waiting = JoinSet::new();
        for name in names.clone() {
            let waiter = waiter.clone();
            waiting.spawn(async move { waiter.acquire_timeout(&name, LONG * 10).await.map(drop) });
        }
        let lists: Vec<_> = names.iter().map(|name| format!("redfence:waiters:{name}")).collect();
        let exists: Vec<_> = ["EXISTS"].into_iter().chain(lists.iter().map(String::as_str)).collect();
        for node in &nodes {
            eventually(LONG, || node.ask::<usize>(&exists) == names.len()).await;
        }
        drop(guards);
        let woken = async {
            while let Some(acquired) = waiting.join_next().await {
                acquired.expect("no panic").expect("woken");
            }
        };
        let ((), time) =
            timed(async { tokio::time::timeout(LONG, woken).await.expect("somebody sleeps") }).await;
        measured("crowds", "1000 releases heard and 1000 locks acquired in", time);
        assert!(waiter.drain(LONG).await);
    }
}

async fn who_drops_a_guard_can_acquire_at_once() {
    let nodes = diskless(3);
    let locks = locks(&nodes);
    warm(&locks).await;
    for _ in 0..500 {
        drop(locks.try_acquire(NAME).await.expect("its own release comes first"));
    }
    assert!(locks.drain(SOON).await);
    assert!(!nodes.exists_anywhere(NAME));
}

async fn a_frozen_node_keeps_few_requests_waiting() {
    let nodes = diskless(5);
    bootstrap(&nodes).await;
    let locks = builder(nodes.urls()).node_timeout(ms(200)).build().expect("a lock");
    warm(&locks).await;
    nodes[4].stop();
    let metrics = tokio::runtime::Handle::current().metrics();
    let (idle, mut most) = (metrics.num_alive_tasks(), 0);
    for number in 0..5_000 {
        let name = format!("{NAME}/{number}");
        let guard = locks.acquire_timeout(&name, SOON).await.expect("four nodes agree");
        guard.release().await;
        most = most.max(metrics.num_alive_tasks().saturating_sub(idle));
        if number == 0 {
            // The limit applies after half a node timeout of silence. Until then, only speed bounds the count.
            tokio::time::sleep(ms(100)).await;
        }
    }
    measured("crowds", "tasks at once while one node of five is frozen, after 5000 locks", most);
    assert!(most < 600, "{most}");
    nodes[4].cont();
    assert!(locks.drain(SOON).await);
}

async fn a_short_wait_ends_in_time_while_nodes_are_frozen() {
    let nodes = diskless(3);
    let locks = builder(nodes.urls()).node_timeout(NEVER).build().expect("a lock");
    warm(&locks).await;
    nodes[1].stop();
    nodes[2].stop();
    for _ in 0..5 {
        let answer = soon(locks.acquire_timeout(NAME, ms(50))).await;
        assert!(matches!(answer, Err(AcquireError::NoQuorum { .. })), "{answer:?}");
    }
}

const STATM: &str = "/proc/self/statm";

/// What [`resident`] needs.
pub(crate) fn require_procfs() -> Result<(), String> {
    std::fs::read(STATM).map(drop).map_err(|error| format!("{STATM} cannot be read: {error}"))
}

/// Bytes of this process that are in memory.
pub(crate) fn resident() -> usize {
    let pages = std::fs::read_to_string(STATM).expect("procfs");
    pages.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") * 4_096
}

async fn a_thousand_waiters_take_little_memory() {
    const WAITERS: usize = 1_000;
    let nodes = diskless(3);
    let locks = locks(&nodes);
    warm(&locks).await;
    let guard = locks.try_acquire(NAME).await.expect("free");
    let before = resident();
    let mut waiting = JoinSet::new();
    for _ in 0..WAITERS {
        let locks = locks.clone();
        waiting.spawn(async move { locks.acquire_timeout(NAME, LONG).await.map(drop) });
    }
    tokio::time::sleep(ms(500)).await;
    let taken = resident().saturating_sub(before);
    measured("crowds", "bytes for 1000 waiters", taken);
    assert!(taken < 20 << 20, "{taken}");
    drop(guard);
    while let Some(acquired) = waiting.join_next().await {
        acquired.expect("no panic").expect("its turn");
    }
}

/// Passes the lock through this many waiters of one handle, and checks that they keep their order.
async fn crowd(locks: &DistributedLock, nodes: &Cluster, waiters: usize) {
    let guard = locks.acquire_timeout(NAME, SOON).await.expect("free");
    let mut waiting = Vec::new();
    for _ in 0..waiters {
        let mut acquiring = Box::pin(locks.lock(NAME).acquire());
        // The first poll takes a place in the queue, which fixes the order of arrival.
        assert!(acquiring.as_mut().now_or_never().is_none(), "the lock is held");
        waiting.push(tokio::spawn(async move {
            let guard = acquiring.await.expect("its turn");
            let token = guard.token().expect("fenced").get();
            tokio::time::sleep(ms(2)).await;
            guard.release().await;
            token
        }));
    }
    eventually(SOON, || listed(nodes) == 3).await;
    guard.release().await;
    let mut last = 0;
    for (place, waiter) in waiting.into_iter().enumerate() {
        let token = soon(waiter).await.expect("no panic");
        assert!(token > last, "waiter {place} of {waiters} overtook its predecessor");
        last = token;
    }
}

async fn waiters_of_one_process_cost_the_nodes_no_more_than_one() {
    let nodes = diskless(3);
    // A waiter that misses its turn sleeps until the test has failed.
    let locks = builder(nodes.urls()).ttl(NEVER).node_timeout(NEVER).backoff(NEVER, NEVER);
    let locks = locks.build().expect("a lock");
    warm(&locks).await;
    crowd(&locks, &nodes, 1).await;
    for waiters in [1, 10, 100, 1_000] {
        let before = scripts(&nodes);
        crowd(&locks, &nodes, waiters).await;
        let hand_overs = waiters as u64 + 1;
        #[expect(clippy::cast_precision_loss, reason = "small")]
        let cost = (scripts(&nodes) - before) as f64 / hand_overs as f64;
        measured("crowds", "waiters, scripts of all nodes per hand-over", (waiters, cost));
        // An acquisition and a release are six. The first waiter also makes attempts that fail.
        assert!(waiters < 100 || cost < 9.0, "{waiters} waiters: {cost}");
    }
}

/// As many handles as processes: nothing is shared between them.
async fn processes_share_a_lock_without_starving() {
    let nodes = diskless(3);
    let mut workers = JoinSet::new();
    let begun = Arc::new(tokio::sync::Barrier::new(20));
    for _ in 0..20 {
        let (locks, begun) = (locks(&nodes), Arc::clone(&begun));
        workers.spawn(async move {
            warm(&locks).await;
            begun.wait().await;
            let (mut count, mut longest, watch) = (0_u32, Duration::ZERO, Stopwatch::start());
            while watch.elapsed() < Duration::from_secs(4) {
                let (guard, waited) = timed(locks.acquire_timeout(NAME, LONG)).await;
                longest = longest.max(waited);
                tokio::time::sleep(ms(1)).await;
                guard.expect("in time").release().await;
                count += 1;
            }
            (count, longest)
        });
    }
    let mut all = workers.join_all().await;
    all.sort_unstable();
    measured("crowds", "locks of 20 processes in 4 s, and the longest wait of each", &all);
    assert!(all.iter().all(|(count, _)| *count > 0), "{all:?}");
}
