//! Acquisition: quorums, outcomes and error messages (field reports, section A). Rules R1, R3, R8 of
//! `proto/safety.md`.

use std::assert_matches;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::Clock;
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{LockBuilder, Mode, ReleaseOutcome};

use crate::live::checker::{count_grants, nodes_holding, nodes_replying};
use crate::live::clock::TestClock;
use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, NODE_TIMEOUT, ProxiedNodes, builder, locks, ms, print_measurement, timed,
    warm_up, within_deadline,
};
use crate::live::support::{Cluster, DEADLINE, SHORT_DEADLINE, eventually, live, require_redis_7};

#[live(multi_thread)]
async fn b5_one_dead_node_of_three_stops_nothing_and_status_names_it() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    nodes[1].kill();
    // Once with existing connections, and once with new ones.
    for client in [client, locks(&nodes)] {
        let guard = client.try_acquire(NAME).await.expect("two of three are up");
        guard.extend(LONG_TTL * 2).await.expect("two of three are up");
        let status = client.inspect(NAME).await.expect("a name");
        let dead: Vec<_> =
            status.iter().filter(|node| node.answer.is_err()).map(|node| &node.address).collect();
        assert_eq!(dead, [&nodes[1].addr().to_string()], "{status:?}");
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    }
}

#[live(multi_thread)]
async fn b6_one_black_holed_node_does_not_slow_the_lock() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.builder().node_timeout(FOREVER).build().expect("a lock");
    warm_up(&client).await;
    proxied.proxies[2].black_hole();
    for i in 0..20 {
        let guard =
            within_deadline(client.try_acquire(&format!("{NAME}/{i}"))).await.expect("two of three answer");
        assert_eq!(within_deadline(guard.release()).await.outcome, ReleaseOutcome::Released);
    }
}

#[live]
async fn b6_two_black_holed_nodes_fail_with_no_quorum_within_the_deadline() {
    let proxied = ProxiedNodes::start(3);
    let clock = TestClock::start();
    let client = proxied.builder().clock(clock.clone()).build().expect("a lock");
    warm_up(&client).await;
    proxied.proxies[0].black_hole();
    proxied.proxies[2].black_hole();
    let (error, elapsed) = timed(within_deadline(client.try_acquire(NAME))).await;
    let error = error.expect_err("one node is no quorum");
    assert_matches!(error, AcquireError::NoQuorum { needed: 2, nodes: 3, .. });
    print_measurement("B6", "no quorum, node timeout 5s", elapsed);
    assert!(NODE_TIMEOUT - ms(50) < elapsed, "{elapsed:?}");
    assert_eq!(
        nodes_replying(&error, |reply| !matches!(reply, NodeAnswer::Granted { .. })),
        [0, 2],
        "{error}"
    );

    proxied.proxies[1].forget();
    let (started, wait) = (clock.now(), DEADLINE);
    let advance_clock = async {
        eventually(SHORT_DEADLINE, || count_grants(&proxied.proxies[1]) >= 1).await;
        clock.skip(NODE_TIMEOUT);
        eventually(SHORT_DEADLINE, || count_grants(&proxied.proxies[1]) >= 2).await;
        clock.skip((started + wait).since(clock.now() + ms(200)));
    };
    let request = client.lock(NAME).ttl(wait * 2).timeout(wait);
    let (error, ()) = tokio::join!(within_deadline(request.acquire()), advance_clock);
    assert_matches!(error, Err(AcquireError::NoQuorum { attempts: 2.., .. }));
    let elapsed = clock.now().since(started);
    assert!(wait <= elapsed, "{elapsed:?}");
}

