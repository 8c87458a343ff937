//! Nodes that come to a vote: new ones, restarted ones, and those that lost something.
//! Rules R10 of `docs/safety.md`.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{FirstStart, JoinOutcome, JoinStep, ReleaseOutcome};
use redfence::{DistributedLock, LockBuilder, NodeId};
use redfence_proto::lua::Script;
use redfence_proto::scripts::NODE_RECORD;
use tokio::sync::Notify;

use crate::live::checker::signed;
use crate::live::setup::{LONG, NAME, NEVER, SOON, bootstrap, builder, hold_everywhere, measured, ms, warm};
use crate::live::support::log;
use crate::live::support::{Cluster, Live, Options, RedisServer, Restart, Stopwatch, eventually, live_tests};
use crate::live::tokens::next_token;
use crate::live::version::since_redis_7;

pub(crate) fn tests() -> Vec<Live> {
    let mut tests = live_tests![
        current_thread:
            a_node_that_restarted_or_lost_its_data_votes_while_a_long_lease_is_held,
            a_node_whose_restarts_are_trusted_votes_at_once,
            a_first_start_that_died_half_way_is_completed_by_the_next_client,
            a_join_that_ends_at_any_step_is_completed_by_the_next_client,
            three_joins_at_once_bring_a_node_back,
            a_client_that_may_not_join_nodes_names_the_empty_ones,
            numbers_that_are_lost_are_left_to_the_operator_if_so_wished,
            a_record_of_version_1_is_empty_and_its_numbers_are_known,
            nodes_that_cannot_join_are_one_line_in_the_log;
        multi_thread:
            many_first_attempts_at_once_start_new_nodes_and_all_win,
            a_lock_that_extends_itself_survives_the_restart_of_all_nodes_one_after_the_other
    ];
    // Needs loading-process-events-interval-bytes.
    tests.extend(since_redis_7(live_tests![current_thread: a_node_that_still_loads_its_data_is_waited_for]));
    tests
}

const TTL: Duration = ms(1_000);

/// Short locks: what a node has forgotten is over soon.
pub(crate) fn quick(nodes: &Cluster) -> LockBuilder {
    builder(nodes.urls()).ttl(TTL)
}

pub(crate) fn without_persistence() -> Options {
    Options::new().append_only(false)
}

/// Acquires until the node votes: nobody brings a node back who has nothing to ask it.
pub(crate) async fn work_until_it_votes(
    locks: &DistributedLock,
    node: &RedisServer,
    last: &mut u64,
) -> Duration {
    let watch = Stopwatch::start();
    while !node.votes() {
        assert!(watch.elapsed() < SOON * 2, "it does not vote after {:?}", watch.elapsed());
        next_token(locks, last).await;
    }
    watch.elapsed()
}

async fn a_node_that_restarted_or_lost_its_data_votes_while_a_long_lease_is_held() {
    for (found, what) in [(Restart::KeepData, "restarted with its data"), (Restart::Empty, "lost its data")] {
        let nodes = Cluster::start(3);
        let locks = quick(&nodes).build().expect("a lock");
        let held = locks.lock("longer").ttl(NEVER).acquire().await.expect("free");
        let mut last = 0;
        next_token(&locks, &mut last).await;
        nodes[0].restart(found);
        let took = work_until_it_votes(&locks, &nodes[0], &mut last).await;
        assert_eq!(nodes[0].get("longer"), Some(held.owner().to_string()));
        measured("join", what, took);
        // Now it takes this node to make a quorum.
        nodes[1].kill();
        next_token(&locks, &mut last).await;
    }
}

async fn a_node_whose_restarts_are_trusted_votes_at_once() {
    let nodes = Cluster::start(3);
    let locks = quick(&nodes).ttl(LONG).build().expect("a lock");
    let first = FirstStart { floor: 70, trust_restarts: true };
    let started = locks.init(first).await.expect("Redis nodes").outcome;
    assert!(matches!(started, JoinOutcome::Started { floor: 71 }), "{started}");
    let mut last = 70;
    next_token(&locks, &mut last).await;
    for node in &nodes {
        // A key that survives the restart looks like a rival, and the client then skips numbers.
        assert!(locks.drain(SOON).await);
        node.restart(Restart::KeepData);
        next_token(&locks, &mut last).await;
        assert!(node.votes());
    }
    assert!(last < 100, "{last}: nobody has started anew");
}

