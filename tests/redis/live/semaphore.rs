//! A semaphore admits at most its number of holders, and serves waiters in order (`R18`).

use std::assert_matches;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence::{DistributedLock, LockGuard};
use redfence_proto::primitives::semaphore::{permit_name, queue_name};
use redfence_proto::wait::waitlist::scripts::LIST_PREFIX;
use tokio::task::JoinHandle;

use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG_TTL, NAME, ProxiedNodes, bootstrap, builder, diskless, locks, ms, wait_for_all_nodes, warm_up,
};
use crate::live::support::{Cluster, DEADLINE, Proxy, Restart, SHORT_DEADLINE, eventually, live};

async fn take_permit(locks: &DistributedLock, permits: u32) -> LockGuard {
    let guard = locks.semaphore(NAME, permits).timeout(SHORT_DEADLINE).acquire().await.expect("a permit");
    wait_for_all_nodes(locks).await;
    guard
}

async fn assert_full(locks: &DistributedLock, permits: u32) {
    let refused = locks.semaphore(NAME, permits).try_acquire().await;
    assert_matches!(&refused, Err(AcquireError::Contended { resource, .. }) if resource == NAME);
}

/// Starts waiters that only notifications can wake. Each starts after the previous one is queued.
async fn start_waiters(nodes: &Cluster, permits: u32, count: u64) -> Vec<JoinHandle<LockGuard>> {
    let (queue, mut all) = (queue_name(NAME), Vec::new());
    let list = format!("{LIST_PREFIX}{queue}");
    for ahead in 0..count {
        let request = locks(nodes).semaphore(NAME, permits).backoff(DEADLINE * 2, DEADLINE * 2);
        all.push(tokio::spawn(async move { request.timeout(DEADLINE).acquire().await.expect("its turn") }));
        let is_queued =
            |node: &_| crate::live::support::RedisServer::ask::<u64>(node, &["ZCARD", &list]) == ahead;
        eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.exists(&queue) && is_queued(node))).await;
    }
    all
}

async fn wait_for_permit(waiter: JoinHandle<LockGuard>) -> LockGuard {
    tokio::time::timeout(SHORT_DEADLINE, waiter).await.expect("woken").expect("no panic")
}

#[live]
async fn s1_three_clients_that_each_miss_another_node_share_two_permits() {
    let nodes = diskless(3);
    bootstrap(&nodes).await;
    let mut held = Vec::new();
    for missing in 0..3 {
        let proxies = Proxy::before_each(&nodes);
        proxies[missing].cut();
        let client = builder(proxies.iter().map(Proxy::url)).build().expect("a lock");
        held.push((client.semaphore(NAME, 2).try_acquire().await, proxies));
    }
    let permits: Vec<_> =
        held.iter().map(|(guard, _)| guard.as_ref().ok().and_then(|guard| guard.permit())).collect();
    assert_eq!(permits, [Some(0), Some(1), None]);
}

#[live]
async fn s2_a_client_whose_clock_is_ahead_evicts_nobody() {
    let nodes = diskless(3);
    let holder = locks(&nodes);
    let guards = [take_permit(&holder, 2).await, take_permit(&holder, 2).await];
    let clock = TestClock::start();
    clock.skip(LONG_TTL * 2);
    assert_full(&builder(nodes.urls()).clock(clock).build().expect("a lock"), 2).await;
    for guard in guards {
        guard.extend(LONG_TTL).await.expect("still held");
    }
}

#[live]
async fn s3_a_short_ttl_shortens_no_other_permit() {
    let nodes = diskless(3);
    let client = locks(&nodes);
    let long = take_permit(&client, 2).await;
    let short = client
        .semaphore(NAME, 2)
        .ttl(ms(500))
        .timeout(SHORT_DEADLINE)
        .acquire()
        .await
        .expect("a permit")
        .keep();
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(short.resource())).await;
    let remaining_ttls = nodes.pttl(long.resource());
    assert!(
        remaining_ttls.iter().flatten().filter(|remaining_ms| **remaining_ms > 30_000).count() >= 2,
        "{remaining_ttls:?}"
    );
    assert_eq!(take_permit(&client, 2).await.permit(), short.permit());
}

#[live]
async fn s4_a_dead_holders_permit_returns_and_a_working_one_stays() {
    let nodes = diskless(3);
    let (client, ttl) = (locks(&nodes), ms(4_000));
    let request = || client.semaphore(NAME, 2).ttl(ttl).timeout(SHORT_DEADLINE);
    let working = request().auto_extend(true).acquire().await.expect("a permit");
    let dead = request().acquire().await.expect("a permit").keep();
    let next = take_permit(&locks(&nodes), 2).await;
    assert!(next.permit() == dead.permit() && next.token() > dead.token() && !dead.is_held());
    assert!(working.is_held());
    assert_full(&client, 2).await;
}

