//! Bounded recovery on real servers (R15). The bounds themselves are checked in virtual time, in
//! `tests/sim/recovery.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::{Entropy, SystemEntropy};
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{Availability, FirstStart, JoinStep, Mode};
use redfence::{DistributedLock, LockBuilder, LockGuard, Owner};
use redfence_proto::scripts::{NODE_RECORD, STOPWATCH};
use tokio::sync::Notify;

use crate::live::joins::without_persistence;
use crate::live::setup::{LONG, NAME, SOON, builder, hold_everywhere, ms, warm};
use crate::live::support::{
    Cluster, Live, Options, Proxy, RedisServer, Restart, eventually, live_tests, log,
};
use crate::live::tokens::next_token;

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            day_long_locks_survive_the_loss_of_each_node_and_other_data_is_not_copied,
            a_lock_released_while_a_node_was_down_does_not_come_back,
            a_slow_scan_keeps_the_turn,
            a_release_reaches_a_copy,
            an_older_clients_lock_is_waited_for_until_it_is_released,
            older_clients_are_told_of_long_locks_and_refused_requests_are_not_recorded,
            a_ttl_is_recorded_again_after_the_records_were_replaced,
            a_client_that_saw_the_nodes_vote_makes_every_client_wait,
            a_holder_cannot_undo_a_break_that_missed_a_node,
            inspection_writes_nothing_and_shows_the_wait,
            a_newer_node_record_is_refused_and_left_untouched,
            the_floor_is_raised_under_a_held_lock,
            counters_ahead_of_the_clocks_skip_what_old_dumps_lack,
            a_backup_is_named_as_the_cause,
            an_acl_without_the_stopwatch_or_scan_still_recovers
    ]
}

const DAY: Duration = Duration::from_secs(86_400);
const CAP: Duration = Duration::from_secs(2);

fn capped(nodes: &Cluster) -> LockBuilder {
    builder(nodes.urls()).ttl(DAY).max_rejoin_wait(CAP)
}

fn client(nodes: &Cluster) -> DistributedLock {
    capped(nodes).build().expect("a lock")
}

fn volatile() -> Cluster {
    Cluster::with(3, &without_persistence())
}

async fn hold(locks: &DistributedLock, name: &str) -> LockGuard {
    locks.acquire_timeout(name, SOON).await.expect("free")
}

async fn rejoin(nodes: &Cluster) {
    let joined = client(nodes).join(|_| {}).await.expect("Redis nodes");
    assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
}

async fn assert_held(nodes: &Cluster, name: &str) {
    let second = client(nodes).try_acquire(name).await;
    assert!(matches!(second, Err(AcquireError::Contended { .. })), "{second:?}");
}

fn record(node: &RedisServer) -> BTreeMap<String, String> {
    node.ask(&["HGETALL", NODE_RECORD])
}

async fn day_long_locks_survive_the_loss_of_each_node_and_other_data_is_not_copied() {
    let nodes = volatile();
    let _fenced = hold(&client(&nodes), NAME).await;
    let _classic =
        hold(&capped(&nodes).mode(Mode::Classic).prefix("other:").build().expect("a lock"), "old").await;
    // More locks than one page holds.
    let (many, owner) = (
        "for n = 1, 2500 do redis.call('SET', 'many/' .. n, ARGV[1], 'EX', 9000) end",
        SystemEntropy::default().owner(),
    );
    nodes.iter().for_each(|node| node.ask::<()>(&["EVAL", many, "0", &owner.to_string()]));
    nodes[2].ask::<()>(&["SET", "checksum", &"a".repeat(32)]);
    for node in &nodes {
        node.restart(Restart::Empty);
        rejoin(&nodes).await;
        assert_eq!((node.keys("many/*").len(), node.exists("checksum")), (2_500, false));
    }
    assert_held(&nodes, NAME).await;
    assert_held(&nodes, "other:old").await;
}

async fn a_lock_released_while_a_node_was_down_does_not_come_back() {
    let nodes = volatile();
    let locks = client(&nodes);
    let guard = hold_everywhere(&locks, &nodes, NAME).await;
    nodes[0].keep_snapshot();
    guard.release().await;
    assert!(locks.drain(SOON).await);
    nodes[0].restart(Restart::Snapshot);
    assert!(nodes[0].exists(NAME));
    rejoin(&nodes).await;
    assert!(!nodes.exists_anywhere(NAME));
}

