//! Fencing tokens on real nodes: every new holder's is larger, whatever happens to single nodes.
//! Rules R8 of `docs/safety.md`.

use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{Inspection, LostReason, ReleaseOutcome};
use redfence::{DistributedLock, NodeId};
use redfence_proto::scripts::NODE_RECORD;

use crate::live::checker::{signed, soak};
use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG, NAME, Proxied, SOON, bootstrap, builder, diskless, field, locks, measured, ms, number,
    trust_restarts, warm,
};
use crate::live::support::{
    Cluster, Condition, Flow, Live, Options, RedisServer, Restart, Stopwatch, eventually, live_tests,
};

/// The largest number that a node keeps.
const LARGEST: u64 = (1 << 53) - 1;

pub(crate) fn tests() -> Vec<Live> {
    let mut tests = live_tests![
        current_thread:
            p2_one_counter_far_ahead_is_not_forgotten_when_its_node_is_gone,
            p7_failed_confirm_rounds_lower_and_reuse_nothing,
            p8_numbers_end_with_a_refusal_and_are_written_as_integers,
            p9_the_token_stays_the_same_through_extensions,
            b78_names_leave_numbers_in_one_record_and_no_keys,
            b79_a_stale_holder_keeps_its_own_token,
            b80_another_handle_sees_who_holds_the_lock_and_for_how_long,
            b81_a_node_that_is_away_does_not_make_a_held_lock_look_free;
        multi_thread:
            b77_a_hundred_parallel_acquisitions_use_every_node_once
    ];
    let long = live_tests![
        current_thread:
            p1_tokens_rise_while_a_random_node_of_three_is_frozen,
            tokens_rise_while_random_nodes_are_frozen_killed_and_restarted
    ];
    let limit = Duration::from_secs(soak(180, 3600));
    tests.extend(long.into_iter().map(|test| test.within(limit)));
    tests
}

/// Acquires, compares, releases.
pub(crate) async fn next_token(locks: &DistributedLock, last: &mut u64) {
    let guard = locks.acquire_timeout(NAME, LONG).await.expect("a quorum is up");
    let token = guard.token().expect("fenced").get();
    assert!(token > *last, "{token} after {last}");
    *last = token;
    let until = guard.valid_until();
    let released = guard.release().await;
    // With a node frozen and a short node timeout, the outcome may be unknown.
    let expired = SystemClock::default().now() >= until;
    assert!(released.outcome != ReleaseOutcome::NotHeld || expired, "{}", released.report);
}

async fn p1_tokens_rise_while_a_random_node_of_three_is_frozen() {
    let nodes = diskless(3);
    // The node that was frozen just now still has yesterday's key when the next one freezes: a
    // short node timeout, try again.
    let build = || builder(nodes.urls()).node_timeout(ms(100)).build().expect("a lock");
    let clients = [build(), build()];
    locks(&nodes).acquire_timeout(NAME, SOON).await.expect("all nodes are up").release().await;
    let (mut last, rounds) = (0, soak(500, 5_000));
    let mut rng = fastrand::Rng::with_seed(1);
    for round in 0..rounds {
        let frozen = &nodes[rng.usize(0..3)];
        frozen.stop();
        next_token(&clients[round % 2], &mut last).await;
        frozen.cont();
    }
    measured("P1", "rounds, all tokens rising", rounds);
}

