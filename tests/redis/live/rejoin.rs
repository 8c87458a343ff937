//! A minority of the nodes restarts, and rejoins with the leases and tombstones of the others (R15, R21).

use std::collections::BTreeSet;

use redfence::lock::ReleaseOutcome;
use redfence::lock::report::NodeAnswer;
use redfence_proto::node::lua::{QUARANTINE, TOMBSTONE_PREFIX};

use crate::live::checker::nodes_holding;
use crate::live::joins::lock_until_node_votes;
use crate::live::nodes_restart::extend_with_retries;
use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, ProxiedNodes, assert_held, bootstrap, builder, diskless, epoch, hold_everywhere,
    locks, ms, print_measurement, timed, warm_up, within_deadline,
};
use crate::live::support::{
    Cluster, Deadline, RedisServer, Restart, SHORT_DEADLINE, Stopwatch, eventually, live, soak,
};
use crate::live::tokens::assert_token_rises;

#[live]
async fn a_rejoin_reads_none_of_many_other_keys() {
    let (nodes, other_keys) = (diskless(3), soak(10_000, 500_000));
    nodes.iter().for_each(|node| node.ask::<()>(&["DEBUG", "POPULATE", &other_keys.to_string()]));
    let guard = hold_everywhere(&locks(&nodes), &nodes, NAME).await;
    nodes[0].keep_snapshot();
    for restart in [Restart::Snapshot, Restart::Empty] {
        nodes[0].restart(restart);
        let ((), elapsed) = timed(within_deadline(bootstrap(&nodes))).await;
        print_measurement("rejoin", &format!("{restart:?}, beside {other_keys} keys"), elapsed);
        assert_eq!(nodes_holding(&nodes, &guard), 3);
        for node in &nodes {
            assert_eq!(node.calls("scan") + node.calls("keys"), 0);
            assert!(node.calls("get") + node.calls("pttl") < 1_000);
        }
    }
}

#[live]
async fn a_rolling_restart_refuses_no_lock_and_ends_no_lease() {
    for restart in [Restart::KeepData, Restart::Empty] {
        let nodes = Cluster::start(3);
        let (holder, worker) = (builder(nodes.urls()).ttl(FOREVER).build().expect("a lock"), locks(&nodes));
        // The holder does nothing until every node has restarted.
        let guard = hold_everywhere(&holder, &nodes, "guard").await;
        let portable = holder.lock("portable").acquire_portable().await.expect("free");
        let mut last_token = None;
        for node in &nodes {
            node.restart(restart);
            let deadline = Deadline::after(SHORT_DEADLINE);
            while !node.votes() {
                let next = worker.try_acquire(NAME).await.expect("no outage");
                assert!(next.token() > last_token && !deadline.has_passed(), "{next:?} after {last_token:?}");
                last_token = next.token();
                next.release().await;
                assert!(worker.drain(SHORT_DEADLINE).await);
            }
            assert!(!node.exists(QUARANTINE));
            assert_held(&nodes, "guard").await;
            assert_held(&nodes, "portable").await;
        }
        extend_with_retries(&guard, FOREVER).await;
        portable.extend(FOREVER).await.expect("still held");
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
        assert_eq!(portable.release().await.outcome, ReleaseOutcome::Released);
    }
}

#[live]
async fn a_node_that_is_out_of_memory_stops_no_rejoin() {
    rejoins_beside_a_faulty_node("maxmemory", "OOM").await;
}

#[live]
async fn a_node_that_refuses_all_writes_stops_no_rejoin() {
    rejoins_beside_a_faulty_node("min-replicas-to-write", "NOREPLICAS").await;
}

/// With `setting` at 1, the last node of five answers writes with `refusal`: first as a voter, then after its
/// own restart.
async fn rejoins_beside_a_faulty_node(setting: &str, refusal: &str) {
    let nodes = diskless(5);
    let (locks, faulty, mut last_token) = (locks(&nodes), &nodes[4], 0);
    let guard = hold_everywhere(&locks, &nodes, "held").await;
    for (node, has_restarted) in [(&nodes[0], false), (&nodes[1], false), (&nodes[2], true)] {
        if has_restarted {
            faulty.restart(Restart::Empty);
        }
        faulty.ask::<()>(&["CONFIG", "SET", setting, "1"]);
        assert_eq!(faulty.try_ask::<()>(&["SET", "key", "value"]).expect_err("faulty").code(), Some(refusal));
        node.restart(Restart::Empty);
        lock_until_node_votes(&locks, node, &mut last_token).await;
        assert_eq!(node.get("held"), Some(guard.owner().to_string()));
        within_deadline(locks.admin().finish_rejoin()).await;

        let (mut epochs, stopwatch) = (BTreeSet::from([epoch(node)]), Stopwatch::start());
        for _ in 0..soak(20, 500) {
            assert_token_rises(&locks, &mut last_token).await;
            extend_with_retries(&guard, LONG_TTL).await;
            tokio::time::sleep(ms(10)).await;
            epochs.insert(epoch(node));
        }
        print_measurement(
            "rejoin",
            &format!("epochs beside {refusal}, and time"),
            (epochs.len(), stopwatch.elapsed()),
        );
        // A client retries raising the faulty node's epoch at most every five seconds.
        assert!(epochs.len() as u64 <= 2 + stopwatch.elapsed().as_secs() / 5, "{epochs:?}");
    }
    faulty.ask::<()>(&["CONFIG", "SET", setting, "0"]);
    bootstrap(&nodes).await;
    assert_eq!(BTreeSet::from_iter(nodes.each(epoch)).len(), 1);
}

