//! Each new holder gets a larger fencing token, whatever happens to single nodes. Rule R8 of
//! `proto/safety.md`.

use std::assert_matches;
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{Inspection, LostReason, ReleaseOutcome};
use redfence::{DistributedLock, NodeId};
use redfence_proto::node::keys::NODE_RECORD;

use crate::live::checker::nodes_holding;
use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG_TTL, NAME, ProxiedNodes, bootstrap, builder, counter, counter_field, diskless, locks, ms,
    print_measurement, trust_restarts, warm_up,
};
use crate::live::support::{
    Cluster, Condition, DEADLINE, Flow, Options, RedisServer, Restart, SHORT_DEADLINE, Stopwatch, eventually,
    live, soak,
};

/// The largest counter that a node stores.
const MAX_COUNTER: u64 = (1 << 53) - 1;

/// Acquires and releases the lock. Checks that the token exceeds `last_token`, and stores it there.
pub(crate) async fn assert_token_rises(locks: &DistributedLock, last_token: &mut u64) {
    let guard = locks.acquire_timeout(NAME, DEADLINE).await.expect("a quorum is up");
    let token = guard.token().expect("fenced").get();
    assert!(token > *last_token, "{token} after {last_token}");
    *last_token = token;
    let valid_until = guard.valid_until();
    let released = guard.release().await;
    // With a node frozen and a short node timeout, the outcome may be unknown.
    let expired = SystemClock::default().now() >= valid_until;
    assert!(released.outcome != ReleaseOutcome::NotHeld || expired, "{}", released.report);
}

#[live(within = Duration::from_secs(soak(180, 3600)))]
async fn p1_tokens_rise_while_a_random_node_of_three_is_frozen() {
    let nodes = diskless(3);
    // A node that has just resumed may still hold an old key when the next one freezes. A short node timeout
    // makes the client retry soon.
    let build = || builder(nodes.urls()).node_timeout(ms(100)).build().expect("a lock");
    let clients = [build(), build()];
    locks(&nodes).acquire_timeout(NAME, SHORT_DEADLINE).await.expect("all nodes are up").release().await;
    let (mut last_token, rounds) = (0, soak(500, 5_000));
    let mut rng = fastrand::Rng::with_seed(1);
    for round in 0..rounds {
        let frozen = &nodes[rng.usize(0..3)];
        frozen.stop();
        assert_token_rises(&clients[round % 2], &mut last_token).await;
        frozen.cont();
    }
    print_measurement("P1", "rounds, all tokens rising", rounds);
}

#[live(within = Duration::from_secs(soak(180, 3600)))]
async fn tokens_rise_while_random_nodes_are_frozen_killed_and_restarted() {
    let nodes = Cluster::start(5);
    bootstrap(&nodes).await;
    let build = || builder(nodes.urls()).ttl(ms(400)).node_timeout(ms(250)).build().expect("a lock");
    let clients = [build(), build()];
    warm_up(&clients[0]).await;
    let rounds = soak(200, 10_000);
    let (stopwatch, mut last_token, mut faults) = (Stopwatch::start(), 0, [0, 0]);
    let mut faulty: Option<&RedisServer> = None;
    let [mut rng, mut client_rng] = [1, 2].map(fastrand::Rng::with_seed);
    for round in 0..rounds {
        if round % 10 == 0 {
            match faulty.take() {
                Some(node) if node.condition() == Condition::Stopped => node.cont(),
                Some(node) => {
                    node.restart(Restart::KeepData);
                    // Wait for the rejoin. Otherwise further faults could leave fewer than a quorum of
                    // voters.
                    while !node.votes() {
                        assert_token_rises(&clients[client_rng.usize(0..2)], &mut last_token).await;
                    }
                }
                None => {}
            }
            let node = &nodes[rng.usize(0..5)];
            let kind = usize::from(rng.bool());
            if kind == 0 {
                node.stop()
            } else {
                node.kill()
            }
            faults[kind] += 1;
            faulty = Some(node);
        }
        assert_token_rises(&clients[client_rng.usize(0..2)], &mut last_token).await;
    }
    let [frozen, killed] = faults;
    print_measurement(
        "tokens",
        "acquisitions, frozen, killed and restarted, in",
        (rounds, frozen, killed, stopwatch.elapsed()),
    );
}

#[live]
async fn p2_one_counter_far_ahead_is_not_forgotten_when_its_node_is_gone() {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let (a, b) = (locks(&nodes), locks(&nodes));
    warm_up(&b).await;
    let mut last_token = 0;
    assert_token_rises(&a, &mut last_token).await;
    assert!(a.drain(SHORT_DEADLINE).await);
    let ahead: u64 = nodes[0].ask(&["HINCRBY", NODE_RECORD, &counter_field(), "1000"]);
    nodes[2].kill();
    assert_token_rises(&a, &mut last_token).await;
    assert!(last_token > ahead, "{last_token} is below a number that was answered");
    nodes[2].restart(Restart::KeepData);
    nodes[0].kill();
    // This client has no hint, and only one of the running nodes has seen the large counter.
    assert_token_rises(&b, &mut last_token).await;
}