async fn tokens_rise_while_random_nodes_are_frozen_killed_and_restarted() {
    let nodes = Cluster::with(5, &Options::new().in_memory());
    bootstrap(&nodes).await;
    let build = || builder(nodes.urls()).ttl(ms(400)).node_timeout(ms(250)).build().expect("a lock");
    let clients = [build(), build()];
    warm(&clients[0]).await;
    let rounds = soak(200, 10_000);
    let (watch, mut last, mut faults) = (Stopwatch::start(), 0, [0, 0]);
    let mut ill: Option<&RedisServer> = None;
    let [mut rng, mut turns] = [1, 2].map(fastrand::Rng::with_seed);
    for round in 0..rounds {
        if round % 10 == 0 {
            match ill.take() {
                Some(node) if node.condition() == Condition::Stopped => node.cont(),
                Some(node) => {
                    node.restart(Restart::KeepData);
                    // With two more away, nobody could tell what the others know.
                    while !node.votes() {
                        next_token(&clients[turns.usize(0..2)], &mut last).await;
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
            ill = Some(node);
        }
        next_token(&clients[turns.usize(0..2)], &mut last).await;
    }
    let [frozen, killed] = faults;
    measured(
        "tokens",
        "acquisitions, frozen, killed and restarted, in",
        (rounds, frozen, killed, watch.elapsed()),
    );
}

async fn p2_one_counter_far_ahead_is_not_forgotten_when_its_node_is_gone() {
    let nodes = Cluster::start(3);
    trust_restarts(&nodes).await;
    let (a, b) = (locks(&nodes), locks(&nodes));
    warm(&b).await;
    let mut last = 0;
    next_token(&a, &mut last).await;
    assert!(a.drain(SOON).await);
    let ahead: u64 = nodes[0].ask(&["HINCRBY", NODE_RECORD, &field(), "1000"]);
    nodes[2].kill();
    next_token(&a, &mut last).await;
    assert!(last > ahead, "{last} is below a number that was answered");
    nodes[2].restart(Restart::KeepData);
    nodes[0].kill();
    // Another client: it has no hint, and none of its nodes but one has heard of the large number.
    next_token(&b, &mut last).await;
}

async fn p7_failed_confirm_rounds_lower_and_reuse_nothing() {
    let proxied = Proxied::start(3);
    let clock = TestClock::start();
    let (nodes, locks) =
        (&proxied.nodes, proxied.builder().node_timeout(SOON).clock(clock.clone()).build().expect("a lock"));
    let plain = self::locks(nodes);
    let mut last = 0;
    next_token(&plain, &mut last).await;
    assert!(plain.drain(SOON).await);
    warm(&locks).await;
    for round in 0..50 {
        // Numbers apart, by more than a client asks ahead: no two grants agree, a confirm round must
        // follow. They start from the largest, as a late confirm may have reached only some nodes.
        let largest = nodes.iter().filter_map(number).max().expect("numbers");
        let apart: Vec<_> = (0..3).map(|node| largest + 100 + (node + round) % 3 * 1_000).collect();
        for (node, start) in nodes.iter().zip(&apart) {
            node.ask::<u64>(&["HSET", NODE_RECORD, &field(), &start.to_string()]);
        }
        proxied.all(|proxy| proxy.hold_replies());
        let attempt = tokio::spawn(locks.lock(NAME).max_attempts(1).acquire());
        eventually(SOON, || nodes.iter().all(|node| node.exists(NAME))).await;
        proxied.all(|proxy| proxy.forget());
        // The grants are heard; the confirms come too late, or never.
        let requests = if round % 5 > 0 { Flow::Hold } else { Flow::Lose };
        // First at every node, so that no confirm passes one while the grant of another is heard.
        proxied.all(|proxy| proxy.set(requests, Flow::Hold));
        proxied.all(|proxy| proxy.set(requests, Flow::Pass));
        // A node is sent its confirm only after its grant was counted.
        eventually(SOON, || proxied.proxies.iter().all(|proxy| proxy.requests_of("EVALSHA") > 0)).await;
        clock.skip(SOON);
        let error = attempt.await.expect("no panic").expect_err("no confirm was answered");
        assert!(matches!(error, AcquireError::NoQuorum { .. }), "round {round}: {error}");
        proxied.all(|proxy| proxy.pass());
        assert!(locks.drain(SOON).await);
        assert!(!nodes.exists_anywhere(NAME), "round {round}");
        let raised = nodes.iter().zip(&apart).all(|(node, start)| number(node) > Some(*start));
        assert!(raised, "round {round}: a number was lowered");
    }
    let mut largest = nodes.iter().filter_map(number).max().expect("numbers");
    assert!(largest > last);
    next_token(&locks, &mut largest).await;
    next_token(&plain, &mut largest).await;
}

async fn p8_numbers_end_with_a_refusal_and_are_written_as_integers() {
    let nodes = Cluster::start(3);
    let (a, b) = (locks(&nodes), locks(&nodes));
    warm(&a).await;
    let preset = |number: u64| {
        nodes.each(|node| node.ask::<()>(&["HSET", NODE_RECORD, &field(), &number.to_string()]))
    };
    let written = || nodes.each(|node| node.ask::<String>(&["HGET", NODE_RECORD, &field()]));

    preset(1_000_000_000_000_000);
    let mut last = 0;
    next_token(&a, &mut last).await;
    assert_eq!(last, 1_000_000_000_000_001);
    assert!(a.drain(SOON).await);
    assert_eq!(written(), vec![Some("1000000000000001".to_owned()); 3]);

    preset(LARGEST - 1);
    next_token(&b, &mut last).await;
    assert_eq!(last, LARGEST);
    assert!(b.drain(SOON).await);
    // With and without a hint from before, time and again.
    for locks in [&a, &b, &a, &b] {
        let error = locks.try_acquire(NAME).await.expect_err("the numbers are used up");
        let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
        let exhausted = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Exhausted(_))));
        assert!(exhausted >= 2, "{error}");
        assert!(locks.drain(SOON).await);
        assert!(!nodes.exists_anywhere(NAME));
        assert_eq!(written(), vec![Some(LARGEST.to_string()); 3]);
    }
    a.try_acquire("another resource").await.expect("it has numbers of its own").release().await;
}

