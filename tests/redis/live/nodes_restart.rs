//! Node restarts and lost connections (field reports, section G). Rule R10 of `proto/safety.md`.

use std::assert_matches;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::error::{AcquireError, ExtendError};
use redfence::lock::{LockGuard, ReleaseOutcome};

use crate::live::checker::nodes_holding;
use crate::live::setup::{LONG_TTL, NAME, ProxiedNodes, locks, ms, trust_restarts, warm_up};
use crate::live::support::{
    Cluster, DEADLINE, Deadline, RedisServer, Restart, SHORT_DEADLINE, eventually, live,
};

/// Retries an extension that fails on a connection that has just closed. The lease stays valid meanwhile.
pub(crate) async fn extend_with_retries(guard: &LockGuard, ttl: Duration) {
    let attempt = async || {
        let result = guard.extend(ttl).await;
        result.inspect_err(|error| assert_matches!(error, ExtendError::NoQuorum { .. }))
    };
    Deadline::after(SHORT_DEADLINE).poll_every(ms(20), attempt).await;
}

#[live]
async fn b74_flushed_scripts_and_a_restarted_node_go_unnoticed() {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let flush = || nodes.each(|node| node.ask::<()>(&["SCRIPT", "FLUSH"]));
    flush();
    let guard = locks.try_acquire(NAME).await.expect("free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    flush();
    guard.extend(LONG_TTL).await.expect("held");
    nodes[1].restart(Restart::KeepData);
    flush();
    // From now on the restarted node is needed.
    nodes[0].kill();
    extend_with_retries(&guard, LONG_TTL * 2).await;
    assert!(nodes[1].pttl(NAME) > 60_000);
    flush();
    let released = guard.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    assert!(!released.report.to_string().contains("NOSCRIPT"), "{}", released.report);
}

#[live]
async fn b75_a_holder_keeps_its_lease_when_a_node_loses_its_data() {
    let nodes = Cluster::start(3);
    let (holder, other) = (locks(&nodes), locks(&nodes));
    warm_up(&holder).await;
    let guard = holder.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &guard.owner().to_string()) == 3).await;
    nodes[0].restart(Restart::Empty);
    assert!(guard.is_held());
    extend_with_retries(&guard, LONG_TTL).await;
    let error = other.try_acquire(NAME).await.expect_err("two of three are taken");
    assert_matches!(error, AcquireError::Contended { .. });
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

#[live]
async fn b75_a_node_that_lost_its_data_does_not_allow_a_second_majority() {
    // The long lease guarantees attempts while it is held. The short one is contested until it expires.
    contest_after_data_loss(LONG_TTL, 4).await;
    contest_after_data_loss(Duration::from_secs(3), usize::MAX).await;
}

async fn contest_after_data_loss(ttl: Duration, max_attempts: usize) {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let (holder, other) = (locks(&nodes), locks(&nodes));
    warm_up(&holder).await;
    warm_up(&other).await;
    // Held on nodes 0 and 1 only; then 0 loses its data.
    nodes[2].kill();
    let guard = holder.lock(NAME).auto_extend(false).ttl(ttl).acquire().await.expect("two of three are up");
    nodes[2].restart(Restart::KeepData);
    nodes[0].restart(Restart::Empty);
    for _ in (0..max_attempts).take_while(|_| guard.is_held()) {
        let second = other.try_acquire(NAME).await;
        assert!(second.is_err() || !guard.is_held(), "two holders: {guard:?} and {second:?}");
        tokio::time::sleep(ms(100)).await;
    }
    let token = guard.token();
    if ttl == LONG_TTL {
        assert!(guard.is_held(), "{guard:?}");
        guard.release().await;
    }
    // The next holder gets the lock from the nodes that kept their data, with a larger token.
    let next = other.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("released or expired");
    assert!(next.token() > token);
}

/// An attempt that reached no node must not delay a later bootstrap.
#[live]
async fn a_client_that_reached_no_node_bootstraps_the_nodes_once_they_start() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    nodes.iter().for_each(RedisServer::kill);
    let error = locks.try_acquire(NAME).await.expect_err("nobody is there");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    nodes.iter().for_each(|node| node.restart(Restart::KeepData));
    locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("fresh nodes").release().await;
}

#[live]
async fn a_client_keeps_working_after_all_nodes_restart() {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let locks = locks(&nodes);
    let mut last_token = None;
    for _ in 0..3 {
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("all nodes are up");
        assert!(guard.token() > last_token);
        last_token = guard.token();
        nodes.each(|node| node.restart(Restart::KeepData));
        extend_with_retries(&guard, LONG_TTL).await;
        let released = guard.release().await;
        assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    }
}

#[live]
async fn killed_connections_come_back_by_themselves() {
    let nodes = Cluster::start(3);
    let (locks, waiter) = (locks(&nodes), locks(&nodes));
    warm_up(&locks).await;
    for _ in 0..10 {
        kill_connections(&nodes);
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the nodes are up");
        kill_connections(&nodes);
        extend_with_retries(&guard, LONG_TTL).await;
        assert_waiter_acquires(&nodes, &waiter, guard).await;
    }
}

fn kill_connections(nodes: &Cluster) {
    for kind in ["normal", "pubsub"] {
        nodes.each(|node| node.ask::<u64>(&["CLIENT", "KILL", "TYPE", kind, "SKIPME", "yes"]));
    }
}

/// Checks that a waiter gets the lock after the release, although its connections were killed.
async fn assert_waiter_acquires(nodes: &Cluster, waiter: &DistributedLock, guard: LockGuard) {
    let waiter = waiter.clone();
    let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, DEADLINE).await });
    tokio::time::sleep(ms(20)).await;
    kill_connections(nodes);
    let released = guard.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    let next = tokio::time::timeout(SHORT_DEADLINE, waiting).await.expect("the waiter hangs");
    next.expect("no panic").expect("free now").release().await;
}

#[live]
async fn a_connection_reset_during_a_request_costs_at_most_a_retry() {
    let proxied = ProxiedNodes::start(3);
    let locks = proxied.locks();
    warm_up(&locks).await;
    for _ in 0..10 {
        proxied.each_proxy(|proxy| proxy.hold_replies());
        let acquire = locks.clone();
        let acquire = tokio::spawn(async move { acquire.acquire_timeout(NAME, DEADLINE).await });
        eventually(SHORT_DEADLINE, || proxied.nodes.exists_anywhere(NAME)).await;
        // The nodes have granted the lock, but their replies are lost, so the outcome is unknown.
        proxied.each_proxy(|proxy| proxy.reset());
        proxied.each_proxy(|proxy| proxy.pass());
        let guard = tokio::time::timeout(SHORT_DEADLINE, acquire).await.expect("in time").expect("no panic");
        guard.expect("the nodes are up").release().await;
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert!(!proxied.nodes.exists_anywhere(NAME), "a key of the attempt whose answers were lost");
    }
}
