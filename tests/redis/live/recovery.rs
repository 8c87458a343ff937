//! The node record and the quarantine on real servers (R15). Durations are checked in virtual time, in
//! `tests/sim/recovery.rs`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use redfence::lock::clock::{Entropy, SystemEntropy};
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{Availability, FirstStart, JoinStep};
use redfence::{DistributedLock, LockBuilder, LockGuard, Owner};
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::{INDEX, QUARANTINE};
use redis::aio::PubSub;

use crate::live::joins::without_persistence;
use crate::live::nodes_restart::extend_with_retries;
use crate::live::setup::{LONG_TTL, NAME, assert_held, builder, epoch, hold_everywhere, warm_up};
use crate::live::support::{
    Cluster, DEADLINE, Flow, Options, Proxy, RedisServer, Restart, SHORT_DEADLINE, eventually, live, log,
    require_redis_cli,
};
use crate::live::tokens::assert_token_rises;

const DAY: Duration = Duration::from_secs(86_400);
const MAX_REJOIN_WAIT: Duration = Duration::from_millis(500);

fn short_wait_builder(nodes: &Cluster) -> LockBuilder {
    builder(nodes.urls()).ttl(DAY).max_rejoin_wait(MAX_REJOIN_WAIT)
}

fn client(nodes: &Cluster) -> DistributedLock {
    short_wait_builder(nodes).build().expect("a lock")
}

fn volatile_nodes() -> Cluster {
    Cluster::with(3, &without_persistence())
}

async fn hold(locks: &DistributedLock, name: &str) -> LockGuard {
    locks.lock(name).auto_extend(false).timeout(SHORT_DEADLINE).await.expect("free")
}

async fn rejoin(nodes: &Cluster) {
    let joined = client(nodes).admin().join(|_| {}).await.expect("Redis nodes");
    assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
}

fn record(node: &RedisServer) -> BTreeMap<String, String> {
    node.ask(&["HGETALL", NODE_RECORD])
}

#[live]
async fn day_long_locks_survive_the_loss_of_each_node_and_other_data_is_not_copied() {
    let nodes = volatile_nodes();
    let _guard = hold(&client(&nodes), NAME).await;
    // More locks than one page holds.
    let (fill_script, owner) = (
        "for n = 1, 2500 do
            redis.call('SET', 'many/' .. n, ARGV[1], 'EX', 9000)
            redis.call('ZADD', KEYS[1], 0, 'many/' .. n)
        end",
        SystemEntropy::default().owner(),
    );
    nodes.iter().for_each(|node| node.ask::<()>(&["EVAL", fill_script, "1", INDEX, &owner.to_string()]));
    nodes[2].ask::<()>(&["SET", "checksum", &"a".repeat(32)]);
    for node in &nodes {
        node.restart(Restart::Empty);
        rejoin(&nodes).await;
        assert_eq!((node.keys("many/*").len(), node.exists("checksum")), (2_500, false));
    }
    assert_held(&nodes, NAME).await;
    assert_held(&nodes, "many/2500").await;
}

#[live]
async fn a_lock_released_while_a_node_was_down_does_not_come_back() {
    let nodes = volatile_nodes();
    let locks = client(&nodes);
    let guard = hold_everywhere(&locks, &nodes, NAME).await;
    nodes[0].keep_snapshot();
    guard.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    nodes[0].restart(Restart::Snapshot);
    assert!(nodes[0].exists(NAME));
    rejoin(&nodes).await;
    assert!(!nodes.exists_anywhere(NAME));
}

#[live]
async fn a_release_removes_a_key_that_a_rejoin_copied() {
    let nodes = volatile_nodes();
    warm_up(&client(&nodes)).await;
    nodes[0].restart(Restart::Empty);
    let locks = short_wait_builder(&nodes).auto_join(false).build().expect("a lock");
    let guard = hold(&locks, NAME).await;
    rejoin(&nodes).await;
    assert!(nodes[0].exists(NAME));
    guard.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await && !nodes.exists_anywhere(NAME));
}