async fn p9_the_token_stays_the_same_through_extensions() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm(&locks).await;
    let guard = locks.acquire_timeout(NAME, SOON).await.expect("free");
    eventually(SOON, || signed(&nodes, &guard) == 3).await;
    let token = guard.token();
    let numbers = nodes.each(number);
    for _ in 0..20 {
        guard.extend(LONG).await.expect("held");
        assert_eq!(guard.token(), token);
    }
    assert_eq!(nodes.each(number), numbers, "an extension touches no number");
    guard.release().await;
}

async fn b77_a_hundred_parallel_acquisitions_use_every_node_once() {
    const NAMES: usize = 1_000;
    let nodes = Cluster::with(5, &Options::new().append_only(false));
    let locks = builder(nodes.urls()).node_timeout(LONG).build().expect("a lock");
    warm(&locks).await;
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
    eventually(SOON, || held() == [NAMES; 5]).await;
    // A sweep of the index reads one page and may set its cursor. More would be a grant sent twice.
    let granted: Vec<_> = sets().iter().zip(&before).map(|(after, before)| after - before).collect();
    for (node, sets) in nodes.iter().zip(granted) {
        let sweeps = node.calls("zrange");
        assert!((NAMES as u64..=NAMES as u64 + sweeps).contains(&sets), "{sets} with {sweeps} sweeps");
    }
    drop(guards);
    eventually(SOON, || held() == [0; 5]).await;
}

async fn b78_names_leave_numbers_in_one_record_and_no_keys() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    for i in 0..50 {
        locks.acquire_timeout(&format!("{NAME}/{i}"), SOON).await.expect("free").release().await;
    }
    assert!(locks.drain(SOON).await);
    // Numbers must outlive their locks, or tokens would begin again. There is one for each slot, so
    // the record has an end however many names are used.
    assert_eq!(nodes.each(|node| node.keys("*")), vec![Some(vec![NODE_RECORD.to_owned()]); 3]);
    let fields = nodes.each(|node| node.ask::<usize>(&["HLEN", NODE_RECORD]));
    assert!(
        fields.iter().all(|fields| fields.is_some_and(|fields| (50..=61).contains(&fields))),
        "{fields:?}"
    );
}

async fn b79_a_stale_holder_keeps_its_own_token() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm(&locks).await;
    let stale = locks.lock(NAME).ttl(ms(300)).acquire().await.expect("free");
    let token = stale.token();
    let next = locks.acquire_timeout(NAME, SOON).await.expect("free after the TTL");
    assert!(next.token() > token, "{:?} after {token:?}", next.token());
    assert_eq!(stale.token(), token);
    assert_eq!(stale.lost_reason(), Some(LostReason::Expired));
    assert_eq!(stale.remaining(), Duration::ZERO);
}

async fn b80_another_handle_sees_who_holds_the_lock_and_for_how_long() {
    let nodes = Cluster::start(3);
    let (holder, looker) = (locks(&nodes), locks(&nodes));
    warm(&holder).await;
    let guard = holder.acquire_timeout(NAME, SOON).await.expect("free");
    let owner = guard.owner().to_string();
    eventually(SOON, || nodes.count_with(NAME, &owner) == 3).await;
    let seen = looker.inspect(NAME).await.expect("a name");
    for (report, node) in seen.iter().zip(&nodes) {
        assert_eq!(report.address, node.addr().to_string());
        let seen = report.answer.as_ref().unwrap_or_else(|error| panic!("{}: {error}", report.address));
        assert_eq!(seen.holder.as_ref(), Some(&owner));
        assert!(seen.remaining.is_some_and(|left| Duration::ZERO < left && left <= LONG), "{seen:?}");
        assert_eq!(seen.number, guard.token().map(redfence::FencingToken::get));
    }
    guard.release().await;
    assert!(holder.drain(SOON).await);
    let free = looker.inspect(NAME).await.expect("a name");
    let is_free = |seen: &Result<Inspection, _>| seen.as_ref().is_ok_and(|seen| seen.holder.is_none());
    assert_eq!(free.count(is_free), 3, "{free:?}");
}

async fn b81_a_node_that_is_away_does_not_make_a_held_lock_look_free() {
    let nodes = Cluster::start(3);
    let (holder, looker) = (locks(&nodes), locks(&nodes));
    warm(&holder).await;
    let guard = holder.acquire_timeout(NAME, SOON).await.expect("free");
    let owner = guard.owner().to_string();
    eventually(SOON, || nodes.count_with(NAME, &owner) == 3).await;
    for away in [RedisServer::stop, RedisServer::kill] {
        away(&nodes[0]);
        let seen = looker.inspect(NAME).await.expect("a name");
        assert!(
            matches!(
                seen.answer(NodeId::new(0)),
                Some(Err(NodeError::NoAnswer(_) | NodeError::Unreachable(_)))
            ),
            "not heard is not free: {seen:?}"
        );
        for report in seen.iter().skip(1) {
            let holder = report.answer.as_ref().map(|seen| seen.holder.as_ref());
            assert_eq!(holder, Ok(Some(&owner)), "{}", report.address);
        }
    }
    guard.release().await;
}