#[live(multi_thread)]
async fn b7_an_attempt_slower_than_the_ttl_reports_the_durations() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.locks();
    warm_up(&client).await;
    proxied.each_proxy(|proxy| proxy.delay(Duration::ZERO, ms(700)));
    let error =
        client.lock(NAME).ttl(ms(300)).try_acquire().await.expect_err("the TTL is over before the answers");
    let AcquireError::ValidityExhausted { ttl, elapsed, drift, .. } = &error else { panic!("{error}") };
    assert_eq!((*ttl, *drift), (ms(300), ms(50)));
    assert!(*elapsed >= ms(250), "{elapsed:?}");
    let text = error.to_string();
    assert!(text.contains("too slow") && text.contains("300ms") && text.contains(&format!("{elapsed:.1?}")));
    assert!(error.is_retryable());

    proxied.each_proxy(|proxy| proxy.delay(Duration::ZERO, ms(50)));
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("a longer TTL is enough");
    guard.release().await;
}

#[live]
async fn b8_held_by_another_and_redis_down_are_different_errors() {
    let nodes = Cluster::start(3);
    let (client, rival) = (locks(&nodes), locks(&nodes));
    let guard = rival.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    let taken = client.try_acquire(NAME).await.expect_err("it is held");
    nodes.iter().for_each(|node| node.kill());
    let down = client.try_acquire(NAME).await.expect_err("all are down");
    assert_matches!(taken, AcquireError::Contended { .. });
    assert_matches!(down, AcquireError::NoQuorum { .. });
    assert!(taken.to_string().contains("held by another") && !down.to_string().contains("held by another"));
    drop(guard);
}

/// Needs min-replicas-to-write within scripts.
#[live(multi_thread, where_possible = require_redis_7)]
async fn b9_one_refusing_node_is_tolerated_and_two_fail_without_leaving_keys() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.locks();
    warm_up(&client).await;
    // First a node refuses connections, and then another refuses writes.
    proxied.proxies[0].cut();
    let guard = client.try_acquire(NAME).await.expect("two of three grant");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    proxied.proxies[0].pass();
    proxied.nodes[1].ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    // The client retries the unreachable node after a pause.
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("two of three grant");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);

    proxied.proxies[0].cut();
    let error = client.try_acquire(NAME).await.expect_err("one node is no quorum");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    let message = error.to_string();
    assert!(message.contains("NOREPLICAS"), "the node's error is missing: {message}");
    eventually(SHORT_DEADLINE, || !proxied.nodes.exists_anywhere(NAME)).await;
}

/// Commands that write application data under the lock's name, each with the expected error text.
const APPLICATION_DATA: [(&[&str], &str); 3] = [
    (&["RPUSH", NAME, "one", "two"], "is not a lock"),
    (&["HSET", NAME, "field", "value"], "is not a lock"),
    (&["SET", NAME, "a session"], "is not a lock"),
];

#[live(multi_thread)]
async fn b10_application_data_under_the_name_of_the_lock_stays_untouched() {
    let nodes = Cluster::start(3);
    warm_up(&locks(&nodes)).await;
    for (write, expected) in APPLICATION_DATA {
        nodes.each(|node| node.ask::<()>(write));
        let before = nodes.each(|node| node.snapshot()[NAME].clone());
        for mode in [Mode::Fenced, Mode::Classic] {
            let client = client_in_mode(&nodes, mode);
            // The error is permanent, so it is returned without waiting.
            let error =
                client.acquire_timeout(NAME, DEADLINE).await.expect_err("the key is the application's");
            assert_matches!(error, AcquireError::NotALock { .. }, "{mode:?} {write:?}: {error}");
            assert!(error.to_string().contains(expected) && !error.is_retryable(), "{error}");
            assert!(client.drain(SHORT_DEADLINE).await);

            let client = mode_builder(&nodes, mode).prefix("locks/").build().expect("a lock");
            let guard = client.try_acquire(NAME).await.expect("the prefix keeps them apart");
            assert!(nodes.exists_anywhere(&format!("locks/{NAME}")));
            assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
            assert!(client.drain(SHORT_DEADLINE).await);
        }
        assert_eq!(nodes.each(|node| node.snapshot()[NAME].clone()), before, "{write:?}");
        nodes.each(|node| node.ask::<()>(&["DEL", NAME]));
    }
    // A string with a TTL could be another client's lock, and is treated as one.
    nodes.each(|node| node.ask::<()>(&["SET", NAME, "a foreign value", "PX", "60000"]));
    for mode in [Mode::Fenced, Mode::Classic] {
        let error = client_in_mode(&nodes, mode).try_acquire(NAME).await.expect_err("another's");
        assert_matches!(error, AcquireError::Contended { .. }, "{mode:?}: {error}");
        assert_eq!(nodes.count_with(NAME, "a foreign value"), 3);
    }
}