#[live]
async fn held_leases_continue_after_all_nodes_restart_and_the_quarantine_needs_no_client() {
    let nodes = Cluster::start(3);
    let connect = || short_wait_builder(&nodes).max_rejoin_wait(DAY).build().expect("a lock");
    let holder = connect();
    let guard = hold(&holder, "guard").await;
    let portable = holder.lock(NAME).acquire_portable().await.expect("free");
    nodes.iter().for_each(RedisServer::kill);
    nodes.iter().for_each(|node| node.restart(Restart::KeepData));
    extend_with_retries(&guard, DAY * 2).await;
    portable.extend(DAY * 2).await.expect("extended during the quarantine");
    assert!(guard.remaining() > DAY && portable.remaining() > DAY);
    let token = portable.token();
    guard.release().await;
    assert!(holder.drain(SHORT_DEADLINE).await);
    drop((portable, holder));

    let assert_refused = async || {
        let locks = connect();
        let error = locks.try_acquire("guard").await.expect_err("a forgotten lease may be held");
        let remaining = error.report().and_then(|report| report.availability());
        assert_matches!(remaining, Some(Availability::Recovering(remaining)) if remaining > DAY - LONG_TTL * 5,
            "{error}");
        locks.admin().finish_rejoin().await;
    };
    assert_refused().await;
    nodes[0].restart(Restart::Empty);
    assert_refused().await;
    assert!(nodes[0].votes() && nodes[0].exists(QUARANTINE), "a rejoin copies the quarantine");

    // Let the quarantine expire on the nodes while no client is running.
    let epochs = nodes.each(epoch);
    nodes.iter().for_each(|node| assert!(node.ask::<bool>(&["PEXPIRE", QUARANTINE, "50"])));
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(QUARANTINE)).await;
    let next = connect().try_acquire("guard").await.expect("the first attempt after the quarantine");
    assert!(next.token() > token && nodes.each(epoch) == epochs);
    assert_held(&nodes, NAME).await;
}

#[live]
async fn granted_ttls_are_recorded_and_refused_ones_are_not() {
    let nodes = volatile_nodes();
    let locks = builder(nodes.urls()).ttl(DAY).build().expect("a lock");
    let _guard = hold(&locks, NAME).await;
    let ttl_is_recorded = || nodes.iter().map(record).all(|record| record["ttl"] == "86400000");
    eventually(SHORT_DEADLINE, ttl_is_recorded).await;
    locks.lock(NAME).ttl(DAY * 20).try_acquire().await.expect_err("held");
    locks.extend_owner("nothing", Owner::from_bits(1), DAY * 20).await.expect("a name");
    warm_up(&client(&nodes)).await;
    assert!(ttl_is_recorded());
}

#[live]
async fn a_ttl_is_recorded_again_after_the_records_were_replaced() {
    let nodes = volatile_nodes();
    let locks = client(&nodes);
    warm_up(&locks).await;
    nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    rejoin(&nodes).await;
    let _guard = hold(&locks, NAME).await;
    assert!(nodes.iter().filter(|node| record(node)["ttl"] == "86400000").count() >= 2);
}

#[live]
async fn a_client_that_notices_a_total_data_loss_starts_a_quarantine_for_all() {
    let nodes = volatile_nodes();
    let connect = || short_wait_builder(&nodes).max_rejoin_wait(DAY).build().expect("a lock");
    let (old_client, new_client) = (connect(), connect());
    warm_up(&old_client).await;
    nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    let assert_quarantined = async |locks: &DistributedLock| {
        let error = locks.try_acquire(NAME).await.expect_err("a forgotten lease may be held");
        let availability = error.report().and_then(|report| report.availability());
        assert_matches!(availability, Some(Availability::Recovering(wait)) if wait > DAY - LONG_TTL,
            "{error}");
        assert!(error.to_string().contains("the nodes can vote again in"), "{error}");
    };
    let check_new_client = async {
        eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.exists(QUARANTINE) && node.votes())).await;
        assert_quarantined(&new_client).await;
    };
    tokio::join!(assert_quarantined(&old_client), check_new_client);
}

#[live]
async fn a_holder_cannot_undo_a_break_that_missed_a_node() {
    let nodes = volatile_nodes();
    let (holder_proxies, operator_proxies) = (Proxy::before_each(&nodes), Proxy::before_each(&nodes));
    let [holder, operator] = [&holder_proxies, &operator_proxies]
        .map(|proxies| builder(proxies.iter().map(Proxy::url)).build().expect("a lock"));
    let guard = hold(&holder, NAME).await;
    eventually(SHORT_DEADLINE, || nodes.iter().all(|node| record(node)["ttl"] != "1")).await;
    holder_proxies[0].cut();
    operator_proxies[2].cut();
    assert!(operator.admin().break_lock(NAME, "stuck").await.expect("a name").token > guard.token());
    for _ in 0..3 {
        guard.extend(Duration::from_secs(20)).await.expect_err("broken");
    }
    assert!(!nodes[1].exists(NAME));
}

#[live]
async fn inspection_writes_nothing_and_shows_the_wait() {
    let nodes = Cluster::start(3);
    warm_up(&client(&nodes)).await;
    nodes[0].restart(Restart::KeepData);
    nodes[1].restart(Restart::Empty);
    let before = nodes.each(RedisServer::snapshot);
    let locks = client(&nodes);
    let report = locks.inspect(NAME).await.expect("a name");
    locks.list().await;
    assert_eq!(nodes.each(RedisServer::snapshot), before);
    let rejoin_waits: Vec<_> =
        report.iter().map(|node| node.answer.as_ref().expect("it answers").rejoin_in).collect();
    assert_eq!(rejoin_waits, [Some(MAX_REJOIN_WAIT), Some(MAX_REJOIN_WAIT), None]);
    assert_eq!(
        (report.is_ready(), report.availability()),
        (false, Some(Availability::Recovering(MAX_REJOIN_WAIT)))
    );
}

