//! Waiting: in order, for as long as was said, and without a trace when it is over.

use redfence::DistributedLock;
use redfence::lock::ReleaseOutcome;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::NodeAnswer;

use crate::backends::service::{
    Kind, NAME, SHORT_TTL, SOON, Service, TTL, acquire, by_a_watch, measured, ms, on, on_both, on_each,
    release, soon, token,
};
use crate::backends::support::{Live, Stopwatch, soak};

pub(crate) fn tests() -> Vec<Live> {
    [
        on_each![
            waiters_are_served_in_order,
            waiters_of_one_handle_take_one_place_and_turns_with_other_processes,
            a_wait_ends_in_time_and_leaves_the_queue,
            a_cancelled_waiter_leaves_the_queue,
            who_will_not_wait_is_told_at_once_and_never_was_in_the_queue,
            b84_a_waiter_whose_place_is_removed_queues_again_at_once,
            a_waiter_outlives_its_ttl_in_the_queue,
            a_dropped_guard_lets_the_next_in,
            b90_a_release_that_is_repeated_never_removes_a_newer_lock,
            an_owner_value_tells_who_holds_and_releases,
        ],
        on_both![a_hand_over_costs_the_same_however_many_wait,],
        on![PgBouncer =>
            waiters_are_served_in_order,
            a_cancelled_waiter_leaves_the_queue,
            an_owner_value_tells_who_holds_and_releases,
        ],
    ]
    .into_iter()
    .flatten()
    .collect()
}

async fn waiters_are_served_in_order(kind: Kind) {
    const WAITERS: usize = 6;
    let service = Service::start(kind, 1);
    let guard = acquire(&service.locks()).await;
    let (served, mut order) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = tokio::task::JoinSet::new();
    for who in 0..WAITERS {
        let (locks, served) = (service.locks(), served.clone());
        tasks.spawn(async move {
            let guard = acquire(&locks).await;
            served.send(who).expect("heard");
            release(guard).await;
        });
        service.until_places(NAME, who + 2).await;
    }
    release(guard).await;
    tasks.join_all().await;
    let mut seen = Vec::new();
    while let Ok(who) = order.try_recv() {
        seen.push(who);
    }
    assert_eq!(seen, (0..WAITERS).collect::<Vec<_>>());
}

async fn waiters_of_one_handle_take_one_place_and_turns_with_other_processes(kind: Kind) {
    const WAITERS: usize = 50;
    let service = Service::start(kind, 1);
    let (holder, waiter, other) = (service.locks(), service.locks(), service.locks());
    let guard = holder.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    let (served, mut order) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = tokio::task::JoinSet::new();
    let mut wait = |locks: &DistributedLock, who: usize| {
        let (locks, served) = (locks.clone(), served.clone());
        tasks.spawn(async move {
            let guard = acquire(&locks).await;
            served.send(who).expect("heard");
            release(guard).await;
        });
    };
    (0..WAITERS).for_each(|who| wait(&waiter, who));
    service.until_places(NAME, 2).await;
    wait(&other, WAITERS);
    service.until_places(NAME, 3).await;
    tokio::time::sleep(ms(300)).await;
    assert_eq!(service.places(NAME).await.len(), 3, "the holder, and one place for each process");
    release(guard).await;
    tasks.join_all().await;
    let mut seen = Vec::new();
    while let Ok(who) = order.try_recv() {
        seen.push(who);
    }
    assert_eq!(seen.len(), WAITERS + 1);
    assert_eq!(seen[1], WAITERS, "another process waits for one turn, and not for {WAITERS}: {seen:?}");
}