#[live]
async fn p7_failed_confirm_rounds_lower_no_counter_and_reuse_no_token() {
    let proxied = ProxiedNodes::start(3);
    let clock = TestClock::start();
    let (nodes, locks) = (
        &proxied.nodes,
        proxied.builder().node_timeout(SHORT_DEADLINE).clock(clock.clone()).build().expect("a lock"),
    );
    let direct = self::locks(nodes);
    let mut last_token = 0;
    assert_token_rises(&direct, &mut last_token).await;
    assert!(direct.drain(SHORT_DEADLINE).await);
    warm_up(&locks).await;
    for round in 0..50 {
        // Spread the counters by more than a hint can raise them, so that no two votes agree and a confirm
        // round must follow. Start from the largest, as a late confirm may have reached only some nodes.
        let largest = nodes.iter().filter_map(counter).max().expect("numbers");
        let start_values: Vec<_> = (0..3).map(|node| largest + 100 + (node + round) % 3 * 1_000).collect();
        for (node, start) in nodes.iter().zip(&start_values) {
            node.ask::<u64>(&["HSET", NODE_RECORD, &counter_field(), &start.to_string()]);
        }
        proxied.each_proxy(|proxy| proxy.hold_replies());
        let attempt = tokio::spawn(locks.lock(NAME).max_attempts(1).acquire());
        eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.exists(NAME))).await;
        proxied.each_proxy(|proxy| proxy.forget());
        // The client receives the votes, but its confirm requests are delayed or lost.
        let requests = if round % 5 > 0 { Flow::Hold } else { Flow::Lose };
        // Block requests at every node before releasing any reply, so that no confirm gets through.
        proxied.each_proxy(|proxy| proxy.set(requests, Flow::Hold));
        proxied.each_proxy(|proxy| proxy.set(requests, Flow::Pass));
        // A node is sent its confirm only after its grant was counted.
        eventually(SHORT_DEADLINE, || proxied.proxies.iter().all(|proxy| proxy.requests_of("EVALSHA") > 0))
            .await;
        clock.skip(SHORT_DEADLINE);
        let error = attempt.await.expect("no panic").expect_err("no confirm was answered");
        assert_matches!(error, AcquireError::NoQuorum { .. }, "round {round}: {error}");
        proxied.each_proxy(|proxy| proxy.pass());
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert!(!nodes.exists_anywhere(NAME), "round {round}");
        let raised = nodes.iter().zip(&start_values).all(|(node, start)| counter(node) > Some(*start));
        assert!(raised, "round {round}: a number was lowered");
    }
    let mut largest = nodes.iter().filter_map(counter).max().expect("numbers");
    assert!(largest > last_token);
    assert_token_rises(&locks, &mut largest).await;
    assert_token_rises(&direct, &mut largest).await;
}

#[live]
async fn p8_counters_are_stored_as_integers_and_fail_at_their_maximum() {
    let nodes = Cluster::start(3);
    let (a, b) = (locks(&nodes), locks(&nodes));
    warm_up(&a).await;
    let preset = |counter: u64| {
        nodes.each(|node| node.ask::<()>(&["HSET", NODE_RECORD, &counter_field(), &counter.to_string()]))
    };
    let written = || nodes.each(|node| node.ask::<String>(&["HGET", NODE_RECORD, &counter_field()]));

    preset(1_000_000_000_000_000);
    let mut last_token = 0;
    assert_token_rises(&a, &mut last_token).await;
    assert_eq!(last_token, 1_000_000_000_000_001);
    assert!(a.drain(SHORT_DEADLINE).await);
    assert_eq!(written(), vec![Some("1000000000000001".to_owned()); 3]);

    preset(MAX_COUNTER - 1);
    assert_token_rises(&b, &mut last_token).await;
    assert_eq!(last_token, MAX_COUNTER);
    assert!(b.drain(SHORT_DEADLINE).await);
    // The error repeats, whether or not the client has a hint near the maximum.
    for locks in [&a, &b, &a, &b] {
        let error = locks.try_acquire(NAME).await.expect_err("the numbers are used up");
        let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
        let exhausted = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Exhausted(_))));
        assert!(exhausted >= 2, "{error}");
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert!(!nodes.exists_anywhere(NAME));
        assert_eq!(written(), vec![Some(MAX_COUNTER.to_string()); 3]);
    }
    a.try_acquire("another resource").await.expect("it has numbers of its own").release().await;
}

#[live]
async fn p9_the_token_stays_the_same_through_extensions() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    let token = guard.token();
    let counters = nodes.each(counter);
    for _ in 0..20 {
        guard.extend(LONG_TTL).await.expect("held");
        assert_eq!(guard.token(), token);
    }
    assert_eq!(nodes.each(counter), counters, "an extension touches no number");
    guard.release().await;
}

