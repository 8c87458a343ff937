//! No token is repeated when a node loses writes that it had acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::DistributedLock;
use redfence_proto::node::keys::NODE_RECORD;

use crate::live::joins::{lock_until_node_votes, short_ttl_builder, without_persistence};
use crate::live::setup::{NAME, bootstrap, builder, ms, print_measurement, warm_up};
use crate::live::support::{
    Cluster, DEADLINE, Options, Proxy, RedisServer, Restart, SHORT_DEADLINE, Stopwatch, eventually, live,
    require_redis_7, wait_until,
};
use crate::live::tokens::assert_token_rises;

/// Nodes 0 and 1 issue tokens while node 2 is frozen. Then node 0 loses those writes and node 1 is frozen. If
/// node 0 still voted, it would repeat the tokens together with node 2.
///
/// `successor` is the server at node 0's address after the loss.
async fn assert_no_repeated_token(
    nodes: &Cluster,
    successor: &RedisServer,
    locks: &DistributedLock,
    next: &DistributedLock,
    save_state: impl FnOnce(&RedisServer),
    lose_data: impl FnOnce(&RedisServer),
) {
    let mut last_token = 0;
    assert_token_rises(locks, &mut last_token).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    save_state(&nodes[0]);
    nodes[2].stop();
    for _ in 0..5 {
        assert_token_rises(locks, &mut last_token).await;
    }
    lose_data(&nodes[0]);
    nodes[1].stop();
    nodes[2].cont();
    let early = next.lock(NAME).timeout(ms(1_500)).acquire().await;
    if let Ok(guard) = early {
        let token = guard.token().expect("fenced").get();
        assert!(token > last_token, "{token} after {last_token}");
        guard.release().await;
    }
    nodes[1].cont();
    assert_token_rises(next, &mut last_token).await;
    let elapsed = lock_until_node_votes(next, successor, &mut last_token).await;
    print_measurement("forgotten", "votes again after", elapsed);
    assert_token_rises(locks, &mut last_token).await;
}

/// Runs [`assert_no_repeated_token`] without proxies. The second client is connected, but has no hint for the
/// lock's counter.
async fn check_data_loss(
    options: &Options,
    save_state: impl FnOnce(&RedisServer),
    lose_data: impl FnOnce(&RedisServer),
) {
    let nodes = Cluster::with(3, options);
    bootstrap(&nodes).await;
    let [locks, next] =
        [(); 2].map(|()| short_ttl_builder(&nodes).node_timeout(ms(500)).build().expect("a lock"));
    warm_up(&next).await;
    assert_no_repeated_token(&nodes, &nodes[0], &locks, &next, save_state, lose_data).await;
}

#[live]
async fn a_node_back_from_an_old_snapshot_repeats_no_token() {
    let restore = |node: &RedisServer| node.restart(Restart::Snapshot);
    check_data_loss(&without_persistence(), RedisServer::keep_snapshot, restore).await;
}

#[live]
async fn an_old_snapshot_behind_a_connection_that_a_proxy_kept_repeats_no_token() {
    let nodes = Cluster::with(3, &without_persistence());
    bootstrap(&nodes).await;
    let proxies: Vec<_> = nodes.iter().map(Proxy::keeper).collect();
    let build = || builder(proxies.iter().map(Proxy::url)).ttl(ms(1_000)).node_timeout(ms(500)).build();
    let [locks, next] = [(); 2].map(|()| build().expect("a lock"));
    warm_up(&next).await;
    let restore = |node: &RedisServer| node.restart(Restart::Snapshot);
    assert_no_repeated_token(&nodes, &nodes[0], &locks, &next, RedisServer::keep_snapshot, restore).await;
}

/// A power loss under `appendfsync everysec`.
/// Needs an append-only file in several parts.
#[live(where_possible = require_redis_7)]
async fn a_node_that_lost_its_last_writes_repeats_no_token() {
    let length = std::cell::Cell::new(0);
    let save_state = |node: &RedisServer| length.set(node.append_only_length());
    let lose_data = |node: &RedisServer| {
        node.kill();
        node.cut_append_only(length.get());
        node.restart(Restart::KeepData);
    };
    check_data_loss(&Options::new().append_fsync("everysec"), save_state, lose_data).await;
}