#[live]
async fn s5_releasing_a_lost_permit_adds_no_capacity() {
    let nodes = diskless(3);
    let client = locks(&nodes);
    let (lost, _other) = (take_permit(&client, 2).await, take_permit(&client, 2).await);
    nodes.each(|node| node.ask::<u64>(&["DEL", lost.resource()]));
    let successor = take_permit(&client, 2).await;
    assert!(lost.extend(LONG_TTL).await.is_err());
    assert_eq!(lost.lost().await, LostReason::QuorumGone);
    let owner = lost.owner();
    assert_eq!(lost.release().await.outcome, ReleaseOutcome::NotHeld);
    for index in 0..3 {
        client.release_owner(&permit_name(NAME, index), owner).await.expect("a name");
    }
    assert_full(&client, 2).await;
    successor.extend(LONG_TTL).await.expect("still held");
}

#[live]
async fn s6_simultaneous_releases_wake_as_many_waiters() {
    let nodes = diskless(3);
    let holder = locks(&nodes);
    let guards = join_all((0..5).map(|_| take_permit(&holder, 5))).await;
    let waiting = start_waiters(&nodes, 5, 5).await;
    join_all(guards.into_iter().map(LockGuard::release)).await;
    let guards = join_all(waiting.into_iter().map(wait_for_permit)).await;
    assert_eq!(
        BTreeSet::from_iter(guards.iter().filter_map(|guard| guard.permit())),
        BTreeSet::from_iter(0..5)
    );
}

#[live]
async fn s7_another_size_is_an_error_and_a_wiped_node_adds_no_permit() {
    let nodes = diskless(3);
    bootstrap(&nodes).await;
    let client = locks(&nodes);
    let guards = [take_permit(&client, 2).await, take_permit(&client, 2).await];
    for ours in [1, 3] {
        let mismatch = AcquireError::PermitsMismatch { resource: NAME.into(), ours, theirs: 2 };
        assert_eq!(client.semaphore(NAME, ours).try_acquire().await.err().as_ref(), Some(&mismatch));
        assert_eq!(client.semaphore(NAME, ours).acquire().await.err(), Some(mismatch));
    }
    nodes[0].restart(Restart::Empty);
    assert_full(&locks(&nodes), 2).await;
    join_all(guards.map(LockGuard::release)).await;
    assert_eq!(take_permit(&client, 3).await.permit(), Some(0), "an idle semaphore can be resized");
}

#[live]
async fn waiters_are_served_in_order_and_a_holder_that_asks_again_is_last() {
    let nodes = diskless(3);
    let holder = locks(&nodes);
    let (_kept, guard) = (take_permit(&holder, 2).await, take_permit(&holder, 2).await);
    let waiting = start_waiters(&nodes, 2, 4).await;
    let mut last_token = guard.token();
    let repeater = tokio::spawn(async move {
        guard.release().await;
        take_permit(&holder, 2).await
    });
    for waiter in waiting.into_iter().chain([repeater]) {
        let guard = wait_for_permit(waiter).await;
        assert!(guard.token() > last_token);
        last_token = guard.token();
    }
}

#[live]
async fn the_last_of_many_permits_takes_one_read_and_one_attempt() {
    let proxied = ProxiedNodes::start(3);
    let (holder, client) = (locks(&proxied.nodes), proxied.locks());
    warm_up(&client).await;
    let mut guards = Vec::new();
    for _ in 0..99 {
        guards.push(take_permit(&holder, 100).await);
    }
    proxied.each_proxy(|proxy| proxy.forget());
    // The commands of the read arrive before any reply has left, so they are one round trip.
    proxied.each_proxy(|proxy| proxy.hold_replies());
    let acquiring =
        tokio::spawn(async move { client.semaphore(NAME, 100).timeout(SHORT_DEADLINE).acquire().await });
    eventually(SHORT_DEADLINE, || proxied.proxies.iter().all(|proxy| proxy.requests_of("GET") == 102)).await;
    proxied.each_proxy(|proxy| proxy.pass());
    let guard = acquiring.await.expect("no panic").expect("one is left");
    assert_eq!(guard.permit(), Some(99));
    assert!(
        proxied
            .proxies
            .iter()
            .all(|proxy| proxy.requests_of("GET") == 102 && proxy.requests_of("EVALSHA") <= 1)
    );
}

#[live]
async fn simultaneous_callers_that_do_not_wait_take_every_permit() {
    let nodes = diskless(3);
    let clients: Vec<_> = (0..12).map(|_| locks(&nodes)).collect();
    for client in &clients {
        warm_up(client).await;
    }
    for round in 0..10 {
        let name = format!("{NAME}/{round}");
        let results = join_all(clients.iter().map(|client| client.semaphore(&name, 5).try_acquire())).await;
        let refused = results.iter().filter(|result| matches!(result, Err(AcquireError::Contended { .. })));
        assert_eq!((results.iter().flatten().count(), refused.count()), (5, 7), "{results:?}");
    }
}

#[live]
async fn sizes_and_names_that_cannot_work_are_refused() {
    let client = builder(["redis://127.0.0.1:1"]).allow_weak_quorum(true).build().expect("a lock");
    for given in [0, 1_025] {
        let error = client.semaphore(NAME, given).acquire().await.err();
        assert_eq!(error, Some(ConfigError::Permits { given, max: 1_024 }.into()));
    }
    assert_eq!(client.semaphore("", 2).acquire().await.err(), Some(ConfigError::EmptyResource.into()));
    let long = client.semaphore("x".repeat(1_020), 2).try_acquire().await;
    assert_matches!(long, Err(AcquireError::Config(ConfigError::LongResource { .. })));
}
