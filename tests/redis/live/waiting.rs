//! Waiters are woken by releases, do not starve, cause little load and respect their timeouts (field reports,
//! section F). Rule R13 of `proto/safety.md`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::{Entropy, SystemEntropy};
use redfence::lock::error::AcquireError;
use redfence_proto::Owner;

use crate::live::setup::{
    FOREVER, NAME, ProxiedNodes, builder, hold_everywhere, locks, ms, print_measurement, subscribers, timed,
    wait_list_entries, warm_up, within_deadline,
};
use crate::live::support::{Cluster, DEADLINE, Options, SHORT_DEADLINE, Stopwatch, eventually, live};

/// Removes the jitter, so that every randomized pause has its minimum length.
#[derive(Debug, Default)]
struct NoJitter(SystemEntropy);

impl Entropy for NoJitter {
    fn owner(&self) -> Owner {
        self.0.owner()
    }

    fn chance(&self) -> f64 {
        0.0
    }
}

#[live]
async fn a_release_wakes_a_waiter_that_does_not_poll() {
    let nodes = Cluster::start(5);
    let holder = locks(&nodes);
    warm_up(&holder).await;
    let waiter = builder(nodes.urls()).backoff(FOREVER, FOREVER).entropy(Arc::new(NoJitter::default()));
    let waiter = waiter.build().expect("a lock");
    for _ in 0..3 {
        // A node without the key would give the waiter the turn instead of listing it.
        let guard = hold_everywhere(&holder, &nodes, NAME).await;
        let waiting_client = waiter.clone();
        let waiting = tokio::spawn(async move { waiting_client.acquire_timeout(NAME, DEADLINE).await });
        eventually(SHORT_DEADLINE, || wait_list_entries(&nodes) >= 5).await;
        tokio::time::sleep(ms(50)).await;
        assert!(!waiting.is_finished());
        guard.release().await;
        let woken = tokio::time::timeout(SHORT_DEADLINE, waiting).await.expect("the release was not heard");
        woken.expect("no panic").expect("free now").release().await;
    }
}

#[live]
async fn a_waiter_finds_the_release_where_notifications_are_forbidden() {
    let rules = "quiet on >secret ~* resetchannels +@all -publish -subscribe";
    let nodes = Cluster::with(3, &Options::new().user(rules));
    let locks = builder(nodes.iter().map(|node| node.url_as("quiet", "secret"))).build().expect("a lock");
    warm_up(&locks).await;
    for _ in 0..5 {
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        let waiter = locks.clone();
        let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, DEADLINE).await });
        tokio::time::sleep(ms(300)).await;
        assert!(!waiting.is_finished());
        assert_eq!(subscribers(&nodes), 0, "the test blocks nothing");
        guard.release().await;
        within_deadline(waiting).await.expect("no panic").expect("found by polling").release().await;
    }
}

#[live(multi_thread)]
async fn b67b_a_vanished_waiter_does_not_hinder_later_ones() {
    let nodes = Cluster::start(3);
    let (a, b) = (locks(&nodes), locks(&nodes));
    warm_up(&a).await;
    let guard = hold_everywhere(&a, &nodes, NAME).await;
    for end in ["cancelled", "connections killed"] {
        let crashing = locks(&nodes);
        let waiting = tokio::spawn(async move { crashing.acquire_timeout(NAME, DEADLINE).await });
        eventually(SHORT_DEADLINE, || wait_list_entries(&nodes) >= 3).await;
        if end != "cancelled" {
            nodes.each(|node| node.ask::<u64>(&["CLIENT", "KILL", "TYPE", "pubsub"]));
        }
        waiting.abort();
        let _ = waiting.await;
    }
    guard.release().await;
    a.drain(SHORT_DEADLINE).await;

    let script_calls = |nodes: &Cluster| nodes[0].calls("evalsha") + nodes[0].calls("eval");
    let before = script_calls(&nodes);
    let mut tasks = tokio::task::JoinSet::new();
    for locks in [a.clone(), b.clone()] {
        tasks.spawn(async move {
            for round in 0..50 {
                let guard = locks.acquire_timeout(NAME, DEADLINE).await;
                let guard = guard.unwrap_or_else(|error| panic!("gave up early in round {round}: {error}"));
                tokio::time::sleep(ms(5)).await;
                guard.release().await;
            }
        });
    }
    tasks.join_all().await;
    let per_round = (script_calls(&nodes) - before) as f64 / 100.0;
    print_measurement("b67b", "requests per node and round of contention", per_round);
    assert!(per_round < 40.0, "busy: {per_round} requests per node and round");
}

#[live(multi_thread)]
async fn b68_a_woken_waiter_that_loses_the_race_keeps_waiting() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..10 {
        let locks = locks.clone();
        tasks.spawn(async move {
            let (acquired, elapsed) = timed(locks.acquire_timeout(NAME, SHORT_DEADLINE)).await;
            let guard = acquired.unwrap_or_else(|error| panic!("gave up after {elapsed:?}: {error}"));
            tokio::time::sleep(ms(100)).await;
            guard.release().await;
            elapsed
        });
    }
    tokio::time::sleep(ms(100)).await;
    guard.release().await;
    let max_wait = tasks.join_all().await.into_iter().max();
    print_measurement("b68", "the last of ten waiters, each holding 100ms, after", max_wait);
}