async fn a_node_that_still_loads_its_data_is_waited_for() {
    // It takes its time for each key, and looks at its clients in between.
    let slow = [
        ("key-load-delay", "10000"),
        ("loading-process-events-interval-bytes", "1024"),
        ("rdbcompression", "no"),
    ];
    let options =
        slow.iter().fold(without_persistence(), |options, (name, value)| options.config(name, value));
    let nodes = Arc::new(Cluster::with(3, &options));
    bootstrap(&nodes).await;
    let locks = quick(&nodes).node_timeout(ms(500)).build().expect("a lock");
    let mut last = 0;
    next_token(&locks, &mut last).await;
    // Loading takes 15 s, unless the delay is removed.
    let fill = "for n = 1, 1500 do redis.call('SET', 'data/' .. n, ARGV[1]) end";
    nodes[0].ask::<()>(&["EVAL", fill, "0", &"x".repeat(2_000)]);
    nodes[0].keep_snapshot();
    let starting = Arc::clone(&nodes);
    let starting = tokio::task::spawn_blocking(move || starting[0].restart(Restart::Snapshot));
    let watch = Stopwatch::start();
    loop {
        let seen = locks.inspect(NAME).await.expect("a name");
        if seen.answer(NodeId::new(0)).is_some_and(|seen| format!("{seen:?}").contains("is loading")) {
            break;
        }
        assert!(watch.elapsed() < SOON && !starting.is_finished(), "it was never seen loading: {seen:?}");
    }
    nodes[1].stop();
    let error = locks.try_acquire(NAME).await.expect_err("one vote");
    assert!(error.is_retryable(), "{error}");
    nodes[1].cont();
    next_token(&locks, &mut last).await;
    nodes[0].ask::<()>(&["CONFIG", "SET", "key-load-delay", "0"]);
    starting.await.expect("it starts");
    work_until_it_votes(&locks, &nodes[0], &mut last).await;
}

/// One step of a join at one node, as a client that dies after it sends it.
fn step(node: &RedisServer, words: &[&str]) {
    let begin = ["EVAL", Script::Join.text(), "1", NODE_RECORD, "upgrade"];
    node.ask::<redis::Value>(&[&begin, words].concat());
}

async fn a_first_start_that_died_half_way_is_completed_by_the_next_client() {
    let nodes = Cluster::start(5);
    nodes.iter().for_each(|node| step(node, &["claim", "5"]));
    nodes.iter().for_each(|node| step(node, &["begin", "5"]));
    // Above any number that a clock gives.
    let floor = (1_u64 << 52).to_string();
    let admit = ["admit", "5", &floor, "5", "5", "1000", "checked", ""];
    nodes.iter().take(2).for_each(|node| step(node, &admit));
    nodes[4].stop();
    let (watch, mut attempts, mut heard) = (Stopwatch::start(), 0, 0);
    while heard < 3 {
        attempts += 1;
        // All must answer before anybody can tell that the others are new; until then nothing is
        // touched.
        let locks = quick(&nodes).node_timeout(ms(500)).build().expect("a lock");
        let error = locks.try_acquire(&format!("{NAME}/{attempts}")).await.expect_err("two votes");
        // A stall can end an attempt before the empty node has replied.
        if let AcquireError::NoQuorum { report, .. } = &error {
            heard += usize::from(report.answer(NodeId::new(2)) == Some(&NodeAnswer::Empty));
        }
        assert!(error.is_retryable() && watch.elapsed() < LONG, "{error}");
        assert!(nodes[0].votes(), "{error}");
    }
    nodes[4].cont();
    // Nodes that were never used need no operator, and the TTL of the joining client adds no wait.
    let locks = quick(&nodes).ttl(LONG).build().expect("a lock");
    let short = |step| assert!(!matches!(step, JoinStep::Wait(wait) if wait > TTL * 2), "{step:?}");
    let joined = locks.join(short).await.expect("Redis nodes");
    assert!(joined.outcome.is_settled(), "{joined:?}");
    let mut last = 1 << 52;
    next_token(&locks, &mut last).await;
    assert!(nodes.iter().all(RedisServer::votes));
}

