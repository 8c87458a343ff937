//! A release removes only the holder's own keys, reports its outcome, and leaves nothing behind (field
//! reports, section D). Rules R6, R12, R14 of `proto/safety.md`.

use std::collections::{BTreeMap, HashSet};

use redfence::DistributedLock;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::Owner;
use redfence_proto::node::keys::NODE_RECORD;

use crate::live::checker::nodes_holding;
use crate::live::clock::TestClock;
use crate::live::setup::{
    FOREVER, LONG_TTL, NAME, ProxiedNodes, bootstrap, builder, hold_everywhere, locks, ms, print_measurement,
    timed, wait_for_key_expiry, warm_up, within_deadline,
};
use crate::live::support::{Cluster, Proxy, RedisServer, SHORT_DEADLINE, eventually, live};

#[live]
async fn the_next_acquisition_finds_no_old_key_at_a_slow_node() {
    let proxied = ProxiedNodes::start(3);
    let locks = proxied.locks();
    warm_up(&locks).await;
    proxied.proxies[2].delay(ms(0), ms(50));
    for _ in 0..5 {
        // The two fast nodes form the quorum, before the slow node has replied to the grant.
        locks.try_acquire(NAME).await.expect("free").release().await;
        let next = locks.try_acquire(NAME).await.expect("free again");
        eventually(SHORT_DEADLINE, || nodes_holding(&proxied.nodes, &next) == 3).await;
        next.release().await;
    }
}

#[live]
async fn b46_a_late_release_leaves_the_successors_lock_alone() {
    let nodes = Cluster::start(5);
    let (a, b) = (locks(&nodes), locks(&nodes));
    late_release_is_harmless(&nodes, &a, &b).await;
}

#[live]
async fn b47_tasks_of_one_thread_do_not_free_each_others_lock() {
    let nodes = Cluster::start(3);
    let shared = locks(&nodes);
    let (nodes, shared) = (std::sync::Arc::new(nodes), shared);
    let task = tokio::spawn(async move { late_release_is_harmless(&nodes, &shared, &shared).await });
    task.await.expect("no panic");
}

/// A's lock expires, B takes over, A releases: "not held", and B's keys stay.
async fn late_release_is_harmless(nodes: &Cluster, a: &DistributedLock, b: &DistributedLock) {
    warm_up(a).await;
    let first =
        a.lock(NAME).auto_extend(false).ttl(ms(500)).timeout(SHORT_DEADLINE).acquire().await.expect("free");
    wait_for_key_expiry(a, nodes).await;
    let second = b.try_acquire(NAME).await.expect("free again");
    let owner = second.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &owner) == nodes.len()).await;

    assert_eq!(first.lost_reason(), Some(LostReason::Expired));
    let released = first.release().await;
    assert_eq!(released.outcome, ReleaseOutcome::NotHeld, "{}", released.report);
    assert_eq!(nodes.count_with(NAME, &owner), nodes.len());
    second.extend(LONG_TTL).await.expect("still held");
    assert_eq!(nodes.count_with(NAME, &owner), nodes.len());
    assert_eq!(second.release().await.outcome, ReleaseOutcome::Released);
}

#[live(multi_thread)]
async fn b48_every_acquisition_has_its_own_owner_value() {
    let nodes = Cluster::start(3);
    let (a, b) = (locks(&nodes), locks(&nodes));
    warm_up(&a).await;
    let mut tasks = tokio::task::JoinSet::new();
    for i in 0..60 {
        let locks = if i % 2 == 0 { a.clone() } else { b.clone() };
        tasks.spawn(async move {
            // Three tasks share each name, and acquire it one after the other.
            let guard = locks
                .acquire_timeout(&format!("{NAME}/{}", i / 3), SHORT_DEADLINE)
                .await
                .expect("free in time");
            let owner = guard.owner();
            guard.release().await;
            owner
        });
    }
    let owners: HashSet<_> = tasks.join_all().await.into_iter().collect();
    assert_eq!(owners.len(), 60);
}

#[live]
async fn b49_releasing_an_expired_lock_answers_at_once() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).node_timeout(FOREVER).build().expect("a lock");
    warm_up(&locks).await;
    let guard = locks.lock(NAME).auto_extend(false).ttl(ms(200)).acquire().await.expect("free");
    guard.lost().await;
    wait_for_key_expiry(&locks, &nodes).await;
    let released = within_deadline(guard.release()).await;
    assert_eq!(released.outcome, ReleaseOutcome::NotHeld, "{}", released.report);
    let (drained, elapsed) = timed(locks.drain(SHORT_DEADLINE)).await;
    assert!(drained, "it went on releasing what is not held for {elapsed:?}");
}

