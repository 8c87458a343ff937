//! Nodes that come back with less than they had told: whatever they forget, no token is repeated.
//!
//! The protocol of version 1 repeated one in each of these tests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::DistributedLock;
use redfence_proto::scripts::NODE_RECORD;

use crate::live::joins::{quick, without_persistence, work_until_it_votes};
use crate::live::setup::{NAME, SOON, bootstrap, builder, measured, ms, warm};
use crate::live::support::{
    Cluster, Live, Options, Proxy, RedisServer, Restart, Stopwatch, eventually, live_tests, wait_until,
};
use crate::live::tokens::next_token;
use crate::live::version::since_redis_7;

pub(crate) fn tests() -> Vec<Live> {
    let mut tests = live_tests![
        current_thread:
            a_node_back_from_an_old_snapshot_repeats_no_token,
            an_old_snapshot_behind_a_connection_that_a_proxy_kept_repeats_no_token,
            a_node_whose_keys_were_evicted_repeats_no_token,
            a_node_that_lost_one_of_our_keys_repeats_no_token,
            a_replica_promoted_behind_the_address_repeats_no_token,
            a_master_that_was_a_replica_meanwhile_repeats_no_token;
        multi_thread:
            default_servers_back_from_old_snapshots_one_by_one_and_all_at_once
    ];
    // Needs an append-only file in several parts.
    tests.extend(since_redis_7(
        live_tests![current_thread: a_node_that_lost_its_last_writes_repeats_no_token],
    ));
    tests
}

/// Tokens are issued by the first two nodes of three, and the third hears of none. The first one
/// forgets them, and the second is away: together with the third, the first would repeat them.
/// `first_then` is the first one afterwards.
async fn no_token_twice(
    nodes: &Cluster,
    first_then: &RedisServer,
    locks: &DistributedLock,
    next: &DistributedLock,
    remember: impl FnOnce(&RedisServer),
    forget: impl FnOnce(&RedisServer),
) {
    let mut last = 0;
    next_token(locks, &mut last).await;
    assert!(locks.drain(SOON).await);
    remember(&nodes[0]);
    nodes[2].stop();
    for _ in 0..5 {
        next_token(locks, &mut last).await;
    }
    forget(&nodes[0]);
    nodes[1].stop();
    nodes[2].cont();
    let early = next.lock(NAME).timeout(ms(1_500)).acquire().await;
    if let Ok(guard) = early {
        let token = guard.token().expect("fenced").get();
        assert!(token > last, "{token} after {last}");
        guard.release().await;
    }
    nodes[1].cont();
    next_token(next, &mut last).await;
    let took = work_until_it_votes(next, first_then, &mut last).await;
    measured("forgotten", "votes again after", took);
    next_token(locks, &mut last).await;
}

/// The same with clients that speak to the nodes themselves. The second is connected, and knows no
/// number of the resource.
async fn no_token_twice_on(
    options: &Options,
    remember: impl FnOnce(&RedisServer),
    forget: impl FnOnce(&RedisServer),
) {
    let nodes = Cluster::with(3, options);
    bootstrap(&nodes).await;
    let [locks, next] = [(); 2].map(|()| quick(&nodes).node_timeout(ms(500)).build().expect("a lock"));
    warm(&next).await;
    no_token_twice(&nodes, &nodes[0], &locks, &next, remember, forget).await;
}

async fn a_node_back_from_an_old_snapshot_repeats_no_token() {
    let back = |node: &RedisServer| node.restart(Restart::Snapshot);
    no_token_twice_on(&without_persistence(), RedisServer::keep_snapshot, back).await;
}

async fn an_old_snapshot_behind_a_connection_that_a_proxy_kept_repeats_no_token() {
    let nodes = Cluster::with(3, &without_persistence());
    bootstrap(&nodes).await;
    let proxies: Vec<_> = nodes.iter().map(Proxy::keeper).collect();
    let build = || builder(proxies.iter().map(Proxy::url)).ttl(ms(1_000)).node_timeout(ms(500)).build();
    let [locks, next] = [(); 2].map(|()| build().expect("a lock"));
    warm(&next).await;
    let back = |node: &RedisServer| node.restart(Restart::Snapshot);
    no_token_twice(&nodes, &nodes[0], &locks, &next, RedisServer::keep_snapshot, back).await;
}