#[live]
async fn a_newer_node_record_is_refused_and_left_untouched() {
    let nodes = volatile_nodes();
    warm_up(&client(&nodes)).await;
    nodes.iter().for_each(|node| node.ask::<()>(&["HSET", NODE_RECORD, "version", "4"]));
    let (before, locks) = (nodes.each(RedisServer::snapshot), client(&nodes));
    for _ in 0..2 {
        let error = locks.try_acquire(NAME).await.expect_err("a newer format");
        assert!(!error.is_retryable() && error.to_string().contains("upgrade this client"), "{error}");
    }
    let settings = FirstStart { floor: 1 << 52, trust_restarts: true };
    assert!(!locks.admin().init(settings).await.expect("Redis nodes").outcome.is_settled());
    let amended = locks.admin().amend(settings).await.expect("Redis nodes");
    assert_eq!(amended.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::NewerFormat(_)))), 3);
    assert_eq!(nodes.each(RedisServer::snapshot), before);
}

#[live]
async fn the_floor_is_raised_under_a_held_lock() {
    let nodes = volatile_nodes();
    let (locks, floor) = (builder(nodes.urls()).ttl(DAY).build().expect("a lock"), 1 << 52);
    let guard = hold(&locks, NAME).await;
    for floor in [floor, 5] {
        let report =
            locks.admin().amend(FirstStart { floor, trust_restarts: false }).await.expect("Redis nodes");
        assert_eq!(report.count(|answer| *answer == NodeAnswer::Ready), 3, "{report}");
    }
    guard.extend(DAY).await.expect("still held");
    guard.release().await;
    for name in [NAME, "never used"] {
        assert!(hold(&locks, name).await.token().expect("fenced").get() > floor, "{name}");
    }
}

#[live]
async fn counters_ahead_of_the_clocks_repeat_no_token_after_old_snapshots() {
    let nodes = volatile_nodes();
    let (locks, mut last_token) = (client(&nodes), 1 << 52);
    locks.admin().init(FirstStart { floor: last_token, trust_restarts: false }).await.expect("Redis nodes");
    nodes.iter().for_each(RedisServer::keep_snapshot);
    for _ in 0..5 {
        assert_token_rises(&locks, &mut last_token).await;
    }
    nodes.iter().for_each(|node| node.restart(Restart::Snapshot));
    let (lines, _guard) = log::listen();
    assert_token_rises(&client(&nodes), &mut last_token).await;
    assert!(format!("{lines:?}").contains("ahead of every clock"), "{lines:?}");
}

#[live(needs = require_redis_cli)]
async fn a_backup_is_logged_as_the_cause_of_a_rejoin() {
    let nodes = Cluster::with(3, &without_persistence().config("repl-diskless-sync-delay", "0"));
    warm_up(&client(&nodes)).await;
    let mut backup = std::process::Command::new("redis-cli");
    backup.args(["-u", &nodes[0].url(), "--rdb"]).arg(nodes[0].data_folder().join("backup"));
    assert!(backup.output().expect("redis-cli runs").status.success());
    let (lines, _guard) = log::listen();
    rejoin(&nodes).await;
    assert!(format!("{lines:?}").contains("its replication id changed"), "{lines:?}");
}

#[live]
async fn an_acl_without_other_keys_scan_or_time_still_recovers() {
    for rules in ["~redfence:* ~warm-up +@all", "~* +@all -scan -time"] {
        let nodes = Cluster::with(3, &Options::new().user(&format!("app on >secret &* {rules}")));
        let locks = builder(nodes.iter().map(|node| node.url_as("app", "secret"))).build().expect("a lock");
        warm_up(&locks).await;
        nodes[0].ask::<()>(&["FLUSHALL"]);
        let joined = locks.admin().join(|_| {}).await.expect("Redis nodes");
        assert!(nodes[0].votes(), "{rules}: {joined:?}");
    }
}

#[live]
async fn a_subscriber_to_a_pattern_does_not_delay_the_first_use() {
    let nodes = volatile_nodes();
    nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    let monitor = redis::Client::open(nodes.urls()[0].as_str()).expect("a URL");
    let mut monitor = monitor.get_async_pubsub().await.expect("a connection");
    monitor.psubscribe("*").await.expect("a subscription");
    let locks = builder(nodes.urls()).max_rejoin_wait(DAY).build().expect("a lock");
    locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("nobody holds it").release().await;
}