#[live(multi_thread)]
async fn b50_a_release_around_the_expiry_is_released_or_not_held() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let ttl = ms(400);
    let mut outcomes = BTreeMap::<_, u32>::new();
    for batch in 0..50 {
        // A stall can make every acquisition of a batch fail, so continue until there are enough samples.
        if batch >= 5 && outcomes.values().sum::<u32>() >= 100 {
            break;
        }
        let mut tasks = tokio::task::JoinSet::new();
        for i in 0..40_u64 {
            let locks = locks.clone();
            tasks.spawn(async move {
                let name = format!("{NAME}/{batch}/{i}");
                let started = tokio::time::Instant::now();
                let guard = locks.lock(&name).auto_extend(false).ttl(ttl).try_acquire().await.ok()?;
                // Release between 5 ms before and 5 ms after the keys expire.
                tokio::time::sleep_until(started + ttl - ms(5) + ttl / 1600 * u32::try_from(i).ok()?).await;
                Some(guard.release().await)
            });
        }
        for released in tasks.join_all().await.into_iter().flatten() {
            let decided = matches!(released.outcome, ReleaseOutcome::Released | ReleaseOutcome::NotHeld);
            assert!(decided, "{:?} [{}]", released.outcome, released.report);
            *outcomes.entry(released.outcome).or_default() += 1;
        }
    }
    print_measurement("b50", "outcomes", &outcomes);
    assert!(
        outcomes.values().sum::<u32>() >= 100,
        "too few locks could be had on this machine: {outcomes:?}"
    );
}

#[live(multi_thread)]
async fn b52_a_node_that_hung_during_the_release_is_cleared_when_it_wakes() {
    let nodes = Cluster::start(3);
    bootstrap(&nodes).await;
    let clock = TestClock::start();
    // One pause is shorter and one longer than the 1 s after which the client abandons a silent connection.
    for pause in [ms(500), ms(1_500)] {
        let locks = builder(nodes.urls()).node_timeout(ms(500)).clock(clock.clone()).build().expect("a lock");
        warm_up(&locks).await;
        let guard = hold_everywhere(&locks, &nodes, NAME).await;
        nodes[1].stop();
        let released = clock.paused(guard.release()).await;
        assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
        tokio::time::sleep(pause).await;
        nodes[1].cont();
        let ((), elapsed) = timed(eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME))).await;
        print_measurement("b52", "keys gone after the node woke", elapsed);
    }
}

#[live]
async fn b53_a_release_whose_replies_were_lost_still_reports_released() {
    let proxied = ProxiedNodes::start(3);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let guard = locks.try_acquire(NAME).await.expect("free");
    eventually(SHORT_DEADLINE, || proxied.nodes.count_with(NAME, &guard.owner().to_string()) == 3).await;
    proxied.each_proxy(|proxy| proxy.drop_replies());
    let release = tokio::spawn(guard.release());
    eventually(SHORT_DEADLINE, || !proxied.nodes.exists_anywhere(NAME)).await;
    assert!(!release.is_finished(), "nobody can have heard of it");
    proxied.each_proxy(|proxy| proxy.pass());
    let released = release.await.expect("no panic");
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
}

#[live]
async fn b54_releasing_a_lock_that_is_not_held_is_reported_and_changes_nothing() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let unknown_owner = Owner::from_bits(7);
    let while_free = locks.release_owner(NAME, unknown_owner).await.expect("a name");
    assert_eq!(while_free.count(|answer| *answer == NodeAnswer::NotMine), 3, "{while_free}");

    let guard = locks.try_acquire(NAME).await.expect("free");
    let owner = guard.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &owner) == 3).await;
    let foreign = locks.release_owner(NAME, unknown_owner).await.expect("a name");
    assert_eq!(foreign.count(|answer| *answer == NodeAnswer::NotMine), 3, "{foreign}");
    assert_eq!(nodes.count_with(NAME, &owner), 3);

    let own = locks.release_owner(NAME, guard.owner()).await.expect("a name");
    assert_eq!(own.count(|answer| *answer == NodeAnswer::Released), 3, "{own}");
    let late = guard.release().await;
    assert_eq!(late.outcome, ReleaseOutcome::NotHeld, "{}", late.report);
}

#[live]
async fn b55_run_returns_the_error_of_the_work_although_no_node_replies() {
    for fault in [Proxy::cut, Proxy::black_hole] {
        let proxied = ProxiedNodes::start(3);
        let client = proxied.builder().node_timeout(ms(500)).build().expect("a lock");
        warm_up(&client).await;
        let work = async |_| {
            proxied.each_proxy(fault);
            Err::<(), _>("exit 7")
        };
        assert_eq!(within_deadline(client.run_timeout(NAME, SHORT_DEADLINE, work)).await, Ok(Err("exit 7")));
    }
}

#[live]
async fn b56_the_same_client_locks_again_after_an_expiry() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    for _ in 0..2 {
        let expired = locks.lock(NAME).auto_extend(false).ttl(ms(300)).acquire().await.expect("free");
        assert_eq!(expired.lost().await, LostReason::Expired);
        wait_for_key_expiry(&locks, &nodes).await;
        assert_eq!(expired.release().await.outcome, ReleaseOutcome::NotHeld);
        let again = locks.try_acquire(NAME).await.expect("free again");
        assert_eq!(again.release().await.outcome, ReleaseOutcome::Released);
    }
}