/// A power loss under `appendfsync everysec`.
async fn a_node_that_lost_its_last_writes_repeats_no_token() {
    let length = std::cell::Cell::new(0);
    let remember = |node: &RedisServer| length.set(node.append_only_length());
    let forget = |node: &RedisServer| {
        node.kill();
        node.cut_append_only(length.get());
        node.restart(Restart::KeepData);
    };
    no_token_twice_on(&Options::new().append_fsync("everysec"), remember, forget).await;
}

async fn a_node_whose_keys_were_evicted_repeats_no_token() {
    let evict = |node: &RedisServer| {
        node.ask::<()>(&["CONFIG", "SET", "maxmemory", "4mb"]);
        let data = "x".repeat(10_000);
        for number in 0..100_000 {
            if !node.exists(NODE_RECORD) {
                break;
            }
            node.ask::<()>(&["SET", &format!("data/{number}"), &data]);
        }
        assert!(!node.exists(NODE_RECORD), "the record was not evicted");
        node.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
    };
    no_token_twice_on(&without_persistence().maxmemory_policy("allkeys-random"), |_| {}, evict).await;
}

async fn a_node_that_lost_one_of_our_keys_repeats_no_token() {
    let nodes = Cluster::start(3);
    warm(&quick(&nodes).build().expect("a lock")).await;
    // There is one, and it is there as a whole or not at all.
    assert_eq!(nodes.keys("redfence:*"), vec![Some(vec![NODE_RECORD.to_owned()]); 3]);
    no_token_twice_on(&Options::new(), |_| {}, |node| node.ask::<()>(&["DEL", NODE_RECORD])).await;
}

/// Three nodes and a spare server, all of which start a replication without delay.
fn with_spare() -> (Cluster, RedisServer) {
    let options = Options::new().config("repl-diskless-sync-delay", "0");
    (Cluster::with(3, &options), options.start())
}

/// Gives a server the data of another, and makes it a master again.
fn copy(server: &RedisServer, from: &RedisServer) {
    let (host, port) = (from.addr().ip().to_string(), from.addr().port().to_string());
    let record = |server: &RedisServer| server.ask::<BTreeMap<String, String>>(&["HGETALL", NODE_RECORD]);
    server.ask::<()>(&["REPLICAOF", &host, &port]);
    wait_until(SOON * 3, || {
        server.ask::<String>(&["INFO", "replication"]).contains("master_link_status:up")
            && record(server) == record(from)
    });
    server.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
}

/// The first replica of a master changes the history that the master names, and with it what counts
/// as its life: it joins again, once.
async fn has_had_a_replica(node: &RedisServer, replica: &RedisServer, locks: &DistributedLock) {
    let mut last = 0;
    next_token(locks, &mut last).await;
    assert!(locks.drain(SOON).await);
    copy(replica, node);
    assert!(!node.votes());
    work_until_it_votes(locks, node, &mut last).await;
}

async fn a_replica_promoted_behind_the_address_repeats_no_token() {
    let (nodes, replica) = with_spare();
    bootstrap(&nodes).await;
    let address = Proxy::unwatched(&nodes[0]);
    let build = || {
        let urls = [address.url(), nodes[1].url(), nodes[2].url()];
        builder(urls).ttl(ms(1_000)).node_timeout(ms(500)).build().expect("a lock")
    };
    let [locks, next] = [(); 2].map(|()| build());
    has_had_a_replica(&nodes[0], &replica, &build()).await;
    warm(&next).await;
    let promote = |_: &RedisServer| address.redirect(&replica);
    no_token_twice(&nodes, &replica, &locks, &next, |node| copy(&replica, node), promote).await;
}

