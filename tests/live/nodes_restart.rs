//! Nodes and connections that come and go (field reports, section G).
//! Rules R10 of `docs/safety.md`.

use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::error::{AcquireError, ExtendError};
use redfence::lock::{LockGuard, ReleaseOutcome};

use crate::live::checker::signed;
use crate::live::setup::{LONG, NAME, Proxied, SOON, locks, ms, trust_restarts, warm};
use crate::live::support::{Cluster, Live, RedisServer, Restart, Stopwatch, eventually, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            b74_flushed_scripts_and_a_restarted_node_go_unnoticed,
            b75_a_node_that_comes_back_empty_costs_the_holder_nothing,
            b75_a_node_that_comes_back_empty_helps_nobody_to_a_second_majority,
            a_handle_that_found_no_node_starts_the_fresh_nodes_that_come_later,
            a_handle_serves_on_after_all_nodes_were_restarted,
            killed_connections_come_back_by_themselves,
            a_connection_cut_under_a_request_costs_at_most_a_retry
    ]
}

/// An extension may meet a connection that has just ended; what was promised still holds, and the
/// next one succeeds.
pub(crate) async fn extend(guard: &LockGuard, ttl: Duration) {
    let watch = Stopwatch::start();
    while let Err(error) = guard.extend(ttl).await {
        assert!(matches!(error, ExtendError::NoQuorum { .. }), "{error}");
        assert!(watch.elapsed() < SOON, "{error}");
        tokio::time::sleep(ms(20)).await;
    }
}

async fn b74_flushed_scripts_and_a_restarted_node_go_unnoticed() {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let locks = locks(&nodes);
    warm(&locks).await;
    let flush = || nodes.each(|node| node.ask::<()>(&["SCRIPT", "FLUSH"]));
    flush();
    let guard = locks.try_acquire(NAME).await.expect("free");
    eventually(SOON, || signed(&nodes, &guard) == 3).await;
    flush();
    guard.extend(LONG).await.expect("held");
    nodes[1].restart(Restart::KeepData);
    flush();
    // From now on the restarted node is needed.
    nodes[0].kill();
    extend(&guard, LONG * 2).await;
    assert!(nodes[1].pttl(NAME) > 60_000);
    flush();
    let released = guard.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    assert!(!released.report.to_string().contains("NOSCRIPT"), "{}", released.report);
}

async fn b75_a_node_that_comes_back_empty_costs_the_holder_nothing() {
    let nodes = Cluster::start(3);
    let (holder, other) = (locks(&nodes), locks(&nodes));
    warm(&holder).await;
    let guard = holder.acquire_timeout(NAME, SOON).await.expect("free");
    eventually(SOON, || nodes.count_with(NAME, &guard.owner().to_string()) == 3).await;
    nodes[0].restart(Restart::Empty);
    assert!(guard.is_held());
    extend(&guard, LONG).await;
    let error = other.try_acquire(NAME).await.expect_err("two of three are taken");
    assert!(matches!(error, AcquireError::Contended { .. }), "{error}");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

async fn b75_a_node_that_comes_back_empty_helps_nobody_to_a_second_majority() {
    // The long lease guarantees attempts while it is held. The short one is contested until it expires.
    contest_after_data_loss(LONG, 4).await;
    contest_after_data_loss(Duration::from_secs(3), usize::MAX).await;
}

async fn contest_after_data_loss(ttl: Duration, max_attempts: usize) {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let (holder, other) = (locks(&nodes), locks(&nodes));
    warm(&holder).await;
    warm(&other).await;
    // Held on nodes 0 and 1 only; then 0 loses its data.
    nodes[2].kill();
    let guard = holder.lock(NAME).ttl(ttl).acquire().await.expect("two of three are up");
    nodes[2].restart(Restart::KeepData);
    nodes[0].restart(Restart::Empty);
    for _ in (0..max_attempts).take_while(|_| guard.is_held()) {
        let second = other.try_acquire(NAME).await;
        assert!(second.is_err() || !guard.is_held(), "two holders: {guard:?} and {second:?}");
        tokio::time::sleep(ms(100)).await;
    }
    let token = guard.token();
    if ttl == LONG {
        assert!(guard.is_held(), "{guard:?}");
        guard.release().await;
    }
    // The next one gets it from the nodes that kept their data, with a larger token.
    let next = other.acquire_timeout(NAME, SOON).await.expect("released or expired");
    assert!(next.token() > token);
}

/// Finding nobody says nothing about a first start, and must not put one off.
async fn a_handle_that_found_no_node_starts_the_fresh_nodes_that_come_later() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    nodes.iter().for_each(RedisServer::kill);
    let error = locks.try_acquire(NAME).await.expect_err("nobody is there");
    assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
    nodes.iter().for_each(|node| node.restart(Restart::KeepData));
    locks.acquire_timeout(NAME, SOON).await.expect("fresh nodes").release().await;
}

async fn a_handle_serves_on_after_all_nodes_were_restarted() {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let locks = locks(&nodes);
    let mut last = None;
    for _ in 0..3 {
        let guard = locks.acquire_timeout(NAME, SOON).await.expect("all nodes are up");
        assert!(guard.token() > last);
        last = guard.token();
        nodes.each(|node| node.restart(Restart::KeepData));
        extend(&guard, LONG).await;
        let released = guard.release().await;
        assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    }
}

async fn killed_connections_come_back_by_themselves() {
    let nodes = Cluster::start(3);
    let (locks, waiter) = (locks(&nodes), locks(&nodes));
    warm(&locks).await;
    for _ in 0..10 {
        kill_connections(&nodes);
        let guard = locks.acquire_timeout(NAME, SOON).await.expect("the nodes are up");
        kill_connections(&nodes);
        extend(&guard, LONG).await;
        hears_the_release(&nodes, &waiter, guard).await;
    }
}

fn kill_connections(nodes: &Cluster) {
    for kind in ["normal", "pubsub"] {
        nodes.each(|node| node.ask::<u64>(&["CLIENT", "KILL", "TYPE", kind, "SKIPME", "yes"]));
    }
}

/// A waiter whose connections are killed while it waits has the lock after the release all the
/// same.
async fn hears_the_release(nodes: &Cluster, waiter: &DistributedLock, guard: LockGuard) {
    let waiter = waiter.clone();
    let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, LONG).await });
    tokio::time::sleep(ms(20)).await;
    kill_connections(nodes);
    let released = guard.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    let next = tokio::time::timeout(SOON, waiting).await.expect("the waiter hangs");
    next.expect("no panic").expect("free now").release().await;
}

async fn a_connection_cut_under_a_request_costs_at_most_a_retry() {
    let proxied = Proxied::start(3);
    let locks = proxied.locks();
    warm(&locks).await;
    for _ in 0..10 {
        proxied.all(|proxy| proxy.hold_replies());
        let acquire = locks.clone();
        let acquire = tokio::spawn(async move { acquire.acquire_timeout(NAME, LONG).await });
        eventually(SOON, || proxied.nodes.exists_anywhere(NAME)).await;
        // The grants are done, the answers are lost: unknown, not refused.
        proxied.all(|proxy| proxy.reset());
        proxied.all(|proxy| proxy.pass());
        let guard = tokio::time::timeout(SOON, acquire).await.expect("in time").expect("no panic");
        guard.expect("the nodes are up").release().await;
        assert!(locks.drain(SOON).await);
        assert!(!proxied.nodes.exists_anywhere(NAME), "a key of the attempt whose answers were lost");
    }
}