#[live]
async fn application_keys_that_look_like_locks_are_never_touched() {
    let nodes = Cluster::start(3);
    let connect = || builder(nodes.urls()).max_rejoin_wait(ms(100)).build().expect("a lock");
    let guard = hold_everywhere(&connect(), &nodes, NAME).await;
    let (digest, owner) = ("d41d8cd98f00b204e9800998ecf8427e", guard.owner().to_string());
    // A rejoin would delete a lock key that one node has, and copy one that two have.
    for (index, node) in nodes.iter().enumerate() {
        for (name, value) in [("digest", digest), ("owner", &owner)] {
            node.ask::<()>(&["SET", &format!("app/{name}/{index}"), value]);
            node.ask::<()>(&["SET", &format!("app/{name}/{index}/long"), value, "EX", "86400"]);
            node.ask::<()>(&["SET", &format!("app/{name}/{}/short", index / 2), value, "EX", "600"]);
        }
    }
    let data = |node: &RedisServer| {
        let entry = |key: String| (node.get(&key), node.pttl(&key).signum(), key);
        node.keys("app/*").into_iter().map(entry).collect::<Vec<_>>()
    };
    let before = nodes.each(data);
    for restarted in [0..1, 1..2, 2..3, 0..3] {
        restarted.clone().for_each(|node| nodes[node].restart(Restart::KeepData));
        let joined = within_deadline(connect().admin().join(|_| {})).await.expect("Redis nodes");
        assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
        assert_eq!(nodes.each(data), before, "after a restart of {restarted:?}");
    }
    extend_with_retries(&guard, LONG_TTL).await;
    guard.release().await;
    let _next = connect().try_acquire(NAME).await.expect("free");
    assert!(!connect().list().await.locks.contains_key("app/digest/0"));
    connect().admin().break_lock("app/digest/0", "mistaken").await.expect("a name");
    assert_eq!(nodes.each(data), before);
}

#[live]
async fn a_node_with_other_data_under_a_held_locks_name_rejoins_after_the_release() {
    let nodes = diskless(3);
    let (locks, mut last_token) = (locks(&nodes), 0);
    let guard = hold_everywhere(&locks, &nodes, "held").await;
    nodes[2].restart(Restart::Empty);
    nodes[2].ask::<()>(&["SET", "held", "other data"]);
    let (mut epochs, stopwatch) = (BTreeSet::new(), Stopwatch::start());
    for _ in 0..soak(20, 500) {
        assert_token_rises(&locks, &mut last_token).await;
        extend_with_retries(&guard, LONG_TTL).await;
        tokio::time::sleep(ms(10)).await;
        epochs.insert(epoch(&nodes[0]));
    }
    print_measurement(
        "rejoin",
        "epochs while a copy was refused, and time",
        (epochs.len(), stopwatch.elapsed()),
    );
    assert!(!nodes[2].votes(), "it would vote without the lease");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    lock_until_node_votes(&locks, &nodes[2], &mut last_token).await;
    assert_eq!(nodes[2].get("held").as_deref(), Some("other data"));
}

#[live]
async fn a_release_that_missed_a_node_stays_released_after_two_restarts() {
    for release_by in ["guard", "portable", "owner"] {
        let proxied = ProxiedNodes::start(3);
        let (nodes, client) = (&proxied.nodes, proxied.builder().ttl(FOREVER).build().expect("a lock"));
        warm_up(&client).await;
        let partition_third_node = async || {
            eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.exists(NAME))).await;
            proxied.proxies[2].cut();
        };
        let owner = if release_by == "guard" {
            let guard = client.try_acquire(NAME).await.expect("free");
            let owner = guard.owner();
            partition_third_node().await;
            assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
            // The tombstones follow once the third node has failed.
            let tombstone = format!("{TOMBSTONE_PREFIX}{owner}");
            eventually(SHORT_DEADLINE, || nodes[0].exists(&tombstone) && nodes[1].exists(&tombstone)).await;
            owner
        } else {
            let lease = client.lock(NAME).acquire_portable().await.expect("free");
            partition_third_node().await;
            let report = match release_by {
                "portable" => lease.release().await.report,
                _ => client.release_owner(NAME, lease.owner()).await.expect("a name"),
            };
            assert_eq!(report.count(|answer| *answer == NodeAnswer::Released), 2, "{release_by}: {report}");
            lease.owner()
        };
        // Disconnect the client, so that it cannot retry the release.
        proxied.each_proxy(|proxy| proxy.cut());
        for node in [&nodes[0], &nodes[1]] {
            node.restart(Restart::Empty);
            bootstrap(nodes).await;
            assert!(!node.exists(NAME) && nodes[2].exists(NAME), "{release_by}: {:?}", nodes.get(NAME));
        }
        let rival = locks(nodes);
        let report = rival.extend_owner(NAME, owner, LONG_TTL).await.expect("a name");
        assert_eq!(report.count(|answer| *answer == NodeAnswer::NotMine), 2, "{release_by}: {report}");
        let _next = rival.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("it stays released");
    }
}