/// The process stays, and its data are those of another.
async fn a_master_that_was_a_replica_meanwhile_repeats_no_token() {
    let (nodes, older) = with_spare();
    bootstrap(&nodes).await;
    // A client that comes now greets the nodes; one that is connected does so every few seconds.
    let [locks, next] = [(); 2].map(|()| quick(&nodes).node_timeout(ms(500)).build().expect("a lock"));
    has_had_a_replica(&nodes[0], &older, &quick(&nodes).build().expect("a lock")).await;
    let become_old = |node: &RedisServer| copy(node, &older);
    no_token_twice(&nodes, &nodes[0], &locks, &next, |node| copy(&older, node), become_old).await;
}

/// What three workers have done.
struct Work {
    watch: Stopwatch,
    /// When, and with which token. In the order of the holds.
    done: Mutex<Vec<(Duration, u64)>>,
    /// Every token, including those of leases that expired before they were recorded.
    issued: Mutex<BTreeSet<u64>>,
    over: AtomicBool,
}

impl Work {
    async fn go_on(&self, locks: DistributedLock) {
        while !self.over.load(Ordering::Relaxed) {
            let guard = locks.acquire_timeout(NAME, SOON * 6).await.expect("a quorum comes back");
            let token = guard.token().expect("fenced").get();
            assert!(self.issued.lock().expect("no panic").insert(token), "{token} is repeated");
            {
                // After the lease has expired, a successor may already have recorded its token.
                let mut done = self.done.lock().expect("no panic");
                if guard.is_held() {
                    done.push((self.watch.elapsed(), token));
                }
            }
            guard.release().await;
        }
    }

    fn count(&self) -> usize {
        self.done.lock().expect("no panic").len()
    }

    async fn more(&self, operations: usize) {
        let goal = self.count() + operations;
        eventually(SOON * 6, || self.count() >= goal).await;
    }

    /// The longest time without an operation since then.
    fn longest_pause(&self, since: Duration) -> Duration {
        let done = self.done.lock().expect("no panic");
        let after = done.iter().filter(|(at, _)| *at >= since);
        after.clone().zip(after.skip(1)).map(|(one, next)| next.0 - one.0).max().unwrap_or_default()
    }
}

/// `redis-server` as it comes: snapshots now and then, and nothing else.
async fn default_servers_back_from_old_snapshots_one_by_one_and_all_at_once() {
    let nodes = Cluster::with(3, &without_persistence().config("save", "3600 1 300 100 60 10000"));
    bootstrap(&nodes).await;
    let work = Arc::new(Work {
        watch: Stopwatch::start(),
        done: Mutex::default(),
        issued: Mutex::default(),
        over: AtomicBool::new(false),
    });
    let workers: Vec<_> = (0..3)
        .map(|_| {
            let (work, locks) = (Arc::clone(&work), quick(&nodes).build().expect("a lock"));
            tokio::spawn(async move { work.go_on(locks).await })
        })
        .collect();
    work.more(100).await;
    // As old as yesterday's: many tokens are issued after them.
    tokio::task::block_in_place(|| nodes.iter().for_each(RedisServer::keep_snapshot));
    work.more(1_000).await;
    for (what, which) in [("the first", 0..1), ("the second", 1..2), ("all", 0..3)] {
        let (since, which) = (work.watch.elapsed(), &which.map(|node| &nodes[node]).collect::<Vec<_>>());
        tokio::task::block_in_place(|| which.iter().for_each(|node| node.kill()));
        if which.len() == 1 {
            work.more(100).await;
        }
        let watch = Stopwatch::start();
        tokio::task::block_in_place(|| which.iter().for_each(|node| node.restart(Restart::Snapshot)));
        eventually(SOON * 3, || which.iter().all(|node| node.votes())).await;
        let until_vote = watch.elapsed();
        work.more(300).await;
        measured(
            "old snapshot",
            &format!("of {what}: until the vote, and the longest pause"),
            (until_vote, work.longest_pause(since)),
        );
    }
    work.over.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("no panic");
    }
    let done = work.done.lock().expect("no panic");
    assert!(
        done.is_sorted_by(|(_, one), (_, next)| one < next),
        "a token is repeated, or smaller than one before"
    );
    measured("old snapshot", "operations, all tokens rising", done.len());
}
