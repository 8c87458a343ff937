//! Connections in the field: forgotten by a firewall, used from a second runtime, opened to servers that
//! come up one after the other, or to a balancer.

use redfence::lock::report::NodeError;
use redfence_proto::scripts::NODE_RECORD;

use crate::live::checker::soak;
use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG, NAME, Proxied, SOON, builder, hold_everywhere, measured, ms, soon, timed, warm,
};
use crate::live::support::{Cluster, Live, Proxy, Restart, eventually, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        sync:
            one_handle_serves_one_runtime_after_the_other;
        current_thread:
            connections_that_died_while_idle_cost_no_acquisition,
            a_key_whose_grant_reply_was_lost_is_no_vote_and_costs_no_acquisition,
            a_grant_that_is_denied_halfway_leaves_no_key,
            a_repeated_grant_has_a_new_token_although_the_first_failed_halfway,
            the_lock_works_soon_after_the_last_new_node_is_up,
            a_balancer_before_two_servers_is_found_out
    ]
}

async fn connections_that_died_while_idle_cost_no_acquisition() {
    let cluster = Proxied::start(3);
    let clock = TestClock::start();
    // Half of the timeout detects the dead connection. The other half must outlast a stall.
    let locks = cluster.builder().node_timeout(ms(7_000)).clock(clock.clone()).build().expect("a lock");
    warm(&locks).await;
    let mut times = Vec::new();
    for _ in 0..soak(1, 3) {
        clock.skip(ms(1_200));
        cluster.all(Proxy::abandon);
        let (guard, time) = timed(locks.try_acquire(NAME)).await;
        guard.expect("all nodes are up").release().await;
        times.push(time);
        assert!(locks.drain(SOON).await);
    }
    measured("links", "an acquisition on connections that were dropped silently took", &times);
}

async fn a_key_whose_grant_reply_was_lost_is_no_vote_and_costs_no_acquisition() {
    let (cluster, clock) = (Proxied::start(1), TestClock::start());
    let builder = cluster.builder().allow_weak_quorum(true).node_timeout(ms(60_000)).ttl(ms(600_000));
    let (locks, node) = (builder.clock(clock.clone()).build().expect("a lock"), &cluster.nodes[0]);
    locks.acquire_timeout(NAME, SOON).await.expect("free").release().await;

    cluster.all(Proxy::drop_replies);
    clock.skip(ms(1_200));
    let acquiring = tokio::spawn(async move { locks.lock(NAME).max_attempts(1).await });
    eventually(SOON, || node.exists(NAME)).await;
    let unheard: String = node.ask(&["GET", NAME]);
    cluster.all(Proxy::pass);
    let owner = soon(acquiring).await.expect("no panic").expect("free").keep().owner().to_string();
    assert_ne!(owner, unheard, "only the reply to a grant is a vote");
    assert_eq!(node.ask::<String>(&["GET", NAME]), owner);
}

async fn a_grant_that_is_denied_halfway_leaves_no_key() {
    let nodes = Cluster::start(1);
    let locks = builder(nodes.urls()).allow_weak_quorum(true).ttl(ms(600_000)).build().expect("a lock");
    locks.acquire_timeout(NAME, SOON).await.expect("free").release().await;

    nodes[0].ask::<()>(&["ACL", "SETUSER", "default", "-hset"]);
    let error = locks.try_acquire(NAME).await.expect_err("the counter cannot be raised");
    assert!(error.to_string().contains("denied"), "{error}");
    eventually(SOON, || !nodes[0].exists(NAME)).await;
}

async fn a_repeated_grant_has_a_new_token_although_the_first_failed_halfway() {
    let (cluster, clock) = (Proxied::start(1), TestClock::start());
    let builder = cluster.builder().allow_weak_quorum(true).node_timeout(ms(60_000)).ttl(ms(600_000));
    let (locks, node) = (builder.clock(clock.clone()).build().expect("a lock"), &cluster.nodes[0]);
    let guard = locks.acquire_timeout(NAME, SOON).await.expect("free");
    let earlier = guard.token();
    guard.release().await;

    // The grant sets its key, cannot raise the counter, and its error is lost with the connection.
    node.ask::<()>(&["ACL", "SETUSER", "default", "-hset"]);
    cluster.all(Proxy::drop_replies);
    clock.skip(ms(1_200));
    let acquiring = tokio::spawn(async move { locks.lock(NAME).ttl(ms(900_000)).timeout(LONG).await });
    eventually(SOON, || node.exists(NAME)).await;
    node.ask::<()>(&["ACL", "SETUSER", "default", "+hset"]);
    cluster.all(Proxy::pass);
    assert!(soon(acquiring).await.expect("no panic").expect("free").token() > earlier);
    assert_eq!(node.ask::<u64>(&["HGET", NODE_RECORD, "ttl"]), 900_000, "a quarantine must cover this lease");
}

fn one_handle_serves_one_runtime_after_the_other() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).build().expect("a lock");
    for round in 0..6 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let guard = locks.try_acquire(NAME).await;
            // The first one meets new nodes, which join.
            let guard = match (round, guard) {
                (0, Err(_)) => locks.acquire_timeout(NAME, SOON).await,
                (_, guard) => guard,
            };
            guard.unwrap_or_else(|error| panic!("round {round}: {error}")).release().await;
        });
    }
}

async fn the_lock_works_soon_after_the_last_new_node_is_up() {
    let nodes = Cluster::start(3);
    nodes.iter().for_each(|node| node.kill());
    let locks = builder(nodes.urls()).build().expect("a lock");
    let waiting = tokio::spawn(async move { locks.acquire_timeout(NAME, LONG).await });
    for node in nodes.iter() {
        tokio::time::sleep(ms(700)).await;
        node.restart(Restart::Empty);
    }
    soon(waiting).await.expect("no panic").expect("all nodes are up").release().await;
}

/// Every address leads to one of two servers, as a balancer would have it.
async fn a_balancer_before_two_servers_is_found_out() {
    let (one, other) = (Cluster::start(3), Cluster::start(3));
    let proxies = Proxy::before_each(&one);
    let urls = || proxies.iter().map(Proxy::url);
    let first = builder(urls()).build().expect("a lock");
    // The one node that both clients reach must have recorded the TTL.
    warm(&first).await;
    let held = hold_everywhere(&first, &one, NAME).await;
    // The next client is led elsewhere at two addresses of three.
    for (proxy, server) in proxies.iter().zip(other.iter()).take(2) {
        proxy.redirect(server);
    }
    let second = builder(urls()).build().expect("a lock");
    let refused = second.acquire_timeout(NAME, ms(800)).await.expect_err("two holders");
    assert!(held.is_held(), "{refused}");

    // Where the others were a cluster of their own before, whoever looks is told.
    let own = builder(other.urls()).max_rejoin_wait(ms(500)).build().expect("a lock");
    own.acquire_timeout("else", SOON).await.expect("free").release().await;
    let seen = builder(urls()).build().expect("a lock").inspect(NAME).await.expect("a name");
    let strangers = seen.iter().filter(|node| matches!(node.answer, Err(NodeError::OtherCluster))).count();
    assert_eq!(strangers, 1, "{seen:?}");
}