async fn a_join_that_ends_at_any_step_is_completed_by_the_next_client() {
    type Is = fn(&JoinStep) -> bool;
    let steps: [(&str, Is); 5] = [
        ("look", |step| matches!(step, JoinStep::Look)),
        ("claim", |step| matches!(step, JoinStep::Claim(_))),
        ("raise", |step| matches!(step, JoinStep::Raise(_))),
        ("copy", |step| matches!(step, JoinStep::Copy(_))),
        ("admit", |step| matches!(step, JoinStep::Admit(_))),
    ];
    let nodes = Cluster::start(3);
    let held = hold_everywhere(&quick(&nodes).ttl(NEVER).build().expect("a lock"), &nodes, "held").await;
    let mut last = 0;
    for (name, is_it) in steps {
        // A new client, because a background join from the previous step could finish this one.
        let locks = quick(&nodes).build().expect("a lock");
        next_token(&locks, &mut last).await;
        assert!(locks.drain(SOON).await);
        nodes[2].ask::<()>(&["FLUSHALL"]);
        let (dying, reached) = (quick(&nodes).auto_join(false).build().expect("a lock"), Notify::new());
        let join = dying.join(|step| {
            if is_it(&step) {
                reached.notify_one()
            }
        });
        tokio::select! {
            biased;
            // The requests of this step are on their way, and nobody hears the answers.
            () = reached.notified() => {}
            joined = join => panic!("it ended before {name}: {joined:?}"),
        }
        let took = work_until_it_votes(&locks, &nodes[2], &mut last).await;
        assert_eq!(signed(&nodes, &held), 3, "after a join that ended at {name}");
        measured("join", &format!("after one that ended at {name}:"), took);
    }
    assert!(nodes.iter().all(RedisServer::votes));
}

async fn three_joins_at_once_bring_a_node_back() {
    let nodes = Cluster::start(3);
    let (locks, mut last) = (quick(&nodes).auto_join(false), 0);
    let ours = locks.clone().build().expect("a lock");
    ours.init(FirstStart::default()).await.expect("Redis nodes");
    next_token(&ours, &mut last).await;
    for found in [Restart::Empty, Restart::KeepData] {
        nodes[2].restart(found);
        let clients = [(); 3].map(|()| locks.clone().build().expect("a lock"));
        let (watch, mut rounds) = (Stopwatch::start(), 0);
        while !nodes[2].votes() {
            assert!(watch.elapsed() < SOON * 2, "three joins hinder each other for ever");
            let [a, b, c] = clients.each_ref().map(|client| client.join(|_| {}));
            let (a, b, c) = tokio::join!(a, b, c);
            for joined in [a, b, c] {
                let outcome = joined.expect("Redis nodes").outcome;
                assert!(!outcome.is_permanent(), "{outcome}");
            }
            rounds += 1;
        }
        measured("join", "three at once, rounds and time", (rounds, watch.elapsed()));
        next_token(&ours, &mut last).await;
    }
}

async fn a_client_that_may_not_join_nodes_names_the_empty_ones() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).auto_join(false).build().expect("a lock");
    let error = locks.try_acquire(NAME).await.expect_err("new nodes do not vote");
    let AcquireError::NoQuorum { report, .. } = &error else { panic!("{error}") };
    assert!(report.count(|said| *said == NodeAnswer::Empty) >= 2, "{error}");
    assert!(locks.drain(SOON).await);
    assert_eq!(nodes.keys("*"), vec![Some(Vec::<String>::new()); 3], "an empty node is left alone");
    let joined = locks.join(|_| {}).await.expect("Redis nodes").outcome;
    assert!(matches!(joined, JoinOutcome::Started { .. }), "{joined}");
    locks.try_acquire(NAME).await.expect("all nodes vote").release().await;
}

async fn numbers_that_are_lost_are_left_to_the_operator_if_so_wished() {
    let nodes = Cluster::start(3);
    let locks = quick(&nodes).max_rejoin_wait(TTL).restart_after_total_loss(false).build().expect("a lock");
    let mut last = 0;
    next_token(&locks, &mut last).await;
    assert!(locks.drain(SOON).await);
    // More than a quorum can spare.
    [0, 1].iter().for_each(|&node: &usize| nodes[node].ask::<()>(&["FLUSHALL"]));
    let error = locks.lock(NAME).ttl(LONG).timeout(TTL).acquire().await.expect_err("one vote");
    assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
    assert!(locks.drain(SOON).await);
    let refused = locks.join(|_| {}).await.expect("Redis nodes").outcome;
    assert!(matches!(refused, JoinOutcome::NumbersLost { .. }) && refused.is_permanent(), "{refused}");
    // The third still knows its numbers, and the operator adds what nobody can know.
    let floor = last * 2;
    let started = locks.init(FirstStart { floor, trust_restarts: false }).await.expect("Redis nodes").outcome;
    assert_eq!(started, JoinOutcome::Started { floor: floor + 1 });
    last = floor;
    next_token(&locks, &mut last).await;
}