#[live]
async fn a_subscriber_to_a_pattern_at_a_lone_voter_does_not_delay_the_bootstrap() {
    let nodes = Cluster::start(3);
    rejoin(&nodes).await;
    nodes.iter().skip(1).for_each(|node| node.restart(Restart::KeepData));
    let monitor = redis::Client::open(nodes.urls()[0].as_str()).expect("a URL");
    let mut monitor = monitor.get_async_pubsub().await.expect("a connection");
    monitor.psubscribe("*").await.expect("a subscription");
    let mut steps = Vec::new();
    let joined = client(&nodes).admin().join(|step| steps.push(step)).await.expect("Redis nodes");
    assert!(nodes.iter().all(RedisServer::votes), "{joined:?}");
    assert!(!steps.iter().any(|step| matches!(step, JoinStep::Wait(_))), "{steps:?}");
}

#[live]
async fn a_new_client_of_flushed_nodes_waits_only_for_a_connected_holder() {
    for is_portable in [false, true] {
        let nodes = volatile_nodes();
        let flush = || nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
        let subscribers = || nodes[0].ask::<(String, u64)>(&["PUBSUB", "NUMSUB", "redfence:holders:0"]).1;
        warm_up(&client(&nodes)).await;
        // A late reply can show the flush to the holder, whose own bootstrap would then replace the roll call.
        let holder = short_wait_builder(&nodes).auto_join(false).build().expect("a lock");
        eventually(SHORT_DEADLINE, || subscribers() == 0).await;
        let request = holder.lock(NAME).ttl(DAY);
        let lease: Box<dyn Send> = if is_portable {
            Box::new(request.acquire_portable().await.expect("free"))
        } else {
            Box::new(request.auto_extend(false).acquire().await.expect("free"))
        };
        eventually(SHORT_DEADLINE, || subscribers() == 1).await;
        flush();
        let newcomer = builder(nodes.urls()).max_rejoin_wait(DAY).build().expect("a lock");
        let error = newcomer.try_acquire(NAME).await.expect_err("the lease is valid");
        let availability = error.report().and_then(|report| report.availability());
        assert_matches!(availability, Some(Availability::Recovering(wait)) if wait > DAY / 2, "{error}");

        drop((lease, holder));
        eventually(SHORT_DEADLINE, || subscribers() == 0).await;
        flush();
        let guard = newcomer.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("nobody holds it");
        guard.release().await;
        flush();
        client(&nodes)
            .acquire_timeout(NAME, SHORT_DEADLINE)
            .await
            .expect("an idle client is no holder")
            .release()
            .await;
    }
}

/// Subscribes to the roll calls of each node, as a holder does.
async fn attend_roll_calls(nodes: &Cluster) -> Vec<PubSub> {
    let mut subscriptions = Vec::new();
    for url in nodes.urls() {
        let client = redis::Client::open(url).expect("a URL");
        let mut subscription = client.get_async_pubsub().await.expect("a connection");
        subscription.subscribe("redfence:holders:0").await.expect("a subscription");
        subscriptions.push(subscription);
    }
    subscriptions
}

#[live]
async fn a_roll_call_without_a_timely_answer_starts_no_bootstrap() {
    let nodes = volatile_nodes();
    nodes.iter().for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    let _holder = attend_roll_calls(&nodes).await;
    let proxies = Proxy::before_each(&nodes);
    proxies.iter().for_each(|proxy| proxy.set(Flow::DelayWord("NUMSUB", DAY), Flow::Pass));
    let newcomer = builder(proxies.iter().map(Proxy::url)).max_rejoin_wait(DAY).build().expect("a lock");
    let admin = newcomer.admin();
    let mut steps = Vec::new();
    let is_repeated = || proxies.iter().any(|proxy| proxy.requests_of("PUBLISH") > 1);
    tokio::select! {
        _ = admin.join(|step| steps.push(step)) => {}
        () = eventually(DEADLINE, is_repeated) => {}
    }
    assert!(!steps.iter().any(|step| matches!(step, JoinStep::Claim(_))), "{steps:?}");
}

#[live]
async fn a_roll_call_at_voters_sends_no_command_that_the_documented_user_lacks() {
    let nodes = volatile_nodes();
    warm_up(&client(&nodes)).await;
    let _holder = attend_roll_calls(&nodes).await;
    let proxies = Proxy::before_each(&nodes);
    let newcomer = builder(proxies.iter().map(Proxy::url)).build().expect("a lock");
    newcomer.admin().join(|_| {}).await.expect("Redis nodes");
    let requests_of = |name| proxies.iter().map(|proxy| proxy.requests_of(name)).sum::<usize>();
    assert!(requests_of("PUBLISH") > 0);
    assert_eq!(requests_of("PUBSUB"), 0);
}
