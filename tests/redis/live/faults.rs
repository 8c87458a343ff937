//! Basic locking, also with nodes that are dead, frozen or non-voting. Rules R1, R10 of `proto/safety.md`.

use std::assert_matches;

use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::Owner;

use crate::live::checker::{TtlBounds, nodes_holding, nodes_replying};
use crate::live::setup::{
    LONG_TTL, NAME, bootstrap, builder, locks, ms, trust_restarts, wait_for_all_nodes, warm_up,
};
use crate::live::support::{Cluster, Condition, Restart, SHORT_DEADLINE, eventually, live};

#[live]
async fn a_lock_is_acquired_and_released() {
    let nodes = Cluster::start(5);
    let (client, rival) = (locks(&nodes), locks(&nodes));
    let guard = client.try_acquire(NAME).await.expect("the lock is free");
    assert!(guard.is_held() && guard.remaining() < LONG_TTL);
    // Three grants suffice, but the request goes to all five nodes.
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 5).await;

    let error = rival.try_acquire(NAME).await.expect_err("the lock is held");
    assert_matches!(error, AcquireError::Contended { .. });
    let taken = nodes_replying(&error, |reply| matches!(reply, NodeAnswer::Taken { remaining: Some(_) }));
    assert!(taken.len() >= 3, "{error}");
    assert!(rival.drain(SHORT_DEADLINE).await);
    assert_eq!(nodes_holding(&nodes, &guard), 5, "a refused attempt has touched the keys");

    let (first, lease) = (guard.token(), guard.lease().clone());
    let released = guard.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    assert_eq!(lease.lost_reason(), Some(LostReason::Released));
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
    let guard = rival.try_acquire(NAME).await.expect("the lock is free again");
    assert!(guard.token() > first, "{:?} after {first:?}", guard.token());
}

#[live]
async fn an_expired_lock_can_be_acquired_by_another_client() {
    let nodes = Cluster::start(3);
    let (client, rival) = (locks(&nodes), locks(&nodes));
    warm_up(&client).await;
    let ttl = ms(1_500);
    let ttl_bounds = TtlBounds::start(ttl);
    let guard = client.lock(NAME).auto_extend(false).ttl(ttl).acquire().await.expect("the lock is free");
    let next = rival.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the keys end with their TTL");
    assert_eq!(guard.lost_reason(), Some(LostReason::Expired), "both believe to hold the lock");
    assert!(ttl_bounds.has_expired(), "a key ended before its TTL");
    assert!(next.token() > guard.token());
    // The expired holder's release does not affect its successor.
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(next.is_held() && nodes_holding(&nodes, &next) >= 2);
}

#[live]
async fn a_foreign_release_is_refused() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    let report = locks(&nodes).release_owner(NAME, Owner::from_bits(7)).await.expect("a name");
    assert_eq!(report.count(|reply| *reply == NodeAnswer::NotMine), 3, "{report}");
    assert_eq!(nodes_holding(&nodes, &guard), 3);
    let report = locks(&nodes).release_owner(NAME, guard.owner()).await.expect("a name");
    assert_eq!(report.count(|reply| *reply == NodeAnswer::Released), 3, "{report}");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
}

#[live(multi_thread)]
async fn an_extension_raises_the_ttl_of_the_keys() {
    let nodes = Cluster::start(5);
    let client = locks(&nodes);
    warm_up(&client).await;
    let guard =
        client.lock(NAME).auto_extend(false).ttl(ms(20_000)).acquire().await.expect("the lock is free");
    let (token, before) = (guard.token(), guard.valid_until());
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 5).await;
    let ttl_bounds = TtlBounds::start(LONG_TTL);
    let remaining = guard.extend(LONG_TTL).await.expect("all nodes are up");
    assert!(ms(20_000) < remaining && remaining < LONG_TTL, "{remaining:?}");
    assert!(guard.valid_until() > before && guard.token() == token);
    eventually(SHORT_DEADLINE, || nodes.pttl(NAME).iter().all(|remaining| *remaining > Some(20_000))).await;
    assert_eq!(ttl_bounds.check(&nodes, NAME), 5);
    // A TTL below the remaining one changes nothing.
    guard.extend(ms(1_000)).await.expect("all nodes are up");
    assert_eq!(ttl_bounds.check(&nodes, NAME), 5);
    guard.release().await;
    assert!(client.drain(SHORT_DEADLINE).await && !nodes.exists_anywhere(NAME));
}

/// A client that never starts a join, so non-voting nodes stay non-voting.
fn without_joins(nodes: &Cluster) -> DistributedLock {
    builder(nodes.urls()).auto_join(false).build().expect("a lock")
}

