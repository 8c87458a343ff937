//! A minority of the nodes restarts, and rejoins with the leases and tombstones of the others (R15, R21).

use std::collections::BTreeSet;

use redfence::lock::ReleaseOutcome;
use redfence::lock::report::NodeAnswer;
use redfence_proto::lua::{QUARANTINE, TOMBSTONE_PREFIX};

use crate::live::checker::signed;
use crate::live::joins::work_until_it_votes;
use crate::live::nodes_restart::extend;
use crate::live::setup::{
    LONG, NAME, NEVER, Proxied, SOON, assert_held, bootstrap, builder, diskless, epoch, hold_everywhere,
    locks, measured, ms, soon, timed, warm,
};
use crate::live::support::{Cluster, Live, RedisServer, Restart, Stopwatch, eventually, live_tests, soak};
use crate::live::tokens::next_token;

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            a_rejoin_reads_none_of_many_other_keys,
            a_rolling_restart_refuses_no_lock_and_ends_no_lease,
            a_node_that_is_out_of_memory_stops_no_rejoin,
            a_node_that_refuses_all_writes_stops_no_rejoin,
            application_keys_that_look_like_locks_are_never_touched,
            a_node_with_other_data_under_a_held_locks_name_rejoins_after_the_release,
            a_release_that_missed_a_node_stays_released_after_two_restarts
    ]
}

async fn a_rejoin_reads_none_of_many_other_keys() {
    let (nodes, others) = (diskless(3), soak(10_000, 500_000));
    nodes.iter().for_each(|node| node.ask::<()>(&["DEBUG", "POPULATE", &others.to_string()]));
    let guard = hold_everywhere(&locks(&nodes), &nodes, NAME).await;
    nodes[0].keep_snapshot();
    for found in [Restart::Snapshot, Restart::Empty] {
        nodes[0].restart(found);
        let ((), took) = timed(soon(bootstrap(&nodes))).await;
        measured("rejoin", &format!("{found:?}, beside {others} keys"), took);
        assert_eq!(signed(&nodes, &guard), 3);
        for node in &nodes {
            assert_eq!(node.calls("scan") + node.calls("keys"), 0);
            assert!(node.calls("get") + node.calls("pttl") < 1_000);
        }
    }
}

async fn a_rolling_restart_refuses_no_lock_and_ends_no_lease() {
    for found in [Restart::KeepData, Restart::Empty] {
        let nodes = Cluster::start(3);
        let (holder, worker) = (builder(nodes.urls()).ttl(NEVER).build().expect("a lock"), locks(&nodes));
        // The holder does nothing until every node has restarted.
        let guard = hold_everywhere(&holder, &nodes, "guard").await;
        let portable = holder.lock("portable").acquire_portable().await.expect("free");
        let mut last = None;
        for node in &nodes {
            node.restart(found);
            let watch = Stopwatch::start();
            while !node.votes() {
                let next = worker.try_acquire(NAME).await.expect("no outage");
                assert!(next.token() > last && watch.elapsed() < SOON, "{next:?} after {last:?}");
                last = next.token();
                next.release().await;
                assert!(worker.drain(SOON).await);
            }
            assert!(!node.exists(QUARANTINE));
            assert_held(&nodes, "guard").await;
            assert_held(&nodes, "portable").await;
        }
        extend(&guard, NEVER).await;
        portable.extend(NEVER).await.expect("still held");
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
        assert_eq!(portable.release().await.outcome, ReleaseOutcome::Released);
    }
}

async fn a_node_that_is_out_of_memory_stops_no_rejoin() {
    rejoins_beside_a_faulty_node("maxmemory", "OOM").await;
}

async fn a_node_that_refuses_all_writes_stops_no_rejoin() {
    rejoins_beside_a_faulty_node("min-replicas-to-write", "NOREPLICAS").await;
}

/// With `setting` at 1, the last node of five answers writes with `refusal`: first as a voter, then after its
/// own restart.
async fn rejoins_beside_a_faulty_node(setting: &str, refusal: &str) {
    let nodes = diskless(5);
    let (locks, faulty, mut last) = (locks(&nodes), &nodes[4], 0);
    let guard = hold_everywhere(&locks, &nodes, "held").await;
    for (node, has_restarted) in [(&nodes[0], false), (&nodes[1], false), (&nodes[2], true)] {
        if has_restarted {
            faulty.restart(Restart::Empty);
        }
        faulty.ask::<()>(&["CONFIG", "SET", setting, "1"]);
        assert_eq!(faulty.try_ask::<()>(&["SET", "key", "value"]).expect_err("faulty").code(), Some(refusal));
        node.restart(Restart::Empty);
        work_until_it_votes(&locks, node, &mut last).await;
        assert_eq!(node.get("held"), Some(guard.owner().to_string()));
        soon(locks.finish_rejoin()).await;

        let (mut epochs, watch) = (BTreeSet::from([epoch(node)]), Stopwatch::start());
        for _ in 0..soak(20, 500) {
            next_token(&locks, &mut last).await;
            extend(&guard, LONG).await;
            tokio::time::sleep(ms(10)).await;
            epochs.insert(epoch(node));
        }
        measured("rejoin", &format!("epochs beside {refusal}, and time"), (epochs.len(), watch.elapsed()));
        // A client offers the faulty node another raise at most every five seconds.
        assert!(epochs.len() as u64 <= 2 + watch.elapsed().as_secs() / 5, "{epochs:?}");
    }
    faulty.ask::<()>(&["CONFIG", "SET", setting, "0"]);
    bootstrap(&nodes).await;
    assert_eq!(BTreeSet::from_iter(nodes.each(epoch)).len(), 1);
}

