//! Many simultaneous waiters: their load on the nodes, their memory use, and their longest wait.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use tokio::task::JoinSet;

use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, bootstrap, builder, diskless, locks, ms, print_measurement, timed,
    wait_list_entries, warm_up, within_deadline,
};
use crate::live::support::{Cluster, DEADLINE, SHORT_DEADLINE, Stopwatch, eventually, live};

/// The number of script calls, summed over the nodes.
fn script_calls(nodes: &Cluster) -> u64 {
    nodes.iter().map(|node| node.calls("evalsha") + node.calls("eval")).sum()
}

#[live]
async fn the_releases_of_a_thousand_locks_wake_all_their_waiters() {
    let nodes = diskless(3);
    let holder = builder(nodes.urls()).ttl(LONG_TTL * 10).node_timeout(DEADLINE).build().expect("a lock");
    warm_up(&holder).await;
    // A waiter that misses its notification sleeps for an hour.
    let waiter =
        builder(nodes.urls()).node_timeout(DEADLINE).backoff(FOREVER, FOREVER).build().expect("a lock");
    let name = |index: usize| format!("resource/{index}");
    // In the second round, the client is already subscribed.
    for round in 0..2 {
        let names: Vec<_> = (round * 1_000..(round + 1) * 1_000).map(name).collect();
        let mut guards = Vec::new();
        for name in &names {
            guards.push(holder.acquire_timeout(name, SHORT_DEADLINE).await.expect("free"));
        }
        let mut waiting = JoinSet::new();
        for name in names.clone() {
            let waiter = waiter.clone();
            waiting.spawn(async move { waiter.acquire_timeout(&name, DEADLINE * 10).await.map(drop) });
        }
        let lists: Vec<_> = names.iter().map(|name| format!("redfence:waiters:{name}")).collect();
        let exists: Vec<_> = ["EXISTS"].into_iter().chain(lists.iter().map(String::as_str)).collect();
        for node in &nodes {
            eventually(DEADLINE, || node.ask::<usize>(&exists) == names.len()).await;
        }
        drop(guards);
        let woken = async {
            while let Some(acquired) = waiting.join_next().await {
                acquired.expect("no panic").expect("woken");
            }
        };
        let ((), time) =
            timed(async { tokio::time::timeout(DEADLINE, woken).await.expect("somebody sleeps") }).await;
        print_measurement("crowds", "1000 releases heard and 1000 locks acquired in", time);
        assert!(waiter.drain(DEADLINE).await);
    }
}

