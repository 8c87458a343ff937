//! Joins give a vote to nodes that are new, have restarted or have lost data. Rule R10 of `proto/safety.md`.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{FirstStart, JoinOutcome, JoinStep, ReleaseOutcome};
use redfence::{DistributedLock, LockBuilder, NodeId};
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::Script;
use tokio::sync::Notify;

use crate::live::checker::nodes_holding;
use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, bootstrap, builder, hold_everywhere, ms, print_measurement, warm_up,
};
use crate::live::support::{
    Cluster, DEADLINE, Deadline, Options, RedisServer, Restart, SHORT_DEADLINE, Stopwatch, eventually, live,
    log, require_redis_7,
};
use crate::live::tokens::assert_token_rises;

const SHORT_TTL: Duration = ms(1_000);

/// A builder with a short TTL, which keeps quarantines short.
pub(crate) fn short_ttl_builder(nodes: &Cluster) -> LockBuilder {
    builder(nodes.urls()).ttl(SHORT_TTL)
}

pub(crate) fn without_persistence() -> Options {
    Options::new().append_only(false)
}

/// Acquires and releases until the node votes, because an idle client starts no join. Returns the time taken.
pub(crate) async fn lock_until_node_votes(
    locks: &DistributedLock,
    node: &RedisServer,
    last_token: &mut u64,
) -> Duration {
    let (stopwatch, deadline) = (Stopwatch::start(), Deadline::after(SHORT_DEADLINE * 2));
    while !node.votes() {
        deadline.check("the node does not vote");
        assert_token_rises(locks, last_token).await;
    }
    stopwatch.elapsed()
}

#[live]
async fn a_node_that_restarted_or_lost_its_data_votes_while_a_long_lease_is_held() {
    for (restart, label) in
        [(Restart::KeepData, "restarted with its data"), (Restart::Empty, "lost its data")]
    {
        let nodes = Cluster::start(3);
        let locks = short_ttl_builder(&nodes).build().expect("a lock");
        let held = locks.lock("longer").ttl(FOREVER).acquire().await.expect("free");
        let mut last_token = 0;
        assert_token_rises(&locks, &mut last_token).await;
        nodes[0].restart(restart);
        let elapsed = lock_until_node_votes(&locks, &nodes[0], &mut last_token).await;
        assert_eq!(nodes[0].get("longer"), Some(held.owner().to_string()));
        print_measurement("join", label, elapsed);
        // A quorum now needs the rejoined node.
        nodes[1].kill();
        assert_token_rises(&locks, &mut last_token).await;
    }
}

#[live]
async fn a_node_whose_restarts_are_trusted_votes_at_once() {
    let nodes = Cluster::start(3);
    let locks = short_ttl_builder(&nodes).ttl(LONG_TTL).build().expect("a lock");
    let settings = FirstStart { floor: 70, trust_restarts: true };
    let started = locks.admin().init(settings).await.expect("Redis nodes").outcome;
    assert_matches!(started, JoinOutcome::Started { floor: 71 });
    let mut last_token = 70;
    assert_token_rises(&locks, &mut last_token).await;
    for node in &nodes {
        // A key that survives the restart looks like a rival's, and the client then skips token values.
        assert!(locks.drain(SHORT_DEADLINE).await);
        node.restart(Restart::KeepData);
        assert_token_rises(&locks, &mut last_token).await;
        assert!(node.votes());
    }
    assert!(last_token < 100, "{last_token}: there must be no second bootstrap");
}

/// Redis 6 lacks the setting `loading-process-events-interval-bytes`.
#[live(where_possible = require_redis_7)]
async fn a_node_that_still_loads_its_data_is_waited_for() {
    // Redis pauses after loading each key, and replies to clients in between.
    let slow_loading = [
        ("key-load-delay", "10000"),
        ("loading-process-events-interval-bytes", "1024"),
        ("rdbcompression", "no"),
    ];
    let options =
        slow_loading.iter().fold(without_persistence(), |options, (name, value)| options.config(name, value));
    let nodes = Arc::new(Cluster::with(3, &options));
    bootstrap(&nodes).await;
    let locks = short_ttl_builder(&nodes).node_timeout(ms(500)).build().expect("a lock");
    let mut last_token = 0;
    assert_token_rises(&locks, &mut last_token).await;
    // Loading takes 15 s, unless the delay is removed.
    let fill = "for n = 1, 1500 do redis.call('SET', 'data/' .. n, ARGV[1]) end";
    nodes[0].ask::<()>(&["EVAL", fill, "0", &"x".repeat(2_000)]);
    nodes[0].keep_snapshot();
    let starting = Arc::clone(&nodes);
    let starting = tokio::task::spawn_blocking(move || starting[0].restart(Restart::Snapshot));
    let deadline = Deadline::after(SHORT_DEADLINE);
    loop {
        let inspection = locks.inspect(NAME).await.expect("a name");
        if inspection
            .answer(NodeId::new(0))
            .is_some_and(|inspection| format!("{inspection:?}").contains("is loading"))
        {
            break;
        }
        assert!(
            !deadline.has_passed() && !starting.is_finished(),
            "it was never seen loading: {inspection:?}"
        );
    }
    nodes[1].stop();
    let error = locks.try_acquire(NAME).await.expect_err("one vote");
    assert!(error.is_retryable(), "{error}");
    nodes[1].cont();
    assert_token_rises(&locks, &mut last_token).await;
    nodes[0].ask::<()>(&["CONFIG", "SET", "key-load-delay", "0"]);
    starting.await.expect("it starts");
    lock_until_node_votes(&locks, &nodes[0], &mut last_token).await;
}