async fn a_hand_over_costs_the_same_however_many_wait(kind: Kind) {
    const HAND_OVERS: usize = 8;
    let allowed = |few: (u64, u64)| (few.0 * 2 + 10, few.1 * 2 + 2_000);
    let service = Service::start(kind, 1);
    let mut costs = Vec::new();
    for waiters in [10, soak(100, 1_000)] {
        // So many at once need their time to line up.
        let patient = || service.builder().node_timeout(SOON).build().expect("a lock");
        let (holder, waiter) = (patient(), patient());
        // What lives longer is renewed less often, and only hand-overs are counted.
        let ttl = ms(60_000);
        let mut guard = holder.lock(NAME).ttl(ttl).auto_extend(true).acquire().await.expect("free");
        let (served, mut next) = tokio::sync::mpsc::unbounded_channel();
        let mut tasks = tokio::task::JoinSet::new();
        for number in 1..=waiters {
            // Who counts attempts has a place of his own.
            let (request, served) = (waiter.lock(NAME).ttl(ttl).max_attempts(2), served.clone());
            tasks.spawn(async move { served.send(request.acquire().await.expect("its turn")) });
            if number % 100 == 0 || number == waiters {
                service.until_places(NAME, number + 1).await;
            }
        }
        let mut before = service.traffic();
        // On a slow machine the polls of the waiters leave no quiet moment.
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
            let most = costs.first().copied().map(allowed).unwrap_or_default();
            if round >= HAND_OVERS && requests <= most.0 && bytes.unwrap_or(0) <= most.1 {
                break;
            }
            let before = service.traffic();
            release(guard).await;
            guard = next.recv().await.expect("the next");
            let after = service.traffic();
            // The least: now and then waiters look whether all is well.
            requests = requests.min(after.requests - before.requests);
            let sent = after.bytes_sent.zip(before.bytes_sent).map(|(after, before)| after - before);
            bytes = sent.map(|sent| sent.min(bytes.unwrap_or(u64::MAX)));
        }
        measured(&format!("{waiters} waiters"), kind, "requests and bytes of a hand-over", (requests, bytes));
        costs.push((requests, bytes.unwrap_or(0)));
        tasks.shutdown().await;
        drop((guard, next));
        assert!(waiter.drain(SOON).await && holder.drain(SOON).await);
        service.until_places(NAME, 0).await;
    }
    let (most, many) = (allowed(costs[0]), costs[1]);
    assert!(many.0 <= most.0, "requests grow with the waiters: {costs:?}");
    assert!(many.1 <= most.1, "answers grow with the waiters: {costs:?}");
}

async fn a_wait_ends_in_time_and_leaves_the_queue(kind: Kind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    waiter.try_acquire(NAME).await.expect_err("it is held, and the waiter is connected now");
    let refusal = async |wait| {
        let watch = Stopwatch::start();
        let error = soon(waiter.acquire_timeout(NAME, wait)).await.expect_err("it is held");
        assert!(wait <= watch.elapsed(), "{:?}", watch.elapsed());
        error
    };
    let error = match refusal(ms(500)).await {
        // A stall has ended the wait before the service answered.
        AcquireError::NoQuorum { .. } => refusal(SOON / 2).await,
        error => error,
    };
    assert!(matches!(error, AcquireError::Contended { .. }), "{error}");
    assert!(waiter.drain(SOON).await);
    assert_eq!(service.places(NAME).await.len(), 1);
    release(guard).await;
}

async fn a_cancelled_waiter_leaves_the_queue(kind: Kind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    for round in 0..20 {
        let waits = waiter.clone();
        let waiting = tokio::spawn(async move { waits.acquire_timeout(NAME, SOON).await });
        match round {
            // While it waits, and at any moment before.
            0 => service.until_places(NAME, 2).await,
            _ => tokio::time::sleep(ms(round % 8)).await,
        }
        waiting.abort();
        assert!(waiting.await.is_err());
    }
    assert!(waiter.drain(SOON).await);
    assert_eq!(service.places(NAME).await.len(), 1, "only the holder is left");
    release(guard).await;
    release(acquire(&waiter).await).await;
}

async fn who_will_not_wait_is_told_at_once_and_never_was_in_the_queue(kind: Kind) {
    let service = Service::start(kind, 1);
    let (holder, other) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    for _ in 0..3 {
        let error = other.try_acquire(NAME).await.expect_err("it is held");
        assert!(matches!(error, AcquireError::Contended { .. }), "{error}");
        let once = other.lock(NAME).timeout(SOON).max_attempts(1).acquire().await.expect_err("it is held");
        assert!(matches!(once, AcquireError::Contended { .. }), "{once}");
    }
    assert_eq!(service.places(NAME).await.len(), 1);
    release(guard).await;
    release(other.try_acquire(NAME).await.expect("free")).await;
}