#[live]
async fn a_client_can_acquire_right_after_dropping_its_guard() {
    let nodes = diskless(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    for _ in 0..500 {
        drop(locks.try_acquire(NAME).await.expect("its own release comes first"));
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(!nodes.exists_anywhere(NAME));
}

#[live]
async fn a_frozen_node_keeps_few_requests_waiting() {
    let nodes = diskless(5);
    bootstrap(&nodes).await;
    let locks = builder(nodes.urls()).node_timeout(ms(200)).build().expect("a lock");
    warm_up(&locks).await;
    nodes[4].stop();
    let metrics = tokio::runtime::Handle::current().metrics();
    let (idle_tasks, mut max_tasks) = (metrics.num_alive_tasks(), 0);
    for index in 0..5_000 {
        let name = format!("{NAME}/{index}");
        let guard = locks.acquire_timeout(&name, SHORT_DEADLINE).await.expect("four nodes agree");
        guard.release().await;
        max_tasks = max_tasks.max(metrics.num_alive_tasks().saturating_sub(idle_tasks));
        if index == 0 {
            // The limit on pending requests applies only after a node has been silent for half a node
            // timeout.
            tokio::time::sleep(ms(100)).await;
        }
    }
    print_measurement(
        "crowds",
        "tasks at once while one node of five is frozen, after 5000 locks",
        max_tasks,
    );
    assert!(max_tasks < 600, "{max_tasks}");
    nodes[4].cont();
    assert!(locks.drain(SHORT_DEADLINE).await);
}

#[live]
async fn a_short_wait_ends_in_time_while_nodes_are_frozen() {
    let nodes = diskless(3);
    let locks = builder(nodes.urls()).node_timeout(FOREVER).build().expect("a lock");
    warm_up(&locks).await;
    nodes[1].stop();
    nodes[2].stop();
    for _ in 0..5 {
        let outcome = within_deadline(locks.acquire_timeout(NAME, ms(50))).await;
        assert_matches!(outcome, Err(AcquireError::NoQuorum { .. }));
    }
}

const STATM: &str = "/proc/self/statm";

/// Checks that [`resident_bytes`] works on this system.
pub(crate) fn require_procfs() -> Result<(), String> {
    std::fs::read(STATM).map(drop).map_err(|error| format!("{STATM} cannot be read: {error}"))
}

/// The resident set size of this process.
pub(crate) fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string(STATM).expect("procfs");
    pages.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number") * 4_096
}

#[live(where_possible = require_procfs)]
async fn a_thousand_waiters_take_little_memory() {
    const WAITERS: usize = 1_000;
    let nodes = diskless(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let guard = locks.try_acquire(NAME).await.expect("free");
    let before = resident_bytes();
    let mut waiting = JoinSet::new();
    for _ in 0..WAITERS {
        let locks = locks.clone();
        waiting.spawn(async move { locks.acquire_timeout(NAME, DEADLINE).await.map(drop) });
    }
    tokio::time::sleep(ms(500)).await;
    let used_bytes = resident_bytes().saturating_sub(before);
    print_measurement("crowds", "bytes for 1000 waiters", used_bytes);
    assert!(used_bytes < 20 << 20, "{used_bytes}");
    drop(guard);
    while let Some(acquired) = waiting.join_next().await {
        acquired.expect("no panic").expect("its turn");
    }
}

/// Hands the lock to `waiters` waiters of one client, and checks that they are served in order.
async fn serve_waiters(locks: &DistributedLock, nodes: &Cluster, waiters: usize) {
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let mut waiting = Vec::new();
    for _ in 0..waiters {
        let mut acquiring = Box::pin(locks.lock(NAME).acquire());
        // The first poll joins the client's queue, which fixes the order of arrival.
        assert!(acquiring.as_mut().now_or_never().is_none(), "the lock is held");
        waiting.push(tokio::spawn(async move {
            let guard = acquiring.await.expect("its turn");
            let token = guard.token().expect("fenced").get();
            tokio::time::sleep(ms(2)).await;
            guard.release().await;
            token
        }));
    }
    eventually(SHORT_DEADLINE, || wait_list_entries(nodes) == 3).await;
    guard.release().await;
    let mut last_token = 0;
    for (position, waiter) in waiting.into_iter().enumerate() {
        let token = within_deadline(waiter).await.expect("no panic");
        assert!(token > last_token, "waiter {position} of {waiters} overtook its predecessor");
        last_token = token;
    }
}

#[live(multi_thread)]
async fn waiters_of_one_process_cost_the_nodes_no_more_than_one() {
    let nodes = diskless(3);
    // A waiter that misses its turn sleeps until the test has failed.
    let locks = builder(nodes.urls()).ttl(FOREVER).node_timeout(FOREVER).backoff(FOREVER, FOREVER);
    let locks = locks.build().expect("a lock");
    warm_up(&locks).await;
    serve_waiters(&locks, &nodes, 1).await;
    for waiters in [1, 10, 100, 1_000] {
        let before = script_calls(&nodes);
        serve_waiters(&locks, &nodes, waiters).await;
        let hand_overs = waiters as u64 + 1;
        #[expect(clippy::cast_precision_loss, reason = "small")]
        let cost = (script_calls(&nodes) - before) as f64 / hand_overs as f64;
        print_measurement("crowds", "waiters, scripts of all nodes per hand-over", (waiters, cost));
        // An acquisition and a release take six calls on three nodes. The first waiter adds failed attempts.
        assert!(waiters < 100 || cost < 9.0, "{waiters} waiters: {cost}");
    }
}

/// Each worker has its own client, as separate processes would.
#[live(multi_thread)]
async fn processes_share_a_lock_without_starving() {
    let nodes = diskless(3);
    let mut workers = JoinSet::new();
    let start_barrier = Arc::new(tokio::sync::Barrier::new(20));
    for _ in 0..20 {
        let (locks, start_barrier) = (locks(&nodes), Arc::clone(&start_barrier));
        workers.spawn(async move {
            warm_up(&locks).await;
            start_barrier.wait().await;
            let (mut count, mut max_wait, stopwatch) = (0_u32, Duration::ZERO, Stopwatch::start());
            while stopwatch.elapsed() < Duration::from_secs(4) {
                let (guard, waited) = timed(locks.acquire_timeout(NAME, DEADLINE)).await;
                max_wait = max_wait.max(waited);
                tokio::time::sleep(ms(1)).await;
                guard.expect("in time").release().await;
                count += 1;
            }
            (count, max_wait)
        });
    }
    let mut results = workers.join_all().await;
    results.sort_unstable();
    print_measurement("crowds", "locks of 20 processes in 4 s, and the longest wait of each", &results);
    assert!(results.iter().all(|(count, _)| *count > 0), "{results:?}");
}