/// Runs one step of a join on one node, to simulate a client that dies afterwards.
fn run_join_step(node: &RedisServer, arguments: &[&str]) {
    let prefix = ["EVAL", Script::Join.text(), "1", NODE_RECORD, "upgrade"];
    node.ask::<redis::Value>(&[&prefix, arguments].concat());
}

#[live]
async fn an_interrupted_bootstrap_is_completed_by_the_next_client() {
    let nodes = Cluster::start(5);
    nodes.iter().for_each(|node| run_join_step(node, &["claim", "5"]));
    nodes.iter().for_each(|node| run_join_step(node, &["begin", "5"]));
    // Above any counter that is derived from a clock.
    let floor = (1_u64 << 52).to_string();
    let admit = ["admit", "5", &floor, "5", "5", "1000", "checked", ""];
    nodes.iter().take(2).for_each(|node| run_join_step(node, &admit));
    nodes[4].stop();
    let (deadline, mut attempts, mut non_voting_replies) = (Deadline::after(DEADLINE), 0, 0);
    while non_voting_replies < 3 {
        attempts += 1;
        // Only replies from all nodes can show that the non-voting ones are new. Until then, the client
        // changes nothing.
        let locks = short_ttl_builder(&nodes).node_timeout(ms(500)).build().expect("a lock");
        let error = locks.try_acquire(&format!("{NAME}/{attempts}")).await.expect_err("two votes");
        // A stall can end an attempt before the non-voting node has replied.
        if let AcquireError::NoQuorum { report, .. } = &error {
            non_voting_replies += usize::from(report.answer(NodeId::new(2)) == Some(&NodeAnswer::Empty));
        }
        assert!(error.is_retryable() && !deadline.has_passed(), "{error}");
        assert!(nodes[0].votes(), "{error}");
    }
    nodes[4].cont();
    // Nodes that were never used need no operator, and the TTL of the joining client adds no wait.
    let locks = short_ttl_builder(&nodes).ttl(LONG_TTL).build().expect("a lock");
    let assert_short_wait =
        |step| assert!(!matches!(step, JoinStep::Wait(wait) if wait > SHORT_TTL * 2), "{step:?}");
    let joined = locks.admin().join(assert_short_wait).await.expect("Redis nodes");
    assert!(joined.outcome.is_settled(), "{joined:?}");
    let mut last_token = 1 << 52;
    assert_token_rises(&locks, &mut last_token).await;
    assert!(nodes.iter().all(RedisServer::votes));
}

#[live]
async fn a_join_that_ends_at_any_step_is_completed_by_the_next_client() {
    type StepFilter = fn(&JoinStep) -> bool;
    let steps: [(&str, StepFilter); 5] = [
        ("look", |step| matches!(step, JoinStep::Probe)),
        ("claim", |step| matches!(step, JoinStep::Claim(_))),
        ("raise", |step| matches!(step, JoinStep::Raise(_))),
        ("copy", |step| matches!(step, JoinStep::Copy(_))),
        ("admit", |step| matches!(step, JoinStep::Admit(_))),
    ];
    let nodes = Cluster::start(3);
    let held =
        hold_everywhere(&short_ttl_builder(&nodes).ttl(FOREVER).build().expect("a lock"), &nodes, "held")
            .await;
    let mut last_token = 0;
    for (name, is_last_step) in steps {
        // A new client, because a background join from the previous step could finish this one.
        let locks = short_ttl_builder(&nodes).build().expect("a lock");
        assert_token_rises(&locks, &mut last_token).await;
        assert!(locks.drain(SHORT_DEADLINE).await);
        nodes[2].ask::<()>(&["FLUSHALL"]);
        let (dying, reached) =
            (short_ttl_builder(&nodes).auto_join(false).build().expect("a lock"), Notify::new());
        let join = dying.admin().join(|step| {
            if is_last_step(&step) {
                reached.notify_one()
            }
        });
        tokio::select! {
            biased;
            // Drop the join while the requests of this step are in flight.
            () = reached.notified() => {}
            joined = join => panic!("it ended before {name}: {joined:?}"),
        }
        let elapsed = lock_until_node_votes(&locks, &nodes[2], &mut last_token).await;
        assert_eq!(nodes_holding(&nodes, &held), 3, "after a join that ended at {name}");
        print_measurement("join", &format!("after one that ended at {name}:"), elapsed);
    }
    assert!(nodes.iter().all(RedisServer::votes));
}

