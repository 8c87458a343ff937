//! The index of leases and tombstones, which a rejoin reads.

use redfence_proto::node::lua::{INDEX, QUARANTINE};

use crate::live::joins::lock_until_node_votes;
use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, bootstrap, builder, diskless, hold_everywhere, ms, print_measurement,
    wait_for_all_nodes, wait_for_key_expiry,
};
use crate::live::support::{Cluster, Options, RedisServer, Restart, SHORT_DEADLINE, eventually_async, live};

#[live]
async fn ordinary_use_removes_the_names_of_expired_keys() {
    let nodes = diskless(3);
    let locks = builder(nodes.urls()).ttl(FOREVER).build().expect("a lock");
    let _held = hold_everywhere(&locks, &nodes, "held").await;
    // Nobody releases this lease.
    locks.lock(NAME).ttl(ms(300)).timeout(SHORT_DEADLINE).acquire_portable().await.expect("free");
    wait_for_key_expiry(&locks, &nodes).await;
    let names = |node: &RedisServer| node.ask::<Vec<String>>(&["ZRANGE", INDEX, "0", "-1"]);
    assert_eq!(names(&nodes[0]), ["held", NAME]);
    // Add more names of expired leases than one sweep reads.
    let add_expired = "for n = 1, 600 do redis.call('ZADD', KEYS[1], 0, 'expired/' .. n) end";
    nodes.iter().for_each(|node| node.ask::<()>(&["EVAL", add_expired, "1", INDEX]));

    // One grant in 256 is followed by a sweep.
    let mut grants = 0;
    while nodes.iter().any(|node| names(node) != ["held"]) {
        assert!(grants < 20_000, "{:?}", nodes.each(names));
        for _ in 0..100 {
            locks.try_acquire(&format!("work/{grants}")).await.expect("free").release().await;
            grants += 1;
        }
        wait_for_all_nodes(&locks).await;
    }
    print_measurement("index", "grants until 601 names were gone", grants);
}

#[live]
async fn single_grants_make_an_index_of_several_leases_a_skip_list() {
    let nodes = diskless(3);
    let locks = builder(nodes.urls()).ttl(FOREVER).build().expect("a lock");
    let names: Vec<_> = (0..8).map(|index| format!("held/{index}")).collect();
    let mut held = Vec::new();
    for name in &names {
        held.push(hold_everywhere(&locks, &nodes, name).await);
    }
    let mut grants = 0;
    while nodes.iter().any(|node| node.ask::<String>(&["OBJECT", "ENCODING", INDEX]) != "skiplist") {
        assert!(grants < 10_000, "no sweep has converted the index");
        locks.try_acquire(NAME).await.expect("free").release().await;
        // The grants for a node that lags would form a batch.
        wait_for_all_nodes(&locks).await;
        grants += 1;
    }
    for node in nodes.iter() {
        assert_eq!(node.ask::<Vec<String>>(&["ZRANGE", INDEX, "0", "-1"]), names);
    }
}

#[live]
async fn a_name_that_the_acl_denies_causes_a_quarantine_only_while_its_key_exists() {
    let options =
        Options::new().append_only(false).user("shop on >secret ~shop:* ~redfence:* allchannels +@all");
    let nodes = Cluster::with(3, &options);
    bootstrap(&nodes).await;
    let shop = builder(nodes.iter().map(|node| node.url_as("shop", "secret")))
        .prefix("shop:")
        .build()
        .expect("a lock");
    let billing = builder(nodes.urls()).ttl(LONG_TTL * 100).auto_join(false).build().expect("a lock");
    let (cart, mut last_token) = (shop.acquire_timeout("cart", SHORT_DEADLINE).await.expect("free"), 0);
    // An expired lock, and enough other data for several pages.
    let fill =
        "redis.call('ZADD', KEYS[1], 0, 'expired') for n = 1, 3000 do redis.call('SET', 'data' .. n, n) end";
    nodes.iter().for_each(|node| node.ask::<()>(&["EVAL", fill, "1", INDEX]));

    nodes[0].restart(Restart::Empty);
    lock_until_node_votes(&shop, &nodes[0], &mut last_token).await;
    assert_eq!(nodes[0].get("shop:cart"), Some(cart.owner().to_string()));
    assert!(!nodes[0].exists(QUARANTINE));

    let _held = hold_everywhere(&billing, &nodes, "held").await;
    nodes[1].restart(Restart::Empty);
    lock_until_node_votes(&shop, &nodes[1], &mut last_token).await;
    assert!(nodes[1].pttl(QUARANTINE) >= nodes[2].pttl("held"));

    nodes[0].restart(Restart::Empty);
    while !nodes[0].votes() {
        let _ = shop.try_acquire("order").await;
    }
    let advice = shop.admin().readiness().await.advice().expect("no quorum grants locks");
    assert!(advice.contains("its own namespace"), "{advice}");
}

/// The set-up of `docs/deployments.md` for applications that share nodes.
#[live]
async fn the_lock_of_another_namespace_causes_no_quarantine() {
    let options =
        Options::new().append_only(false).user("shop on >secret ~shop:* resetchannels &shop:* +@all");
    let nodes = Cluster::with(3, &options);
    let as_shop = nodes.iter().map(|node| node.url_as("shop", "secret"));
    let shop = builder(as_shop).namespace("shop:").build().expect("a lock");
    let billing = builder(nodes.urls()).namespace("billing:").ttl(LONG_TTL * 100).build().expect("a lock");
    let _held = billing.acquire_timeout("held", SHORT_DEADLINE).await.expect("free");
    shop.acquire_timeout("cart", SHORT_DEADLINE).await.expect("free").release().await;
    let all_grant = async || {
        let _ = shop.try_acquire("order").await;
        shop.admin().readiness().await.count(|node| node.as_ref().is_ok_and(|node| node.rejoin_in.is_none()))
            == 3
    };
    for node in nodes.iter() {
        eventually_async(SHORT_DEADLINE, all_grant).await;
        node.restart(Restart::Empty);
    }
    eventually_async(SHORT_DEADLINE, all_grant).await;
}
