//! Network conditions: connections that a firewall drops, lost replies, a change of runtime, servers that
//! start one by one, and load balancers.

use redfence::lock::report::NodeError;
use redfence_proto::node::keys::NODE_RECORD;

use crate::live::clock::TestClock;
use crate::live::setup::{
    NAME, ProxiedNodes, builder, hold_everywhere, ms, print_measurement, timed, warm_up, within_deadline,
};
use crate::live::support::{Cluster, DEADLINE, Proxy, Restart, SHORT_DEADLINE, eventually, live, soak};

#[live]
async fn an_acquisition_succeeds_on_connections_that_died_while_idle() {
    let cluster = ProxiedNodes::start(3);
    let clock = TestClock::start();
    // Half of the timeout detects the dead connection. The other half must outlast a stall.
    let locks = cluster.builder().node_timeout(ms(7_000)).clock(clock.clone()).build().expect("a lock");
    warm_up(&locks).await;
    let mut times = Vec::new();
    for _ in 0..soak(1, 3) {
        clock.skip(ms(1_200));
        cluster.each_proxy(Proxy::abandon);
        let (guard, time) = timed(locks.try_acquire(NAME)).await;
        guard.expect("all nodes are up").release().await;
        times.push(time);
        assert!(locks.drain(SHORT_DEADLINE).await);
    }
    print_measurement("links", "an acquisition on connections that were dropped silently took", &times);
}

#[live]
async fn a_grant_whose_reply_was_lost_is_retried_with_a_new_owner() {
    let (cluster, clock) = (ProxiedNodes::start(1), TestClock::start());
    let builder = cluster.builder().allow_weak_quorum(true).node_timeout(ms(60_000)).ttl(ms(600_000));
    let (locks, node) = (builder.clock(clock.clone()).build().expect("a lock"), &cluster.nodes[0]);
    locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free").release().await;

    cluster.each_proxy(Proxy::drop_replies);
    clock.skip(ms(1_200));
    let acquiring = tokio::spawn(async move { locks.lock(NAME).max_attempts(1).await });
    eventually(SHORT_DEADLINE, || node.exists(NAME)).await;
    let first_owner: String = node.ask(&["GET", NAME]);
    cluster.each_proxy(Proxy::pass);
    let owner = within_deadline(acquiring).await.expect("no panic").expect("free").keep().owner().to_string();
    assert_ne!(owner, first_owner, "only the reply to a grant is a vote");
    assert_eq!(node.ask::<String>(&["GET", NAME]), owner);
}

#[live]
async fn a_grant_that_is_denied_halfway_leaves_no_key() {
    let nodes = Cluster::start(1);
    let locks = builder(nodes.urls()).allow_weak_quorum(true).ttl(ms(600_000)).build().expect("a lock");
    locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free").release().await;

    nodes[0].ask::<()>(&["ACL", "SETUSER", "default", "-hset"]);
    let error = locks.try_acquire(NAME).await.expect_err("the counter cannot be raised");
    assert!(error.to_string().contains("denied"), "{error}");
    eventually(SHORT_DEADLINE, || !nodes[0].exists(NAME)).await;
}

#[live]
async fn a_repeated_grant_has_a_new_token_although_the_first_failed_halfway() {
    let (cluster, clock) = (ProxiedNodes::start(1), TestClock::start());
    let builder = cluster.builder().allow_weak_quorum(true).node_timeout(ms(60_000)).ttl(ms(600_000));
    let (locks, node) = (builder.clock(clock.clone()).build().expect("a lock"), &cluster.nodes[0]);
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let earlier = guard.token();
    guard.release().await;

    // The grant sets its key, cannot raise the counter, and its error is lost with the connection.
    node.ask::<()>(&["ACL", "SETUSER", "default", "-hset"]);
    cluster.each_proxy(Proxy::drop_replies);
    clock.skip(ms(1_200));
    let acquiring = tokio::spawn(async move { locks.lock(NAME).ttl(ms(900_000)).timeout(DEADLINE).await });
    eventually(SHORT_DEADLINE, || node.exists(NAME)).await;
    node.ask::<()>(&["ACL", "SETUSER", "default", "+hset"]);
    cluster.each_proxy(Proxy::pass);
    assert!(within_deadline(acquiring).await.expect("no panic").expect("free").token() > earlier);
    assert_eq!(node.ask::<u64>(&["HGET", NODE_RECORD, "ttl"]), 900_000, "a quarantine must cover this lease");
}

#[live]
fn one_client_works_in_successive_runtimes() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).build().expect("a lock");
    for round in 0..6 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let guard = locks.try_acquire(NAME).await;
            // The first attempt may fail while the new nodes bootstrap.
            let guard = match (round, guard) {
                (0, Err(_)) => locks.acquire_timeout(NAME, SHORT_DEADLINE).await,
                (_, guard) => guard,
            };
            guard.unwrap_or_else(|error| panic!("round {round}: {error}")).release().await;
        });
    }
}

#[live]
async fn the_lock_works_soon_after_the_last_new_node_is_up() {
    let nodes = Cluster::start(3);
    nodes.iter().for_each(|node| node.kill());
    let locks = builder(nodes.urls()).build().expect("a lock");
    let waiting = tokio::spawn(async move { locks.acquire_timeout(NAME, DEADLINE).await });
    for node in nodes.iter() {
        tokio::time::sleep(ms(700)).await;
        node.restart(Restart::Empty);
    }
    within_deadline(waiting).await.expect("no panic").expect("all nodes are up").release().await;
}

/// Each address leads to one of two servers, as behind a load balancer.
#[live]
async fn a_load_balancer_in_front_of_two_servers_is_detected() {
    let (original, other) = (Cluster::start(3), Cluster::start(3));
    let proxies = Proxy::before_each(&original);
    let urls = || proxies.iter().map(Proxy::url);
    let first = builder(urls()).build().expect("a lock");
    // The one node that both clients reach must have recorded the TTL.
    warm_up(&first).await;
    let held = hold_everywhere(&first, &original, NAME).await;
    // The next client reaches other servers at two of the three addresses.
    for (proxy, server) in proxies.iter().zip(other.iter()).take(2) {
        proxy.redirect(server);
    }
    let second = builder(urls()).build().expect("a lock");
    let refused = second.acquire_timeout(NAME, ms(800)).await.expect_err("two holders");
    assert!(held.is_held(), "{refused}");

    // Once the other servers form their own cluster, an inspection reports the mix.
    let other_client = builder(other.urls()).max_rejoin_wait(ms(500)).build().expect("a lock");
    other_client.acquire_timeout("else", SHORT_DEADLINE).await.expect("free").release().await;
    let report = builder(urls()).build().expect("a lock").inspect(NAME).await.expect("a name");
    let foreign_nodes =
        report.iter().filter(|node| matches!(node.answer, Err(NodeError::OtherCluster))).count();
    assert_eq!(foreign_nodes, 1, "{report:?}");
}