#[live]
async fn three_joins_at_once_bring_a_node_back() {
    let nodes = Cluster::start(3);
    let (locks, mut last_token) = (short_ttl_builder(&nodes).auto_join(false), 0);
    let worker = locks.clone().build().expect("a lock");
    worker.admin().init(FirstStart::default()).await.expect("Redis nodes");
    assert_token_rises(&worker, &mut last_token).await;
    for restart in [Restart::Empty, Restart::KeepData] {
        nodes[2].restart(restart);
        let clients = [(); 3].map(|()| locks.clone().build().expect("a lock"));
        let (stopwatch, deadline, mut rounds) = (Stopwatch::start(), Deadline::after(SHORT_DEADLINE * 2), 0);
        while !nodes[2].votes() {
            deadline.check("the three joins block each other");
            let [a, b, c] = clients.each_ref().map(|client| client.admin().join(|_| {}));
            let (a, b, c) = tokio::join!(a, b, c);
            for joined in [a, b, c] {
                let outcome = joined.expect("Redis nodes").outcome;
                assert!(!outcome.is_permanent(), "{outcome}");
            }
            rounds += 1;
        }
        print_measurement("join", "three at once, rounds and time", (rounds, stopwatch.elapsed()));
        assert_token_rises(&worker, &mut last_token).await;
    }
}

#[live]
async fn a_client_without_auto_join_reports_the_non_voting_nodes() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).auto_join(false).build().expect("a lock");
    let error = locks.try_acquire(NAME).await.expect_err("new nodes do not vote");
    let AcquireError::NoQuorum { report, .. } = &error else { panic!("{error}") };
    assert!(report.count(|reply| *reply == NodeAnswer::Empty) >= 2, "{error}");
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert_eq!(nodes.keys("*"), vec![Some(Vec::<String>::new()); 3], "an empty node is left alone");
    let joined = locks.admin().join(|_| {}).await.expect("Redis nodes").outcome;
    assert_matches!(joined, JoinOutcome::Started { .. });
    locks.try_acquire(NAME).await.expect("all nodes vote").release().await;
}

#[live]
async fn recovery_from_lost_counters_can_be_left_to_the_operator() {
    let nodes = Cluster::start(3);
    let locks = short_ttl_builder(&nodes)
        .max_rejoin_wait(SHORT_TTL)
        .restart_after_total_loss(false)
        .build()
        .expect("a lock");
    let mut last_token = 0;
    assert_token_rises(&locks, &mut last_token).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    // A majority loses its data.
    [0, 1].iter().for_each(|&node: &usize| nodes[node].ask::<()>(&["FLUSHALL"]));
    let error = locks.lock(NAME).ttl(LONG_TTL).timeout(SHORT_TTL).acquire().await.expect_err("one vote");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    assert!(locks.drain(SHORT_DEADLINE).await);
    let refused = locks.admin().join(|_| {}).await.expect("Redis nodes").outcome;
    assert!(matches!(refused, JoinOutcome::CountersLost { .. }) && refused.is_permanent(), "{refused}");
    // Only the third node has its counters, so the operator supplies a floor above all issued tokens.
    let floor = last_token * 2;
    let started =
        locks.admin().init(FirstStart { floor, trust_restarts: false }).await.expect("Redis nodes").outcome;
    assert_eq!(started, JoinOutcome::Started { floor: floor + 1 });
    last_token = floor;
    assert_token_rises(&locks, &mut last_token).await;
}

