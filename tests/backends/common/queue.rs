//! Waiters are served in order, respect their timeouts, and leave no entry behind.

use std::assert_matches;

use redfence::DistributedLock;
use redfence::lock::ReleaseOutcome;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::NodeAnswer;

use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{
    NAME, SHORT_TTL, Service, TTL, acquire, assert_detected_by_watch, ms, print_measurement, release, token,
    within_deadline,
};
use crate::backends::support::{SHORT_DEADLINE, Stopwatch, live, soak};

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn waiters_are_served_in_order(kind: ServiceKind) {
    const WAITERS: usize = 6;
    let service = Service::start(kind, 1);
    let guard = acquire(&service.locks()).await;
    let (served, mut order) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = tokio::task::JoinSet::new();
    for index in 0..WAITERS {
        let (locks, served) = (service.locks(), served.clone());
        tasks.spawn(async move {
            let guard = acquire(&locks).await;
            served.send(index).expect("a receiver");
            release(guard).await;
        });
        service.wait_for_entries(NAME, index + 2).await;
    }
    release(guard).await;
    tasks.join_all().await;
    let mut served_order = Vec::new();
    while let Ok(index) = order.try_recv() {
        served_order.push(index);
    }
    assert_eq!(served_order, (0..WAITERS).collect::<Vec<_>>());
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn waiters_of_one_client_share_an_entry_and_alternate_with_other_clients(kind: ServiceKind) {
    const WAITERS: usize = 50;
    let service = Service::start(kind, 1);
    let (holder, waiter, other) = (service.locks(), service.locks(), service.locks());
    let guard = holder.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let (served, mut order) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = tokio::task::JoinSet::new();
    let mut wait = |locks: &DistributedLock, index: usize| {
        let (locks, served) = (locks.clone(), served.clone());
        tasks.spawn(async move {
            let guard = acquire(&locks).await;
            served.send(index).expect("a receiver");
            release(guard).await;
        });
    };
    (0..WAITERS).for_each(|index| wait(&waiter, index));
    service.wait_for_entries(NAME, 2).await;
    wait(&other, WAITERS);
    service.wait_for_entries(NAME, 3).await;
    tokio::time::sleep(ms(300)).await;
    assert_eq!(service.entries(NAME).await.len(), 3, "the holder, and one entry for each process");
    release(guard).await;
    tasks.join_all().await;
    let mut served_order = Vec::new();
    while let Ok(index) = order.try_recv() {
        served_order.push(index);
    }
    assert_eq!(served_order.len(), WAITERS + 1);
    assert_eq!(
        served_order[1], WAITERS,
        "another process waits for one turn, and not for {WAITERS}: {served_order:?}"
    );
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn a_hand_over_costs_the_same_however_many_wait(kind: ServiceKind) {
    const HAND_OVERS: usize = 8;
    let allowed_cost = |baseline: (u64, u64)| (baseline.0 * 2 + 10, baseline.1 * 2 + 2_000);
    let service = Service::start(kind, 1);
    let mut costs = Vec::new();
    for waiters in [10, soak(100, 1_000)] {
        // This many simultaneous waiters need a longer node timeout to join the queue.
        let new_client = || service.builder().node_timeout(SHORT_DEADLINE).build().expect("a lock");
        let (holder, waiter) = (new_client(), new_client());
        // A long TTL makes renewals rare, so that they do not distort the cost of a hand-over.
        let ttl = ms(60_000);
        let mut guard = holder.lock(NAME).ttl(ttl).auto_extend(true).acquire().await.expect("free");
        let (served, mut next) = tokio::sync::mpsc::unbounded_channel();
        let mut tasks = tokio::task::JoinSet::new();
        for count in 1..=waiters {
            // With a limit on attempts, each request has its own queue entry.
            let (request, served) = (waiter.lock(NAME).ttl(ttl).max_attempts(2), served.clone());
            tasks.spawn(async move { served.send(request.acquire().await.expect("its turn")) });
            if count % 100 == 0 || count == waiters {
                service.wait_for_entries(NAME, count + 1).await;
            }
        }
        let mut before = service.traffic();
        // Wait for the traffic to subside. On a slow machine it may never do so, because the waiters poll.
        for _ in 0..50 {
            tokio::time::sleep(ms(200)).await;
            let now = service.traffic();
            if now.requests < before.requests + 5 {
                break;
            }
            before = now;
        }
        let (mut requests, mut bytes) = (u64::MAX, None::<u64>);
        for round in 0..(waiters / 2).clamp(HAND_OVERS, 100) {
            // Polls only add to a sample, so more samples are taken while the minimum is too high.
            let max_cost = costs.first().copied().map(allowed_cost).unwrap_or_default();
            if round >= HAND_OVERS && requests <= max_cost.0 && bytes.unwrap_or(0) <= max_cost.1 {
                break;
            }
            let before = service.traffic();
            release(guard).await;
            guard = next.recv().await.expect("the next");
            let after = service.traffic();
            // Keep the minimum, because a sample can include the waiters' periodic polls.
            requests = requests.min(after.requests - before.requests);
            let sent = after.bytes_sent.zip(before.bytes_sent).map(|(after, before)| after - before);
            bytes = sent.map(|sent| sent.min(bytes.unwrap_or(u64::MAX)));
        }
        print_measurement(
            &format!("{waiters} waiters"),
            kind,
            "requests and bytes of a hand-over",
            (requests, bytes),
        );
        costs.push((requests, bytes.unwrap_or(0)));
        tasks.shutdown().await;
        drop((guard, next));
        assert!(waiter.drain(SHORT_DEADLINE).await && holder.drain(SHORT_DEADLINE).await);
        service.wait_for_entries(NAME, 0).await;
    }
    let (max_cost, crowded_cost) = (allowed_cost(costs[0]), costs[1]);
    assert!(crowded_cost.0 <= max_cost.0, "requests grow with the waiters: {costs:?}");
    assert!(crowded_cost.1 <= max_cost.1, "answers grow with the waiters: {costs:?}");
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn a_wait_ends_in_time_and_leaves_the_queue(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    waiter.try_acquire(NAME).await.expect_err("it is held, and the waiter is connected now");
    let refusal = async |wait| {
        let stopwatch = Stopwatch::start();
        let error = within_deadline(waiter.acquire_timeout(NAME, wait)).await.expect_err("it is held");
        assert!(wait <= stopwatch.elapsed(), "{:?}", stopwatch.elapsed());
        error
    };
    let error = match refusal(ms(500)).await {
        // A stall has ended the wait before the service answered.
        AcquireError::NoQuorum { .. } => refusal(SHORT_DEADLINE / 2).await,
        error => error,
    };
    assert_matches!(error, AcquireError::Contended { .. });
    assert!(waiter.drain(SHORT_DEADLINE).await);
    assert_eq!(service.entries(NAME).await.len(), 1);
    release(guard).await;
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn a_cancelled_waiter_leaves_the_queue(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    for round in 0..20 {
        let waiting_client = waiter.clone();
        let waiting = tokio::spawn(async move { waiting_client.acquire_timeout(NAME, SHORT_DEADLINE).await });
        match round {
            // Cancel once in the queue, and otherwise at various moments on the way there.
            0 => service.wait_for_entries(NAME, 2).await,
            _ => tokio::time::sleep(ms(round % 8)).await,
        }
        waiting.abort();
        assert!(waiting.await.is_err());
    }
    assert!(waiter.drain(SHORT_DEADLINE).await);
    assert_eq!(service.entries(NAME).await.len(), 1, "only the holder is left");
    release(guard).await;
    release(acquire(&waiter).await).await;
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn a_single_attempt_fails_at_once_and_leaves_no_entry(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, other) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    for _ in 0..3 {
        let error = other.try_acquire(NAME).await.expect_err("it is held");
        assert_matches!(error, AcquireError::Contended { .. });
        let once =
            other.lock(NAME).timeout(SHORT_DEADLINE).max_attempts(1).acquire().await.expect_err("it is held");
        assert_matches!(once, AcquireError::Contended { .. });
    }
    assert_eq!(service.entries(NAME).await.len(), 1);
    release(guard).await;
    release(other.try_acquire(NAME).await.expect("free")).await;
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn b84_a_waiter_whose_entry_is_removed_queues_again_at_once(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    // The lock stays held throughout, so only the removal of its entries can end the waiter's acquisition.
    let guard = holder.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    assert_detected_by_watch(async || {
        let waiting = tokio::spawn(waiter.lock(NAME).max_attempts(2).acquire());
        service.wait_for_entries(NAME, 2).await;
        let entries = service.entries(NAME).await;
        tokio::time::sleep(ms(300)).await;
        service.remove(&entries[1]).await;
        service.wait_for_entries(NAME, 2).await;
        assert_ne!(service.entries(NAME).await[1].owner, entries[1].owner);

        // Each entry counts as one attempt.
        service.remove(&service.entries(NAME).await[1]).await;
        let error = within_deadline(waiting).await.expect("no panic").expect_err("it was never first");
        assert_matches!(error, AcquireError::PlaceLost { .. });
        assert!(error.is_retryable());
    })
    .await;
    assert!(guard.is_held());
    assert!(waiter.drain(SHORT_DEADLINE).await);
    assert_eq!(service.entries(NAME).await.len(), 1);
    release(guard).await;
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn a_waiter_outlives_its_ttl_in_the_queue(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let ttl = SHORT_TTL;
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = holder.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let waiting_client = waiter.clone();
    let waiting = tokio::spawn(async move {
        waiting_client.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE * 2).acquire().await
    });
    service.wait_for_entries(NAME, 2).await;
    let entry = service.entries(NAME).await[1].clone();
    tokio::time::sleep(ttl * 3 / 2).await;
    assert_eq!(service.entries(NAME).await[1], entry, "still the same entry");
    let (first_token, released) = (token(&guard), SystemClock::default().now());
    release(guard).await;
    let guard = waiting.await.expect("no panic").expect("its turn");
    // The time spent waiting has not used up the new holder's validity.
    assert!(guard.valid_until() > released + ttl / 3, "{guard:?}");
    assert!(token(&guard) > first_token);
    release(guard).await;
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn dropping_a_guard_frees_the_lock(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    let lease = guard.lease().clone();
    drop(guard);
    assert!(!lease.is_held());
    release(acquire(&waiter).await).await;
    assert!(holder.drain(SHORT_DEADLINE).await && waiter.drain(SHORT_DEADLINE).await);
    assert_eq!(service.entries(NAME).await, []);
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn b90_a_release_that_is_repeated_never_removes_a_newer_lock(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let guard = acquire(&locks).await;
    let (owner, first_token) = (guard.owner(), token(&guard));
    release(guard).await;
    let newer = acquire(&locks).await;
    assert!(token(&newer) > first_token);
    for _ in 0..3 {
        let report = locks.release_owner(NAME, owner).await.expect("a name");
        assert_eq!(report.count(|reply| *reply == NodeAnswer::NotMine), 1, "{report}");
    }
    // A guard whose entry an operator has removed does not release the next holder's lock.
    service.remove(&service.entries(NAME).await[0]).await;
    let other = acquire(&service.locks()).await;
    assert_eq!(newer.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(other.is_held());
    let entries = service.entries(NAME).await;
    assert_eq!(entries.len(), 1);
    assert_eq!(entries[0].owner, other.owner().to_string());
    release(other).await;
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn an_owner_value_identifies_extends_and_releases_a_lease(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (locks, other) = (service.locks(), service.locks());
    let guard = acquire(&locks).await;
    let inspection = other
        .inspect(NAME)
        .await
        .expect("a name")
        .into_iter()
        .next()
        .expect("one")
        .answer
        .expect("an answer");
    assert_eq!(inspection.holder, Some(guard.owner().to_string()));
    assert_eq!(inspection.counter, Some(token(&guard)));
    let extended = other.extend_owner(NAME, guard.owner(), ms(1_000)).await;
    match kind {
        Etcd | Postgres | PgBouncer => {
            assert_eq!(extended.expect("possible").count(|reply| *reply == NodeAnswer::Extended), 1);
            let longer = other.extend_owner(NAME, guard.owner(), TTL * 2).await;
            assert_matches!(longer, Err(ConfigError::TtlFixed { .. }));
        }
        ZooKeeper => assert!(extended.is_err(), "{extended:?}"),
    }
    assert_eq!(other.capabilities().extend_by_owner, kind != ZooKeeper);
    let released = other.release_owner(NAME, guard.owner()).await.expect("a name");
    assert_eq!(released.count(|reply| *reply == NodeAnswer::Released), 1, "{released}");
    tokio::time::timeout(SHORT_DEADLINE, guard.lost()).await.expect("the holder hears of it");
    let inspection = other
        .inspect(NAME)
        .await
        .expect("a name")
        .into_iter()
        .next()
        .expect("one")
        .answer
        .expect("an answer");
    assert_eq!(inspection.holder, None);
}