#[live(multi_thread)]
async fn b10_application_data_at_one_node_does_not_stop_the_lock() {
    let nodes = Cluster::start(3);
    warm_up(&locks(&nodes)).await;
    for (write, _) in APPLICATION_DATA {
        nodes[1].ask::<()>(write);
        let before = nodes[1].snapshot()[NAME].clone();
        for mode in [Mode::Fenced, Mode::Classic] {
            let client = client_in_mode(&nodes, mode);
            let guard = client
                .acquire_timeout(NAME, SHORT_DEADLINE)
                .await
                .unwrap_or_else(|error| panic!("{mode:?}: {error}"));
            guard.extend(LONG_TTL * 2).await.unwrap_or_else(|error| panic!("{mode:?}: {error}"));
            assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
            assert!(client.drain(SHORT_DEADLINE).await);
        }
        assert_eq!(nodes[1].snapshot()[NAME], before, "{write:?}");
        nodes[1].ask::<()>(&["DEL", NAME]);
    }
}

#[live]
async fn b11_a_zero_timeout_always_acquires_a_free_lock() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    for i in 0..200 {
        let guard = match i % 2 {
            0 => client.acquire_timeout(NAME, Duration::ZERO).await,
            _ => client.try_acquire(NAME).await,
        };
        let guard = guard.unwrap_or_else(|error| panic!("try {i}: {error}"));
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released, "try {i}");
    }
}

#[live(multi_thread)]
async fn b12_max_attempts_is_exact_and_no_pause_follows_the_last() {
    let proxied = ProxiedNodes::start(3);
    let clock = TestClock::start();
    let client = proxied.builder().node_timeout(DEADLINE).clock(clock.clone()).build().expect("a lock");
    let rival = locks(&proxied.nodes);
    warm_up(&client).await;
    let holder = rival.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    proxied.each_proxy(|proxy| proxy.forget());
    clock.take_sleeps();
    let pause = Duration::from_secs(1);
    let acquiring = client.lock(NAME).max_attempts(3).backoff(pause, pause).acquire();
    let (error, elapsed) = timed(within_deadline(acquiring)).await;
    assert_matches!(error, Err(AcquireError::Contended { attempts: 3, .. }));
    print_measurement("B12", "three attempts, two pauses of 500ms to 1s", elapsed);
    let mut pauses = clock.take_sleeps();
    pauses.retain(|duration| (pause / 2..=pause).contains(duration));
    assert!(pauses.len() == 2 && pause <= elapsed, "{pauses:?} in {elapsed:?}");
    assert!(client.drain(SHORT_DEADLINE).await);
    assert_eq!(proxied.proxies.iter().map(count_grants).collect::<Vec<_>>(), [3, 3, 3]);
    drop(holder);
}

#[live(multi_thread)]
async fn b13_a_single_attempt_is_not_retried_and_returns_at_once() {
    let proxied = ProxiedNodes::start(3);
    let (client, rival) = (proxied.locks(), locks(&proxied.nodes));
    warm_up(&client).await;
    let holder = rival.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    // A limit of zero attempts is treated as one.
    for attempts in [1, 0] {
        proxied.each_proxy(|proxy| proxy.forget());
        let error =
            within_deadline(client.lock(NAME).max_attempts(attempts).backoff(FOREVER, FOREVER).acquire())
                .await;
        assert_matches!(error, Err(AcquireError::Contended { attempts: 1, .. }));
        assert!(client.drain(SHORT_DEADLINE).await);
        assert_eq!(proxied.proxies.iter().map(count_grants).collect::<Vec<_>>(), [1, 1, 1]);
    }
    drop(holder);
}