/// Without renewal every other client would start the same scan after one second.
async fn a_slow_scan_keeps_the_turn() {
    let nodes = volatile();
    let _guard = hold_everywhere(&client(&nodes), &nodes, NAME).await;
    nodes[1].ask::<()>(&["EVAL", "for n = 1, 30000 do redis.call('SET', n, n) end", "0"]);
    nodes[0].restart(Restart::Empty);
    let links = Proxy::before_each(&nodes);
    links[1].delay(ms(20), ms(20));
    let joiner = builder(links.iter().map(Proxy::url)).max_rejoin_wait(CAP).node_timeout(LONG).ttl(DAY);
    let joiner = joiner.build().expect("a lock");
    let stall = async {
        eventually(LONG, || links[1].requests_of("SCAN") > 0).await;
        links[1].hold_replies();
        let mut renewals = BTreeSet::<Option<u64>>::new();
        let renewed = || renewals.insert(nodes[0].ask(&["HGET", STOPWATCH, "since"])) && renewals.len() > 4;
        eventually(SOON, renewed).await;
        assert!(!nodes[0].votes());
        links[1].pass();
    };
    let (joined, ()) = tokio::join!(joiner.join(|_| {}), stall);
    assert!(nodes[0].votes() && nodes[0].exists(NAME), "{joined:?}");
}

async fn a_release_reaches_a_copy() {
    let nodes = volatile();
    warm(&client(&nodes)).await;
    nodes[0].restart(Restart::Empty);
    let locks = capped(&nodes).auto_join(false).build().expect("a lock");
    let guard = hold(&locks, NAME).await;
    rejoin(&nodes).await;
    assert!(nodes[0].exists(NAME));
    guard.release().await;
    assert!(locks.drain(SOON).await && !nodes.exists_anywhere(NAME));
}

/// Owner values as release 0.2.0 draws them: version 4 UUIDs.
#[derive(Debug, Default)]
struct Unmarked(SystemEntropy);

impl Entropy for Unmarked {
    fn owner(&self) -> Owner {
        Owner::from_bits(self.0.owner().to_bits() & !(0xf << 76) | 4 << 76)
    }

    fn chance(&self) -> f64 {
        self.0.chance()
    }
}

async fn an_older_clients_lock_is_waited_for_until_it_is_released() {
    let nodes = volatile();
    let older = capped(&nodes).entropy(Arc::new(Unmarked::default())).build().expect("a lock");
    let guard = hold_everywhere(&older, &nodes, NAME).await;
    nodes[0].restart(Restart::Empty);
    let (locks, uncapped) = (client(&nodes), Notify::new());
    let mut join = Box::pin(locks.join(|step| {
        if matches!(step, JoinStep::Wait(wait) if wait > DAY) {
            uncapped.notify_one();
        }
    }));
    tokio::select! {
        () = uncapped.notified() => assert!(!nodes[0].votes() && !nodes[0].exists(NAME)),
        joined = &mut join => panic!("it did not wait: {joined:?}"),
    }
    let seen = locks.inspect(NAME).await.expect("a name");
    assert_eq!(seen.count(|node| node.as_ref().is_ok_and(|node| node.rejoin_in > Some(DAY))), 1, "{seen:?}");
    guard.release().await;
    assert!(join.await.expect("Redis nodes").outcome.is_settled() && nodes[0].votes());
}

/// Older clients wait for the field `longest`, and accept only version 2.
async fn older_clients_are_told_of_long_locks_and_refused_requests_are_not_recorded() {
    let nodes = volatile();
    let locks = builder(nodes.urls()).ttl(DAY).build().expect("a lock");
    let _guard = hold(&locks, NAME).await;
    let told =
        || nodes.iter().map(record).all(|record| record["longest"] == "86400000" && record["version"] == "2");
    eventually(SOON, told).await;
    locks.lock(NAME).ttl(DAY * 20).try_acquire().await.expect_err("held");
    locks.extend_owner("nothing", Owner::from_bits(1), DAY * 20).await.expect("a name");
    warm(&client(&nodes)).await;
    assert!(told());
}

async fn a_ttl_is_recorded_again_after_the_records_were_replaced() {
    let nodes = volatile();
    let locks = client(&nodes);
    warm(&locks).await;
    nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    rejoin(&nodes).await;
    let _guard = hold(&locks, NAME).await;
    assert!(nodes.iter().filter(|node| record(node)["longest"] == "86400000").count() >= 2);
}

async fn a_client_that_saw_the_nodes_vote_makes_every_client_wait() {
    let nodes = volatile();
    let connect = || capped(&nodes).max_rejoin_wait(DAY).build().expect("a lock");
    let (veteran, newcomer) = (connect(), connect());
    warm(&veteran).await;
    nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    let is_refused = async |locks: &DistributedLock| {
        let error = locks.try_acquire(NAME).await.expect_err("a forgotten lease may be held");
        let availability = error.report().and_then(|report| report.availability());
        assert!(matches!(availability, Some(Availability::Recovering(wait)) if wait > DAY), "{error}");
        assert!(error.to_string().contains("the nodes can vote again in"), "{error}");
    };
    let afterwards = async {
        eventually(SOON, || nodes.iter().all(|node| node.exists(STOPWATCH))).await;
        is_refused(&newcomer).await;
    };
    tokio::join!(is_refused(&veteran), afterwards);
}