/// Acquires, extends, excludes a rival and releases, on the nodes that remain.
async fn assert_lock_works(client: &DistributedLock, nodes: &Cluster, case: &str) {
    // Allow retries: every remaining node is needed, and one may still hold a late grant.
    let acquired = client.acquire_timeout(NAME, SHORT_DEADLINE).await;
    let guard = acquired.unwrap_or_else(|error| panic!("{case}: {error}"));
    guard.extend(LONG_TTL * 2).await.unwrap_or_else(|error| panic!("{case}: {error}"));
    assert!(guard.remaining() > LONG_TTL && nodes_holding(nodes, &guard) >= 3, "{case}: {guard:?}");
    let rival = without_joins(nodes);
    let error = rival.try_acquire(NAME).await.expect_err("it is held");
    assert_matches!(error, AcquireError::Contended { .. }, "{case}: {error}");
    // A late request of the rival would be granted after the release. A frozen node blocks a drain.
    if nodes.iter().all(|node| node.condition() != Condition::Stopped) {
        assert!(rival.drain(SHORT_DEADLINE).await);
    }
    let released = guard.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{case}: {}", released.report);
}

#[live(multi_thread)]
async fn one_and_two_of_five_nodes_dead_do_not_stop_the_lock() {
    let nodes = Cluster::start(5);
    trust_restarts(&nodes).await;
    let client = locks(&nodes);
    warm_up(&client).await;
    nodes[0].kill();
    assert_lock_works(&client, &nodes, "one dead").await;
    nodes[3].kill();
    assert_lock_works(&client, &nodes, "two dead").await;
    nodes[1].kill();
    let error = client.try_acquire(NAME).await.expect_err("two nodes are no quorum");
    assert_matches!(error, AcquireError::NoQuorum { needed: 3, nodes: 5, .. });
    assert_eq!(nodes_replying(&error, |reply| matches!(reply, NodeAnswer::Failed(_))), [0, 1, 3]);
    nodes[0].restart(Restart::KeepData);
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("three nodes are up");
    guard.release().await;
}

#[live(multi_thread)]
async fn one_and_two_of_five_nodes_hung_do_not_stop_the_lock() {
    let nodes = Cluster::start(5);
    let client = locks(&nodes);
    warm_up(&client).await;
    nodes[0].stop();
    assert_lock_works(&client, &nodes, "one hung").await;
    nodes[3].stop();
    assert_lock_works(&client, &nodes, "two hung").await;
    nodes[1].stop();
    let error = client.try_acquire(NAME).await.expect_err("two nodes are no quorum");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    assert_eq!(
        nodes_replying(&error, |reply| !matches!(reply, NodeAnswer::Granted { .. })),
        [0, 1, 3],
        "{error}"
    );
    for index in [0, 1, 3] {
        nodes[index].cont();
    }
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("all nodes answer again");
    guard.release().await;
    assert!(client.drain(SHORT_DEADLINE).await);
    // The rival's request reached the frozen nodes only after they resumed, and is still being released.
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}

#[live(multi_thread)]
async fn one_and_two_of_five_nodes_wiped_do_not_vote_and_do_not_stop_the_lock() {
    let nodes = Cluster::start(5);
    bootstrap(&nodes).await;
    let client = without_joins(&nodes);
    warm_up(&client).await;
    for (index, case) in [(0, "one empty"), (3, "two empty")] {
        nodes[index].restart(Restart::Empty);
        assert_lock_works(&client, &nodes, case).await;
        assert_lock_works(&without_joins(&nodes), &nodes, case).await;
        assert!(!nodes[index].votes(), "{case}: it votes without a rejoin");
    }
    wait_for_all_nodes(&client).await;
    // A quorum is a majority of all five nodes, not of the voters, so one more failure stops the lock.
    nodes[4].kill();
    let error = client.try_acquire(NAME).await.expect_err("two votes are no quorum");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    assert_eq!(nodes_replying(&error, |reply| *reply == NodeAnswer::Empty), [0, 3]);
}

#[live(multi_thread)]
async fn three_of_five_nodes_wiped_are_an_error_that_names_them() {
    let nodes = Cluster::start(5);
    // With this setting, the operator decides what happens after a majority has lost its counters.
    let build = || builder(nodes.urls()).restart_after_total_loss(false).build().expect("a lock");
    warm_up(&build()).await;
    for index in [1, 2, 4] {
        nodes[index].restart(Restart::Empty);
    }
    for client in [build(), build()] {
        let error = client.try_acquire(NAME).await.expect_err("two votes are no quorum");
        assert_matches!(error, AcquireError::NoQuorum { .. });
        assert_eq!(nodes_replying(&error, |reply| *reply == NodeAnswer::Empty), [1, 2, 4]);
        for index in [1, 2, 4] {
            assert!(error.to_string().contains(&nodes[index].addr().to_string()), "{error}");
            assert!(!nodes[index].exists("redfence:node"), "an empty node is left alone");
        }
        assert!(client.drain(SHORT_DEADLINE).await && !nodes.exists_anywhere(NAME));
    }
}