#[live]
async fn a_node_whose_keys_were_evicted_repeats_no_token() {
    let evict = |node: &RedisServer| {
        node.ask::<()>(&["CONFIG", "SET", "maxmemory", "4mb"]);
        let data = "x".repeat(10_000);
        for index in 0..100_000 {
            if !node.exists(NODE_RECORD) {
                break;
            }
            node.ask::<()>(&["SET", &format!("data/{index}"), &data]);
        }
        assert!(!node.exists(NODE_RECORD), "the record was not evicted");
        node.ask::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
    };
    check_data_loss(&without_persistence().maxmemory_policy("allkeys-random"), |_| {}, evict).await;
}

#[live]
async fn a_node_that_lost_one_of_our_keys_repeats_no_token() {
    let nodes = Cluster::start(3);
    warm_up(&short_ttl_builder(&nodes).build().expect("a lock")).await;
    // The node record is a single key, so a node loses all of it or nothing.
    assert_eq!(nodes.keys("redfence:*"), vec![Some(vec![NODE_RECORD.to_owned()]); 3]);
    check_data_loss(&Options::new(), |_| {}, |node| node.ask::<()>(&["DEL", NODE_RECORD])).await;
}

/// Three nodes and a spare server, all of which start a replication without delay.
fn with_spare() -> (Cluster, RedisServer) {
    let options = Options::new().config("repl-diskless-sync-delay", "0");
    (Cluster::with(3, &options), options.start())
}

/// Replicates the data of `from` to `server`, and makes `server` a primary again.
fn replicate_and_promote(server: &RedisServer, from: &RedisServer) {
    let (host, port) = (from.addr().ip().to_string(), from.addr().port().to_string());
    let record = |server: &RedisServer| server.ask::<BTreeMap<String, String>>(&["HGETALL", NODE_RECORD]);
    server.ask::<()>(&["REPLICAOF", &host, &port]);
    wait_until(DEADLINE, || {
        server.ask::<String>(&["INFO", "replication"]).contains("master_link_status:up")
            && record(server) == record(from)
    });
    server.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
}

/// A primary's replication ID, and with it the incarnation, changes when its first replica connects. This
/// causes that change and the resulting rejoin ahead of the test.
async fn attach_first_replica(node: &RedisServer, replica: &RedisServer, locks: &DistributedLock) {
    let mut last_token = 0;
    assert_token_rises(locks, &mut last_token).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    replicate_and_promote(replica, node);
    assert!(!node.votes());
    lock_until_node_votes(locks, node, &mut last_token).await;
}

#[live]
async fn a_replica_promoted_behind_the_address_repeats_no_token() {
    let (nodes, replica) = with_spare();
    bootstrap(&nodes).await;
    let address = Proxy::unwatched(&nodes[0]);
    let build = || {
        let urls = [address.url(), nodes[1].url(), nodes[2].url()];
        builder(urls).ttl(ms(1_000)).node_timeout(ms(500)).build().expect("a lock")
    };
    let [locks, next] = [(); 2].map(|()| build());
    attach_first_replica(&nodes[0], &replica, &build()).await;
    warm_up(&next).await;
    let promote = |_: &RedisServer| address.redirect(&replica);
    assert_no_repeated_token(
        &nodes,
        &replica,
        &locks,
        &next,
        |node| replicate_and_promote(&replica, node),
        promote,
    )
    .await;
}

/// The process keeps running, but its data is replaced by another server's.
#[live]
async fn a_primary_that_was_briefly_a_replica_repeats_no_token() {
    let (nodes, older) = with_spare();
    bootstrap(&nodes).await;
    // A new client performs a handshake at once. A connected one repeats it only every few seconds.
    let [locks, next] =
        [(); 2].map(|()| short_ttl_builder(&nodes).node_timeout(ms(500)).build().expect("a lock"));
    attach_first_replica(&nodes[0], &older, &short_ttl_builder(&nodes).build().expect("a lock")).await;
    let roll_back = |node: &RedisServer| replicate_and_promote(node, &older);
    assert_no_repeated_token(
        &nodes,
        &nodes[0],
        &locks,
        &next,
        |node| replicate_and_promote(&older, node),
        roll_back,
    )
    .await;
}