#[live]
async fn a_version_1_record_has_no_vote_but_keeps_its_counter_bound() {
    let nodes = Cluster::start(3);
    // Above any counter that is derived from a clock.
    let high: u64 = 1 << 52;
    for node in &nodes {
        let record = ["HSET", NODE_RECORD, "epoch", "1", "floor", "0", "high", &high.to_string()];
        node.ask::<u64>(&record);
        node.ask::<()>(&["SET", &format!("redfence:counter:{NAME}"), &high.to_string()]);
    }
    let inspector = short_ttl_builder(&nodes).auto_join(false).build().expect("a lock");
    for report in inspector.inspect(NAME).await.expect("a name") {
        let record = report.answer.expect("an answer").record;
        assert_eq!((record.epoch, record.high), (None, Some(high)));
    }
    let locks = short_ttl_builder(&nodes).build().expect("a lock");
    let (stopwatch, mut last_token) = (Stopwatch::start(), high);
    assert_token_rises(&locks, &mut last_token).await;
    // Clients of version 1 may have held locks.
    assert!(stopwatch.elapsed() >= SHORT_TTL, "{:?}", stopwatch.elapsed());
}

#[live]
async fn nodes_that_cannot_join_cause_only_one_warning() {
    let nodes = Cluster::start(3);
    let (lines, _log_guard) = log::listen();
    // A lease that expires during a stall logs a warning of its own.
    let warnings = || lines.warnings() - lines.of("message=lost ");
    let (locks, mut last_token) = (short_ttl_builder(&nodes).build().expect("a lock"), 0);
    assert_token_rises(&locks, &mut last_token).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert_eq!(lines.of("nodes joined"), 1, "{lines:?}");
    assert_eq!(warnings(), 0, "{lines:?}");
    nodes[0].ask::<()>(&["FLUSHALL"]);
    nodes[1].kill();
    let (stopwatch, deadline, mut attempts) = (Stopwatch::start(), Deadline::after(SHORT_DEADLINE), 0);
    while stopwatch.elapsed() < SHORT_TTL * 2 || (attempts <= 10 && !deadline.has_passed()) {
        locks.try_acquire(NAME).await.expect_err("one vote");
        attempts += 1;
    }
    assert!(attempts > 10, "{attempts} attempts");
    assert_eq!(warnings(), 1, "after {attempts} attempts: {lines:?}");
    nodes[1].restart(Restart::KeepData);
    assert_token_rises(&locks, &mut last_token).await;
    eventually(SHORT_DEADLINE, || nodes.iter().all(RedisServer::votes)).await;
    assert_eq!((warnings(), lines.of("no quorum kept its vote")), (2, 1), "{lines:?}");
    print_measurement("log", "attempts and warnings while nodes could not join", (attempts, warnings()));
}

/// An attempt waits for a bootstrap in progress instead of failing on non-voting nodes.
#[live(multi_thread)]
async fn simultaneous_first_attempts_bootstrap_new_nodes_and_all_succeed() {
    for round in 0..10 {
        let nodes = Cluster::with(3, &without_persistence());
        let mut attempts = tokio::task::JoinSet::new();
        for client in 0..3 {
            let locks = builder(nodes.urls()).build().expect("a lock");
            for index in 0..30 {
                let locks = locks.clone();
                attempts.spawn(async move { locks.try_acquire(&format!("{client}/{index}")).await });
            }
        }
        while let Some(attempt) = attempts.join_next().await {
            let guard = attempt.expect("no panic").unwrap_or_else(|error| panic!("round {round}: {error}"));
            drop(guard);
        }
    }
}

/// The nodes have no persistence, so each must get its state back from the others.
#[live(multi_thread)]
async fn an_automatically_extended_lock_survives_a_rolling_restart() {
    let nodes = Cluster::with(3, &without_persistence());
    let client = builder(nodes.urls()).extend_interval(ms(200));
    let [holder, other] = [(); 2].map(|()| client.clone().build().expect("a lock"));
    warm_up(&holder).await;
    let guard = holder.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    let (token, owner) = (guard.token(), guard.owner().to_string());
    for node in &nodes {
        tokio::task::block_in_place(|| node.restart(Restart::KeepData));
        let (stopwatch, deadline) = (Stopwatch::start(), Deadline::after(SHORT_DEADLINE * 2));
        while !node.votes() || node.get(NAME).as_ref() != Some(&owner) {
            assert!(guard.is_held(), "{guard:?}");
            deadline.check(node.get(NAME));
            let second = other.try_acquire(NAME).await;
            assert!(second.is_err(), "two holders: {guard:?} and {second:?}");
            tokio::time::sleep(ms(20)).await;
        }
        print_measurement("join", "votes and holds the key again after", stopwatch.elapsed());
        let valid_until = guard.valid_until();
        eventually(SHORT_DEADLINE, || guard.valid_until() > valid_until).await;
    }
    assert_eq!((guard.token(), nodes_holding(&nodes, &guard)), (token, 3));
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    let next = other.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    assert!(next.token() > token);
}