#[live]
async fn b57_a_cancelled_release_ends_the_lease_and_continues_in_the_background() {
    let proxied = ProxiedNodes::start(3);
    bootstrap(&proxied.nodes).await;
    let (locks, other) =
        (proxied.builder().node_timeout(ms(300)).build().expect("a lock"), locks(&proxied.nodes));
    warm_up(&locks).await;
    let guard = hold_everywhere(&locks, &proxied.nodes, NAME).await;
    let (owner, lease) = (guard.owner().to_string(), guard.lease().clone());

    proxied.each_proxy(|proxy| proxy.hold_requests());
    let cancelled = tokio::time::timeout(ms(20), guard.release()).await;
    assert!(cancelled.is_err(), "the release cannot have been answered");
    assert!(!lease.is_held(), "who has begun to release must not go on");
    assert_eq!(proxied.nodes.count_with(NAME, &owner), 3);
    locks.try_acquire(NAME).await.expect_err("the keys are still there: no local shortcut");
    other.try_acquire(NAME).await.expect_err("the keys are still there");

    proxied.each_proxy(|proxy| proxy.pass());
    let next = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the cancelled release went on");
    assert_ne!(next.owner().to_string(), owner);
    next.release().await;
    eventually(SHORT_DEADLINE, || !proxied.nodes.exists_anywhere(NAME)).await;
}

#[live]
async fn b58_nothing_is_touched_but_the_lock_and_the_node_record() {
    let nodes = Cluster::start(3);
    nodes.each(write_application_data);
    let before = nodes.each(RedisServer::snapshot);
    let locks = locks(&nodes);
    for round in 0..100_u32 {
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        if round % 10 == 0 {
            guard.extend(LONG_TTL).await.expect("held");
        }
        match round % 3 {
            0 => drop(guard),
            _ => assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released),
        }
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    for (before, mut after) in
        before.into_iter().flatten().zip(nodes.each(RedisServer::snapshot).into_iter().flatten())
    {
        assert!(after.remove(NODE_RECORD).is_some());
        assert_eq!(after, before);
    }
    // The node record has no TTL, the application's key has kept its TTL, and database 1 is unchanged.
    for (key, has_ttl) in [(NODE_RECORD, false), ("ends", true)] {
        assert!(
            nodes
                .pttl(key)
                .into_iter()
                .all(|remaining_ms| remaining_ms.is_some_and(|ms| (ms > 0) == has_ttl)),
            "{key}"
        );
    }
    assert_eq!(nodes.each(other_database_size), [Some(1), Some(1), Some(1)]);
}

/// Writes application keys of all types, with names that a careless pattern or prefix would match.
fn write_application_data(node: &RedisServer) {
    let counter = format!("counter:{NAME}");
    for command in [
        &["SET", "invoices/4", "string"][..],
        &["SET", "invoices/420", "string"],
        &["SET", "INVOICES/42", "string"],
        &["SET", &counter, "7"],
        &["SET", "redfence", "string"],
        &["SET", "ends", "string", "PX", "3600000"],
        &["RPUSH", "list", "a", "b"],
        &["SADD", "set", "a", "b"],
        &["ZADD", "sorted", "1", "a"],
        &["HSET", "hash", "epoch", "9", "high", "9"],
        &["XADD", "stream", "1-1", "field", "value"],
    ] {
        node.ask::<()>(command);
    }
    let url = format!("{}/1", node.url());
    let mut other =
        redis::Client::open(url).and_then(|client| client.get_connection()).expect("a connection");
    redis::cmd("SET").arg(NAME).arg("other database").exec(&mut other).expect("an answer");
}

fn other_database_size(node: &RedisServer) -> usize {
    let url = format!("{}/1", node.url());
    let mut other =
        redis::Client::open(url).and_then(|client| client.get_connection()).expect("a connection");
    redis::cmd("DBSIZE").query(&mut other).expect("an answer")
}

#[live]
async fn b58b_an_error_in_the_work_releases_at_once() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let work = locks.run_timeout(NAME, SHORT_DEADLINE, |_| async { Err::<(), _>("broken") }).await;
    assert_eq!(work.expect("the lock was held"), Err("broken"));
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;

    let early_return = async || -> Result<(), std::num::ParseIntError> {
        let _guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        "no number".parse::<u8>()?;
        Ok(())
    };
    early_return().await.expect_err("no number");
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}

#[live(multi_thread)]
async fn b58b_a_panic_in_the_work_releases_at_once() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let scoped = locks.clone();
    let work = tokio::spawn(async move {
        // Unwinds like a panic, without printing a message.
        scoped
            .run_timeout(NAME, SHORT_DEADLINE, |_| async { std::panic::resume_unwind(Box::new("broken")) })
            .await
    });
    assert!(work.await.expect_err("it panicked").is_panic());
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;

    let holder = locks.clone();
    let work = tokio::spawn(async move {
        let _guard = holder.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        std::panic::resume_unwind(Box::new("broken"))
    });
    let result: Result<(), _> = work.await;
    assert!(result.expect_err("it panicked").is_panic());
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}