async fn a_holder_cannot_undo_a_break_that_missed_a_node() {
    let nodes = volatile();
    let (ours, theirs) = (Proxy::before_each(&nodes), Proxy::before_each(&nodes));
    let [holder, operator] =
        [&ours, &theirs].map(|links| builder(links.iter().map(Proxy::url)).build().expect("a lock"));
    let guard = hold(&holder, NAME).await;
    eventually(SOON, || nodes.iter().all(|node| record(node)["longest"] != "1")).await;
    ours[0].cut();
    theirs[2].cut();
    assert!(operator.break_lock(NAME, "stuck").await.expect("a name").token > guard.token());
    for _ in 0..3 {
        guard.extend(SOON).await.expect_err("broken");
    }
    assert!(!nodes[1].exists(NAME));
}

async fn inspection_writes_nothing_and_shows_the_wait() {
    let nodes = Cluster::start(3);
    warm(&client(&nodes)).await;
    nodes[0].restart(Restart::KeepData);
    nodes[1].restart(Restart::Empty);
    let before = nodes.each(RedisServer::snapshot);
    let locks = client(&nodes);
    let seen = locks.inspect(NAME).await.expect("a name");
    locks.list().await;
    assert_eq!(nodes.each(RedisServer::snapshot), before);
    let waits: Vec<_> = seen.iter().map(|node| node.answer.as_ref().expect("it answers").rejoin_in).collect();
    assert_eq!(waits, [Some(ms(2_022)), Some(ms(2_022)), None]);
    assert_eq!((seen.is_ready(), seen.availability()), (false, Some(Availability::Recovering(ms(2_022)))));
}

async fn a_newer_node_record_is_refused_and_left_untouched() {
    let nodes = volatile();
    warm(&client(&nodes)).await;
    nodes.iter().for_each(|node| node.ask::<()>(&["HSET", NODE_RECORD, "version", "3"]));
    let (before, locks) = (nodes.each(RedisServer::snapshot), client(&nodes));
    for _ in 0..2 {
        let error = locks.try_acquire(NAME).await.expect_err("a newer format");
        assert!(!error.is_retryable() && error.to_string().contains("upgrade this client"), "{error}");
    }
    let first = FirstStart { floor: 1 << 52, trust_restarts: true };
    assert!(!locks.init(first).await.expect("Redis nodes").outcome.is_settled());
    let amended = locks.amend(first).await.expect("Redis nodes");
    assert_eq!(amended.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::NewerFormat(_)))), 3);
    assert_eq!(nodes.each(RedisServer::snapshot), before);
}

async fn the_floor_is_raised_under_a_held_lock() {
    let nodes = volatile();
    let (locks, floor) = (builder(nodes.urls()).ttl(DAY).build().expect("a lock"), 1 << 52);
    let guard = hold(&locks, NAME).await;
    for floor in [floor, 5] {
        let report = locks.amend(FirstStart { floor, trust_restarts: false }).await.expect("Redis nodes");
        assert_eq!(report.count(|answer| *answer == NodeAnswer::Ready), 3, "{report}");
    }
    guard.extend(DAY).await.expect("still held");
    guard.release().await;
    for name in [NAME, "never used"] {
        assert!(hold(&locks, name).await.token().expect("fenced").get() > floor, "{name}");
    }
}

async fn counters_ahead_of_the_clocks_skip_what_old_dumps_lack() {
    let nodes = volatile();
    let (locks, mut last) = (client(&nodes), 1 << 52);
    locks.init(FirstStart { floor: last, trust_restarts: false }).await.expect("Redis nodes");
    nodes.iter().for_each(RedisServer::keep_snapshot);
    for _ in 0..5 {
        next_token(&locks, &mut last).await;
    }
    nodes.iter().for_each(|node| node.restart(Restart::Snapshot));
    let (lines, _guard) = log::listen();
    next_token(&client(&nodes), &mut last).await;
    assert!(format!("{lines:?}").contains("ahead of every clock"), "{lines:?}");
}

async fn a_backup_is_named_as_the_cause() {
    let nodes = Cluster::with(3, &without_persistence().config("repl-diskless-sync-delay", "0"));
    warm(&client(&nodes)).await;
    let mut backup = std::process::Command::new("redis-cli");
    backup.args(["-u", &nodes[0].url(), "--rdb"]).arg(nodes[0].data_folder().join("backup"));
    assert!(backup.output().expect("redis-cli runs").status.success());
    let (lines, _guard) = log::listen();
    rejoin(&nodes).await;
    assert!(format!("{lines:?}").contains("its replication id changed"), "{lines:?}");
}

async fn an_acl_without_the_stopwatch_or_scan_still_recovers() {
    for rules in ["~redfence:node ~warm-up +@all", "~* +@all -scan -time"] {
        let nodes = Cluster::with(3, &Options::new().user(&format!("app on >secret &* {rules}")));
        let locks =
            builder(nodes.iter().map(|node| node.url_as("app", "secret"))).ttl(CAP).build().expect("a lock");
        warm(&locks).await;
        nodes[0].ask::<()>(&["FLUSHALL"]);
        let joined = locks.join(|_| {}).await.expect("Redis nodes");
        assert!(nodes[0].votes(), "{rules}: {joined:?}");
    }
}