async fn a_record_of_version_1_is_empty_and_its_numbers_are_known() {
    let nodes = Cluster::start(3);
    // Above any number that a clock gives.
    let high: u64 = 1 << 52;
    for node in &nodes {
        let record = ["HSET", NODE_RECORD, "epoch", "1", "floor", "0", "high", &high.to_string()];
        node.ask::<u64>(&record);
        node.ask::<()>(&["SET", &format!("redfence:counter:{NAME}"), &high.to_string()]);
    }
    let looking = quick(&nodes).auto_join(false).build().expect("a lock");
    for report in looking.inspect(NAME).await.expect("a name") {
        let record = report.answer.expect("an answer").record;
        assert_eq!((record.epoch, record.high), (None, Some(high)));
    }
    let locks = quick(&nodes).build().expect("a lock");
    let (watch, mut last) = (Stopwatch::start(), high);
    next_token(&locks, &mut last).await;
    // Clients of version 1 may have held locks.
    assert!(watch.elapsed() >= TTL, "{:?}", watch.elapsed());
}

async fn nodes_that_cannot_join_are_one_line_in_the_log() {
    let nodes = Cluster::start(3);
    let (lines, _guard) = log::listen();
    // A lease that expires during a stall logs a warning of its own.
    let warnings = || lines.warnings() - lines.of("message=lost ");
    let (locks, mut last) = (quick(&nodes).build().expect("a lock"), 0);
    next_token(&locks, &mut last).await;
    assert!(locks.drain(SOON).await);
    assert_eq!(lines.of("nodes joined"), 1, "{lines:?}");
    assert_eq!(warnings(), 0, "{lines:?}");
    nodes[0].ask::<()>(&["FLUSHALL"]);
    nodes[1].kill();
    let (watch, mut attempts) = (Stopwatch::start(), 0);
    while watch.elapsed() < TTL * 2 || (attempts <= 10 && watch.elapsed() < SOON) {
        locks.try_acquire(NAME).await.expect_err("one vote");
        attempts += 1;
    }
    assert!(attempts > 10, "{attempts} attempts");
    assert_eq!(warnings(), 1, "after {attempts} attempts: {lines:?}");
    nodes[1].restart(Restart::KeepData);
    next_token(&locks, &mut last).await;
    eventually(SOON, || nodes.iter().all(RedisServer::votes)).await;
    assert_eq!((warnings(), lines.of("no quorum kept its vote")), (2, 1), "{lines:?}");
    measured("log", "attempts and warnings while nodes could not join", (attempts, warnings()));
}

/// Nobody is told that nodes are empty, who would only have had to wait for the join that was under
/// way.
async fn many_first_attempts_at_once_start_new_nodes_and_all_win() {
    for round in 0..10 {
        let nodes = Cluster::with(3, &without_persistence());
        let mut attempts = tokio::task::JoinSet::new();
        for client in 0..3 {
            let locks = builder(nodes.urls()).build().expect("a lock");
            for number in 0..30 {
                let locks = locks.clone();
                attempts.spawn(async move { locks.try_acquire(&format!("{client}/{number}")).await });
            }
        }
        while let Some(attempt) = attempts.join_next().await {
            let guard = attempt.expect("no panic").unwrap_or_else(|error| panic!("round {round}: {error}"));
            drop(guard);
        }
    }
}

/// On nodes that keep nothing: what they knew comes back from the others.
async fn a_lock_that_extends_itself_survives_the_restart_of_all_nodes_one_after_the_other() {
    let nodes = Cluster::with(3, &without_persistence());
    let client = builder(nodes.urls()).extend_interval(ms(200));
    let [holder, other] = [(); 2].map(|()| client.clone().build().expect("a lock"));
    warm(&holder).await;
    let guard = holder.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    eventually(SOON, || signed(&nodes, &guard) == 3).await;
    let (token, owner) = (guard.token(), guard.owner().to_string());
    for node in &nodes {
        tokio::task::block_in_place(|| node.restart(Restart::KeepData));
        let watch = Stopwatch::start();
        while !node.votes() || node.get(NAME).as_ref() != Some(&owner) {
            assert!(guard.is_held(), "{guard:?}");
            assert!(watch.elapsed() < SOON * 2, "after {:?}: {:?}", watch.elapsed(), node.get(NAME));
            let second = other.try_acquire(NAME).await;
            assert!(second.is_err(), "two holders: {guard:?} and {second:?}");
            tokio::time::sleep(ms(20)).await;
        }
        measured("join", "votes and holds the key again after", watch.elapsed());
        let until = guard.valid_until();
        eventually(SOON, || guard.valid_until() > until).await;
    }
    assert_eq!((guard.token(), signed(&nodes, &guard)), (token, 3));
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    let next = other.acquire_timeout(NAME, SOON).await.expect("free");
    assert!(next.token() > token);
}