async fn application_keys_that_look_like_locks_are_never_touched() {
    let nodes = Cluster::start(3);
    let connect = || builder(nodes.urls()).max_rejoin_wait(ms(100)).build().expect("a lock");
    let guard = hold_everywhere(&connect(), &nodes, NAME).await;
    let (digest, owner) = ("d41d8cd98f00b204e9800998ecf8427e", guard.owner().to_string());
    // A rejoin would delete a lock key that one node has, and copy one that two have.
    for (at, node) in nodes.iter().enumerate() {
        for (name, value) in [("digest", digest), ("owner", &owner)] {
            node.ask::<()>(&["SET", &format!("app/{name}/{at}"), value]);
            node.ask::<()>(&["SET", &format!("app/{name}/{at}/long"), value, "EX", "86400"]);
            node.ask::<()>(&["SET", &format!("app/{name}/{}/short", at / 2), value, "EX", "600"]);
        }
    }
    let data = |node: &RedisServer| {
        let entry = |key: String| (node.get(&key), node.pttl(&key).signum(), key);
        node.keys("app/*").into_iter().map(entry).collect::<Vec<_>>()
    };
    let before = nodes.each(data);
    for restarted in [0..1, 1..2, 2..3, 0..3] {
        restarted.clone().for_each(|node| nodes[node].restart(Restart::KeepData));
        let joined = soon(connect().join(|_| {})).await.expect("Redis nodes");
        assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
        assert_eq!(nodes.each(data), before, "after a restart of {restarted:?}");
    }
    extend(&guard, LONG).await;
    guard.release().await;
    let _next = connect().try_acquire(NAME).await.expect("free");
    assert!(!connect().list().await.locks.contains_key("app/digest/0"));
    connect().break_lock("app/digest/0", "mistaken").await.expect("a name");
    assert_eq!(nodes.each(data), before);
}

async fn a_node_with_other_data_under_a_held_locks_name_rejoins_after_the_release() {
    let nodes = diskless(3);
    let (locks, mut last) = (locks(&nodes), 0);
    let guard = hold_everywhere(&locks, &nodes, "held").await;
    nodes[2].restart(Restart::Empty);
    nodes[2].ask::<()>(&["SET", "held", "other data"]);
    let (mut epochs, watch) = (BTreeSet::new(), Stopwatch::start());
    for _ in 0..soak(20, 500) {
        next_token(&locks, &mut last).await;
        extend(&guard, LONG).await;
        tokio::time::sleep(ms(10)).await;
        epochs.insert(epoch(&nodes[0]));
    }
    measured("rejoin", "epochs while a copy was refused, and time", (epochs.len(), watch.elapsed()));
    assert!(!nodes[2].votes(), "it would vote without the lease");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    work_until_it_votes(&locks, &nodes[2], &mut last).await;
    assert_eq!(nodes[2].get("held").as_deref(), Some("other data"));
}

async fn a_release_that_missed_a_node_stays_released_after_two_restarts() {
    for how in ["guard", "portable", "owner"] {
        let site = Proxied::start(3);
        let (nodes, ours) = (&site.nodes, site.builder().ttl(NEVER).build().expect("a lock"));
        warm(&ours).await;
        let miss_one = async || {
            eventually(SOON, || nodes.iter().all(|node| node.exists(NAME))).await;
            site.proxies[2].cut();
        };
        let owner = if how == "guard" {
            let guard = ours.try_acquire(NAME).await.expect("free");
            let owner = guard.owner();
            miss_one().await;
            assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
            // The tombstones follow once the third node has failed.
            let tombstone = format!("{TOMBSTONE_PREFIX}{owner}");
            eventually(SOON, || nodes[0].exists(&tombstone) && nodes[1].exists(&tombstone)).await;
            owner
        } else {
            let lease = ours.lock(NAME).acquire_portable().await.expect("free");
            miss_one().await;
            let report = match how {
                "portable" => lease.release().await.report,
                _ => ours.release_owner(NAME, lease.owner()).await.expect("a name"),
            };
            assert_eq!(report.count(|answer| *answer == NodeAnswer::Released), 2, "{how}: {report}");
            lease.owner()
        };
        // The client is gone, and repeats nothing.
        site.all(|proxy| proxy.cut());
        for node in [&nodes[0], &nodes[1]] {
            node.restart(Restart::Empty);
            bootstrap(nodes).await;
            assert!(!node.exists(NAME) && nodes[2].exists(NAME), "{how}: {:?}", nodes.get(NAME));
        }
        let theirs = locks(nodes);
        let report = theirs.extend_owner(NAME, owner, LONG).await.expect("a name");
        assert_eq!(report.count(|answer| *answer == NodeAnswer::NotMine), 2, "{how}: {report}");
        let _next = theirs.acquire_timeout(NAME, SOON).await.expect("it stays released");
    }
}