/// The progress of three workers.
struct Workload {
    stopwatch: Stopwatch,
    /// The time and the token of each hold, in order.
    holds: Mutex<Vec<(Duration, u64)>>,
    /// Every token, including those of leases that expired before they were recorded.
    issued: Mutex<BTreeSet<u64>>,
    should_stop: AtomicBool,
}

impl Workload {
    async fn run_worker(&self, locks: DistributedLock) {
        while !self.should_stop.load(Ordering::Relaxed) {
            let guard = locks.acquire_timeout(NAME, DEADLINE * 2).await.expect("a quorum comes back");
            let token = guard.token().expect("fenced").get();
            assert!(self.issued.lock().expect("no panic").insert(token), "{token} is repeated");
            {
                // After the lease has expired, a successor may already have recorded its token.
                let mut holds = self.holds.lock().expect("no panic");
                if guard.is_held() {
                    holds.push((self.stopwatch.elapsed(), token));
                }
            }
            guard.release().await;
        }
    }

    fn count(&self) -> usize {
        self.holds.lock().expect("no panic").len()
    }

    async fn wait_for_holds(&self, count: usize) {
        let goal = self.count() + count;
        eventually(DEADLINE * 2, || self.count() >= goal).await;
    }

    /// The longest gap between two holds after `since`.
    fn longest_pause(&self, since: Duration) -> Duration {
        let holds = self.holds.lock().expect("no panic");
        let after = holds.iter().filter(|(time, _)| *time >= since);
        after.clone().zip(after.skip(1)).map(|(previous, next)| next.0 - previous.0).max().unwrap_or_default()
    }
}

/// Uses Redis's default persistence: periodic snapshots, and no append-only file.
#[live(multi_thread)]
async fn tokens_rise_when_one_or_all_nodes_restart_from_old_snapshots() {
    let nodes = Cluster::with(3, &without_persistence().config("save", "3600 1 300 100 60 10000"));
    bootstrap(&nodes).await;
    let workload = Arc::new(Workload {
        stopwatch: Stopwatch::start(),
        holds: Mutex::default(),
        issued: Mutex::default(),
        should_stop: AtomicBool::new(false),
    });
    let workers: Vec<_> = (0..3)
        .map(|_| {
            let (workload, locks) =
                (Arc::clone(&workload), short_ttl_builder(&nodes).build().expect("a lock"));
            tokio::spawn(async move { workload.run_worker(locks).await })
        })
        .collect();
    workload.wait_for_holds(100).await;
    // Many tokens are issued after these snapshots, which makes them stale.
    tokio::task::block_in_place(|| nodes.iter().for_each(RedisServer::keep_snapshot));
    workload.wait_for_holds(1_000).await;
    for (label, restarted) in [("the first", 0..1), ("the second", 1..2), ("all", 0..3)] {
        let (since, restarted) =
            (workload.stopwatch.elapsed(), &restarted.map(|node| &nodes[node]).collect::<Vec<_>>());
        tokio::task::block_in_place(|| restarted.iter().for_each(|node| node.kill()));
        if restarted.len() == 1 {
            workload.wait_for_holds(100).await;
        }
        let stopwatch = Stopwatch::start();
        tokio::task::block_in_place(|| restarted.iter().for_each(|node| node.restart(Restart::Snapshot)));
        eventually(DEADLINE, || restarted.iter().all(|node| node.votes())).await;
        let until_vote = stopwatch.elapsed();
        workload.wait_for_holds(300).await;
        print_measurement(
            "old snapshot",
            &format!("of {label}: until the vote, and the longest pause"),
            (until_vote, workload.longest_pause(since)),
        );
    }
    workload.should_stop.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("no panic");
    }
    let holds = workload.holds.lock().expect("no panic");
    assert!(
        holds.is_sorted_by(|(_, previous), (_, next)| previous < next),
        "a token is repeated, or smaller than one before"
    );
    print_measurement("old snapshot", "operations, all tokens rising", holds.len());
}