async fn b84_a_waiter_whose_place_is_removed_queues_again_at_once(kind: Kind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    // Held for longer than the test: the waiter can only end by what happens to itself.
    let guard = holder.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    by_a_watch(async || {
        let waiting = tokio::spawn(waiter.lock(NAME).max_attempts(2).acquire());
        service.until_places(NAME, 2).await;
        let places = service.places(NAME).await;
        tokio::time::sleep(ms(300)).await;
        service.remove(&places[1]).await;
        service.until_places(NAME, 2).await;
        assert_ne!(service.places(NAME).await[1].owner, places[1].owner);

        // Each place is one attempt.
        service.remove(&service.places(NAME).await[1]).await;
        let error = soon(waiting).await.expect("no panic").expect_err("it was never first");
        assert!(matches!(error, AcquireError::PlaceLost { .. }), "{error}");
        assert!(error.is_retryable());
    })
    .await;
    assert!(guard.is_held());
    assert!(waiter.drain(SOON).await);
    assert_eq!(service.places(NAME).await.len(), 1);
    release(guard).await;
}

async fn a_waiter_outlives_its_ttl_in_the_queue(kind: Kind) {
    let service = Service::start(kind, 1);
    let ttl = SHORT_TTL;
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = holder.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    let waits = waiter.clone();
    let waiting = tokio::spawn(async move { waits.lock(NAME).ttl(ttl).timeout(SOON * 2).acquire().await });
    service.until_places(NAME, 2).await;
    let place = service.places(NAME).await[1].clone();
    tokio::time::sleep(ttl * 3 / 2).await;
    assert_eq!(service.places(NAME).await[1], place, "still the same place");
    let (first, released) = (token(&guard), SystemClock::default().now());
    release(guard).await;
    let guard = waiting.await.expect("no panic").expect("its turn");
    // The time in the queue was not at the expense of the holder.
    assert!(guard.valid_until() > released + ttl / 3, "{guard:?}");
    assert!(token(&guard) > first);
    release(guard).await;
}

async fn a_dropped_guard_lets_the_next_in(kind: Kind) {
    let service = Service::start(kind, 1);
    let (holder, waiter) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    let lease = guard.lease().clone();
    drop(guard);
    assert!(!lease.is_held());
    release(acquire(&waiter).await).await;
    assert!(holder.drain(SOON).await && waiter.drain(SOON).await);
    assert_eq!(service.places(NAME).await, []);
}

async fn b90_a_release_that_is_repeated_never_removes_a_newer_lock(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let guard = acquire(&locks).await;
    let (owner, first) = (guard.owner(), token(&guard));
    release(guard).await;
    let newer = acquire(&locks).await;
    assert!(token(&newer) > first);
    for _ in 0..3 {
        let report = locks.release_owner(NAME, owner).await.expect("a name");
        assert_eq!(report.count(|said| *said == NodeAnswer::NotMine), 1, "{report}");
    }
    // A guard whose place was removed by hand releases nothing that is another's.
    service.remove(&service.places(NAME).await[0]).await;
    let other = acquire(&service.locks()).await;
    assert_eq!(newer.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(other.is_held());
    let places = service.places(NAME).await;
    assert_eq!(places.len(), 1);
    assert_eq!(places[0].owner, other.owner().to_string());
    release(other).await;
}

async fn an_owner_value_tells_who_holds_and_releases(kind: Kind) {
    let service = Service::start(kind, 1);
    let (locks, other) = (service.locks(), service.locks());
    let guard = acquire(&locks).await;
    let seen = other
        .inspect(NAME)
        .await
        .expect("a name")
        .into_iter()
        .next()
        .expect("one")
        .answer
        .expect("an answer");
    assert_eq!(seen.holder, Some(guard.owner().to_string()));
    assert_eq!(seen.number, Some(token(&guard)));
    let extended = other.extend_owner(NAME, guard.owner(), ms(1_000)).await;
    match kind {
        Kind::Etcd | Kind::Postgres | Kind::PgBouncer => {
            assert_eq!(extended.expect("possible").count(|said| *said == NodeAnswer::Extended), 1);
            let longer = other.extend_owner(NAME, guard.owner(), TTL * 2).await;
            assert!(matches!(longer, Err(ConfigError::TtlFixed { .. })), "{longer:?}");
        }
        Kind::ZooKeeper => assert!(extended.is_err(), "{extended:?}"),
    }
    assert_eq!(other.capabilities().extend_by_owner, kind != Kind::ZooKeeper);
    let released = other.release_owner(NAME, guard.owner()).await.expect("a name");
    assert_eq!(released.count(|said| *said == NodeAnswer::Released), 1, "{released}");
    tokio::time::timeout(SOON, guard.lost()).await.expect("the holder hears of it");
    let seen = other
        .inspect(NAME)
        .await
        .expect("a name")
        .into_iter()
        .next()
        .expect("one")
        .answer
        .expect("an answer");
    assert_eq!(seen.holder, None);
}