#[live]
async fn b69_fifty_waiters_are_idle() {
    const WAITERS: u32 = 50;
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let _guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..WAITERS {
        let locks = locks.clone();
        tasks.spawn(async move { locks.acquire_timeout(NAME, DEADLINE).await.map(drop) });
    }
    tokio::time::sleep(ms(1_000)).await;
    let script_calls =
        |nodes: &Cluster| nodes.each(|node| node.calls("evalsha")).into_iter().flatten().max().unwrap_or(0);
    let (stopwatch, before, cpu_time) = (Stopwatch::start(), script_calls(&nodes), thread_cpu_time());
    tokio::time::sleep(Duration::from_secs(4)).await;
    // The whole client runs on this thread. The CPU time also includes the test's own queries.
    let (cpu_time, elapsed) = (thread_cpu_time() - cpu_time, stopwatch.elapsed());
    let rate = (script_calls(&nodes) - before) as f64 / elapsed.as_secs_f64() / f64::from(WAITERS);
    let cpu_share = cpu_time.as_secs_f64() / elapsed.as_secs_f64();
    print_measurement("b69", "requests per second, waiter and node; share of a core", (rate, cpu_share));
    assert!(rate < 20.0, "{rate} requests per second, waiter and node");
    assert!(cpu_share < 0.2, "{:.0} % of a core", cpu_share * 100.0);
    assert!(tasks.try_join_next().is_none(), "nobody can have acquired");
}

/// The CPU time of this thread. Unlike wall time, it does not grow on a busy machine.
fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    let (seconds, nanos) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec));
    Duration::new(seconds.expect("a time"), nanos.expect("a time"))
}

#[live(multi_thread)]
async fn b70_a_wait_cancelled_at_the_moment_of_the_release_hangs_nobody() {
    // Persistence is irrelevant here, and would slow the thousand rounds.
    let nodes = Cluster::with(3, &Options::new().append_only(false));
    let locks = locks(&nodes);
    warm_up(&locks).await;
    for round in 0..1_000_u64 {
        let guard = locks
            .acquire_timeout(NAME, SHORT_DEADLINE)
            .await
            .unwrap_or_else(|error| panic!("round {round}: {error}"));
        let waiter = locks.clone();
        let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, DEADLINE).await.map(drop) });
        tokio::time::sleep(Duration::from_micros(fastrand::u64(0..2_000))).await;
        let release = tokio::spawn(guard.release());
        tokio::time::sleep(Duration::from_micros(fastrand::u64(0..800))).await;
        waiting.abort();
        let _ = waiting.await;
        let released = tokio::time::timeout(SHORT_DEADLINE, release).await.expect("the release hangs");
        released.expect("no panic");
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(!nodes.exists_anywhere(NAME));
}

#[live(multi_thread)]
async fn b71_two_clients_that_lock_in_opposite_orders_both_make_progress() {
    let nodes = Cluster::with(3, &Options::new().append_only(false));
    // Bootstrap first, because that takes longer than the timeouts below.
    drop(locks(&nodes).acquire_timeout("a", SHORT_DEADLINE).await.expect("free"));
    let stopwatch = Stopwatch::start();
    let starving = Arc::new(AtomicUsize::new(2));
    let mut tasks = tokio::task::JoinSet::new();
    for names in [["a", "b", "c", "d"], ["d", "c", "b", "a"]] {
        let (locks, starving) = (locks(&nodes), Arc::clone(&starving));
        tasks.spawn(async move {
            let (mut rounds, mut max_wait, mut since_success) = (0, Duration::ZERO, Stopwatch::start());
            // Both keep competing until both have succeeded.
            let duration = || if starving.load(Ordering::Relaxed) == 0 { ms(3_000) } else { SHORT_DEADLINE };
            while stopwatch.elapsed() < duration() {
                if take_all(&locks, &names).await {
                    starving.fetch_sub(usize::from(rounds == 0), Ordering::Relaxed);
                    rounds += 1;
                    max_wait = max_wait.max(since_success.elapsed());
                    since_success = Stopwatch::start();
                } else {
                    // Back off, so that the other client can finish.
                    tokio::time::sleep(ms(fastrand::u64(0..50))).await;
                }
            }
            (names[0], (rounds, max_wait.max(since_success.elapsed())))
        });
    }
    let clients: BTreeMap<_, _> = tasks.join_all().await.into_iter().collect();
    print_measurement("b71", "rounds and longest gap of each client", &clients);
    assert!(clients.values().all(|(rounds, _)| *rounds > 0), "{clients:?}");
}

/// Acquires and releases all the locks. On a timeout it drops those that it has, so that two clients with
/// opposite orders do not deadlock.
async fn take_all(locks: &DistributedLock, names: &[&str]) -> bool {
    let mut guards = Vec::new();
    for name in names {
        match locks.acquire_timeout(name, ms(100)).await {
            Ok(guard) => guards.push(guard),
            // A busy node may not reply within so short a timeout.
            Err(AcquireError::Contended { .. } | AcquireError::NoQuorum { .. }) => return false,
            Err(error) => panic!("{error}"),
        }
    }
    for guard in guards {
        guard.release().await;
    }
    true
}

#[live]
async fn b72_a_wait_ends_in_time_when_all_nodes_are_silent() {
    let proxied = ProxiedNodes::start(3);
    let node_timeout = ms(300);
    let (warmed, cold) = (proxied.builder(), proxied.builder());
    let [warmed, cold] =
        [warmed, cold].map(|builder| builder.node_timeout(node_timeout).build().expect("a lock"));
    warm_up(&warmed).await;
    proxied.each_proxy(|proxy| proxy.black_hole());
    let wait = Duration::from_secs(1);
    for (kind, locks) in [("open connections", warmed), ("no connection yet", cold)] {
        let (acquired, elapsed) = timed(within_deadline(locks.acquire_timeout(NAME, wait))).await;
        let error = acquired.expect_err("nobody can have answered");
        assert_matches!(error, AcquireError::NoQuorum { needed: 2, nodes: 3, .. });
        print_measurement("b72", kind, elapsed);
        assert!(wait <= elapsed, "{kind}: {elapsed:?}");
    }
}