#[live(multi_thread)]
async fn b15_overlapping_node_lists_do_not_both_lock() {
    let nodes = Cluster::start(5);
    let urls = nodes.urls();
    let first = builder(&urls[..3]).build().expect("a lock");
    // Otherwise the second client would mistake its two new nodes for a data loss, and bootstrap again.
    let second = builder(&urls[2..]).restart_after_total_loss(false).build().expect("a lock");
    let guard = first.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    second.try_acquire(NAME).await.expect_err("it is held");
    // A free lock fails too: the nodes that only the second list has are non-voting.
    let error = second.try_acquire("another").await.expect_err("one vote is no quorum");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    assert_eq!(nodes_replying(&error, |reply| *reply == NodeAnswer::Empty), [1, 2], "{error}");
    assert!(guard.is_held() && nodes_holding(&nodes, &guard) >= 2);
}

/// Redis 6 lacks the setting `cluster-port`.
#[live(multi_thread, where_possible = require_redis_7)]
async fn b16_b17_shards_of_a_redis_cluster_are_refused_with_the_reason() {
    let shards = Cluster::shards(3);
    for mode in [Mode::Fenced, Mode::Classic] {
        let client = client_in_mode(&shards, mode);
        let error =
            client.acquire_timeout(NAME, DEADLINE).await.expect_err("these are not independent nodes");
        assert_matches!(error, AcquireError::Unusable { .. }, "{mode:?}: {error}");
        let shard = |reply: &NodeAnswer| matches!(reply, NodeAnswer::Failed(NodeError::ClusterShard(_)));
        assert!(nodes_replying(&error, shard).len() >= 2, "{mode:?}: {error}");
        assert!(error.to_string().contains("write redis+cluster://"), "{error}");
    }
    // A single shard is refused too, because the keys of one lock are in different slots.
    let single_shard = builder([shards[0].url()]).allow_weak_quorum(true).build().expect("a lock");
    let error = single_shard.acquire_timeout(NAME, DEADLINE).await.expect_err("not an independent node");
    assert_matches!(error, AcquireError::Unusable { .. });
    assert!(error.to_string().contains("write redis+cluster://"), "{error}");
}

#[live(multi_thread)]
async fn b17b_one_to_five_nodes_tolerate_exactly_a_minority_of_dead_nodes() {
    let proxied = ProxiedNodes::start(5);
    for (n, tolerated) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let urls = || proxied.proxies[..n].iter().map(|proxy| proxy.url());
        // Nodes record the cluster's size, so each list needs a new bootstrap.
        proxied.nodes.each(|node| node.ask::<()>(&["FLUSHALL"]));
        proxied.each_proxy(|proxy| proxy.pass());
        warm_up(&builder(urls()).allow_weak_quorum(true).build().expect("a lock")).await;
        for dead in 0..=n {
            proxied.each_proxy(|proxy| proxy.pass());
            proxied.proxies[..dead].iter().for_each(|proxy| proxy.cut());
            let client = builder(urls()).allow_weak_quorum(true).build().expect("a lock");
            let outcome = client.try_acquire(NAME).await;
            assert_eq!(outcome.is_ok(), dead <= tolerated, "{dead} of {n} dead: {outcome:?}");
            match outcome {
                Ok(guard) => assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released),
                Err(error) => assert_matches!(error, AcquireError::NoQuorum { .. }),
            }
            assert!(client.drain(SHORT_DEADLINE).await);
        }
    }
}

fn mode_builder(nodes: &Cluster, mode: Mode) -> LockBuilder {
    builder(nodes.urls()).mode(mode)
}

fn client_in_mode(nodes: &Cluster, mode: Mode) -> DistributedLock {
    mode_builder(nodes, mode).build().expect("a lock")
}