#[live(multi_thread)]
async fn b77_a_hundred_parallel_acquisitions_use_every_node_once() {
    const NAMES: usize = 1_000;
    let nodes = Cluster::with(5, &Options::new().append_only(false));
    let locks = builder(nodes.urls()).node_timeout(DEADLINE).build().expect("a lock");
    warm_up(&locks).await;
    let sets = || nodes.each(|node| node.calls("set")).into_iter().flatten().collect::<Vec<_>>();
    let before = sets();
    let mut tasks = tokio::task::JoinSet::new();
    for worker in 0..100 {
        let locks = locks.clone();
        tasks.spawn(async move {
            let mut guards = Vec::new();
            for i in (worker..NAMES).step_by(100) {
                guards.push(locks.try_acquire(&format!("{NAME}/{i}")).await.expect("nobody else wants it"));
            }
            guards
        });
    }
    let guards = tasks.join_all().await;
    let held =
        || nodes.keys(&format!("{NAME}/*")).into_iter().flatten().map(|keys| keys.len()).collect::<Vec<_>>();
    eventually(SHORT_DEADLINE, || held() == [NAMES; 5]).await;
    // A sweep of the index reads one page and may set its cursor. More would be a grant sent twice.
    let granted: Vec<_> = sets().iter().zip(&before).map(|(after, before)| after - before).collect();
    for (node, sets) in nodes.iter().zip(granted) {
        let sweeps = node.calls("zrange");
        assert!((NAMES as u64..=NAMES as u64 + sweeps).contains(&sets), "{sets} with {sweeps} sweeps");
    }
    drop(guards);
    eventually(SHORT_DEADLINE, || held() == [0; 5]).await;
}

#[live]
async fn b78_released_locks_leave_only_counters_in_the_node_record() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    for i in 0..50 {
        locks.acquire_timeout(&format!("{NAME}/{i}"), SHORT_DEADLINE).await.expect("free").release().await;
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    // Counters must outlive their locks, or tokens would restart. There is one for each slot, so the record's
    // size is bounded however many names are used.
    assert_eq!(nodes.each(|node| node.keys("*")), vec![Some(vec![NODE_RECORD.to_owned()]); 3]);
    let fields = nodes.each(|node| node.ask::<usize>(&["HLEN", NODE_RECORD]));
    assert!(
        fields.iter().all(|fields| fields.is_some_and(|fields| (50..=61).contains(&fields))),
        "{fields:?}"
    );
}

#[live]
async fn b79_a_stale_holder_keeps_its_own_token() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let stale = locks.lock(NAME).auto_extend(false).ttl(ms(300)).acquire().await.expect("free");
    let token = stale.token();
    let next = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free after the TTL");
    assert!(next.token() > token, "{:?} after {token:?}", next.token());
    assert_eq!(stale.token(), token);
    assert_eq!(stale.lost_reason(), Some(LostReason::Expired));
    assert_eq!(stale.remaining(), Duration::ZERO);
}

#[live]
async fn b80_another_client_sees_who_holds_the_lock_and_for_how_long() {
    let nodes = Cluster::start(3);
    let (holder, inspector) = (locks(&nodes), locks(&nodes));
    warm_up(&holder).await;
    let guard = holder.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let owner = guard.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &owner) == 3).await;
    let inspection = inspector.inspect(NAME).await.expect("a name");
    for (report, node) in inspection.iter().zip(&nodes) {
        assert_eq!(report.address, node.addr().to_string());
        let inspection = report.answer.as_ref().unwrap_or_else(|error| panic!("{}: {error}", report.address));
        assert_eq!(inspection.holder.as_ref(), Some(&owner));
        assert!(
            inspection.remaining.is_some_and(|remaining| Duration::ZERO < remaining && remaining <= LONG_TTL),
            "{inspection:?}"
        );
        assert_eq!(inspection.counter, guard.token().map(redfence::FencingToken::get));
    }
    guard.release().await;
    assert!(holder.drain(SHORT_DEADLINE).await);
    let free = inspector.inspect(NAME).await.expect("a name");
    let is_free = |inspection: &Result<Inspection, _>| {
        inspection.as_ref().is_ok_and(|inspection| inspection.holder.is_none())
    };
    assert_eq!(free.count(is_free), 3, "{free:?}");
}

#[live]
async fn b81_an_unreachable_node_does_not_make_a_held_lock_look_free() {
    let nodes = Cluster::start(3);
    let (holder, inspector) = (locks(&nodes), locks(&nodes));
    warm_up(&holder).await;
    let guard = holder.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let owner = guard.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &owner) == 3).await;
    for fault in [RedisServer::stop, RedisServer::kill] {
        fault(&nodes[0]);
        let inspection = inspector.inspect(NAME).await.expect("a name");
        assert_matches!(
            inspection.answer(NodeId::new(0)),
            Some(Err(NodeError::NoAnswer(_) | NodeError::Unreachable(_))),
            "not heard is not free: {inspection:?}"
        );
        for report in inspection.iter().skip(1) {
            let holder = report.answer.as_ref().map(|inspection| inspection.holder.as_ref());
            assert_eq!(holder, Ok(Some(&owner)), "{}", report.address);
        }
    }
    guard.release().await;
}
