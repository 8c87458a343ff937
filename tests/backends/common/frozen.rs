//! Frozen servers, waiters and holders. A client must not trust a lease that expired during the freeze.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redfence::lock::clock::{Clock, SleepFuture, SystemClock};
use redfence::lock::error::AcquireError;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::Timestamp;

use crate::backends::child;
use crate::backends::service::ServiceKind::{self, Etcd, Postgres, ZooKeeper};
use crate::backends::service::{
    FOREVER, NAME, ProxiedService, SHORT_TTL, Service, TTL, acquire, ms, print_measurement, release, token,
    warm_up, within_deadline,
};
use crate::backends::support::{DEADLINE, SHORT_DEADLINE, Stopwatch, live};

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn a_loss_is_reported_before_the_next_grant_when_all_servers_are_frozen(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    let (locks, other) = (service.locks(), service.locks());
    let ttl = SHORT_TTL;
    let guard =
        locks.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    // Freeze the servers once the holder has renewed and a second client is waiting.
    let waiting = tokio::spawn(async move {
        let guard = other.lock(NAME).timeout(DEADLINE).acquire().await.expect("its turn");
        (Stopwatch::start(), guard)
    });
    service.wait_for_entries(NAME, 2).await;
    within_deadline(guard.extended(guard.valid_until())).await;
    let stopwatch = Stopwatch::start();
    service.freeze_all();
    let reason = within_deadline(guard.lost()).await;
    let (since_loss, lost) = (Stopwatch::start(), stopwatch.elapsed());
    assert_eq!(reason, LostReason::Expired);
    service.thaw_all();
    let (since_grant, next) =
        tokio::time::timeout(DEADLINE, waiting).await.expect("its turn").expect("no panic");
    print_measurement("all frozen", kind, "loss told after", lost);
    assert!(since_loss.elapsed() >= since_grant.elapsed(), "the other was in before the loss was told");
    assert!(token(&next) > token(&guard));
    release(next).await;
    drop(guard);
    service.wait_for_entries(NAME, 0).await;
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn b82_a_waiter_frozen_for_longer_than_its_lease_is_not_given_the_lock(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let guard = locks.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let mut waiter = child::waiter(&service);
    let entry = service.entries(NAME).await[1].clone();
    waiter.freeze();
    // The service removes the frozen waiter's entry.
    let stopwatch = Stopwatch::start();
    service.wait_for_entries(NAME, 1).await;
    print_measurement("b82", kind, "place of the frozen waiter gone after", stopwatch.elapsed());
    release(guard).await;
    waiter.thaw();
    let output = tokio::task::spawn_blocking(move || (waiter.next_line(), waiter)).await.expect("no panic").0;
    assert!(!output.contains(&entry.owner), "the expired entry granted the lock: {output}");
    assert!(output.starts_with("acquired "), "it queues again: {output}");
    release(acquire(&locks).await).await;
    service.wait_for_entries(NAME, 0).await;
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn b83_a_holder_frozen_for_longer_than_its_lease_finds_it_lost(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    for extend in [false, true] {
        let (mut holder, first_token) = child::holder(&service, extend);
        assert_eq!(holder.believes(), "holds");
        holder.freeze();
        let guard = acquire(&locks).await;
        assert!(token(&guard) > first_token, "{} after {first_token}", token(&guard));
        holder.ask_while_frozen();
        holder.thaw();
        assert_eq!(holder.next_line(), "lost", "it believes although another holds (extends: {extend})");
        assert!(guard.is_held());
        release(guard).await;
    }
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn b85_the_lock_of_a_killed_process_ends_with_its_ttl(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let (holder, first_token) = child::holder(&service, true);
    let stopwatch = Stopwatch::start();
    drop(holder);
    let guard = acquire(&locks).await;
    print_measurement("b85", kind, "killed with a TTL of 4 s, free after", stopwatch.elapsed());
    assert!(token(&guard) > first_token);
    release(guard).await;
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn locking_continues_with_one_of_three_members_frozen(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    // The lease must outlast an election with a split vote.
    let ttl = ms(8_000);
    let locks = service.builder().ttl(ttl).node_timeout(ttl / 2).build().expect("a lock");
    let guard = locks.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let frozen = service.leader();
    service.freeze(frozen);
    let stopwatch = Stopwatch::start();
    let other =
        locks.lock("other").timeout(SHORT_DEADLINE * 2).acquire().await.expect("two of three are enough");
    print_measurement("leader frozen", kind, "another lock after", stopwatch.elapsed());
    release(other).await;
    // ZooKeeper's client can need most of a session timeout to detect the frozen server and reach the new
    // leader. etcd's lease is renewed in time through another member.
    if kind == Etcd {
        tokio::time::sleep(ttl.saturating_sub(stopwatch.elapsed())).await;
        assert!(guard.is_held(), "{:?}", guard.lost_reason());
    }
    drop(guard);
    assert!(locks.drain(SHORT_DEADLINE * 2).await);
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn a_wait_at_frozen_servers_ends_in_time(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    // One client is connected and the other is not. Only the acquisition's timeout can end their requests.
    let [connected, new] = [(); 2].map(|()| service.builder().node_timeout(FOREVER).build().expect("a lock"));
    warm_up(&connected).await;
    service.freeze_all();
    let wait = ms(1_000);
    let mut waiting = tokio::task::JoinSet::new();
    for locks in [&connected, &connected, &connected, &new, &new] {
        let (locks, stopwatch) = (locks.clone(), Stopwatch::start());
        waiting.spawn(async move { (locks.acquire_timeout(NAME, wait).await, stopwatch.elapsed()) });
    }
    for (outcome, elapsed) in within_deadline(waiting.join_all()).await {
        let error = outcome.expect_err("nobody answers");
        assert!(wait <= elapsed, "{elapsed:?}");
        assert_matches!(error, AcquireError::NoQuorum { .. }, "nobody said that it is held: {error}");
        assert!(error.to_string().contains(&service.addresses()[0]), "who was silent: {error}");
    }
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn an_attempt_that_never_reached_a_server_needs_no_clean_up(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let node_timeout = ms(1_000);
    let locks = service.builder().node_timeout(node_timeout).build().expect("a lock");
    service.freeze_all();
    let mut attempts = tokio::task::JoinSet::new();
    for index in 0..100 {
        let locks = locks.clone();
        attempts.spawn(async move { locks.try_acquire(&format!("{NAME}{index}")).await });
    }
    // If the attempts timed out in sequence, they would take 100 s.
    for outcome in within_deadline(attempts.join_all()).await {
        outcome.expect_err("nobody answers");
    }
    assert!(locks.drain(SHORT_DEADLINE / 2).await, "requests go on although nobody wants anything");
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn a_release_during_an_outage_completes_when_the_service_is_back(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    // On ZooKeeper the session expires during the outage. Elsewhere only the release can remove the entry.
    let (ttl, outage) = if kind == ZooKeeper { (SHORT_TTL, ms(6_600)) } else { (TTL, ms(1_000)) };
    let (partitioned, direct) = (proxied.builder().ttl(ttl).build().expect("a lock"), &proxied.service);
    for frozen in [true, false] {
        let guard = acquire(&partitioned).await;
        if frozen {
            direct.freeze_all()
        } else {
            proxied.proxy.cut()
        }
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Unknown);
        tokio::time::sleep(outage).await;
        if frozen {
            direct.thaw_all()
        } else {
            proxied.proxy.pass()
        }
        direct.wait_for_entries(NAME, 0).await;
    }
    assert!(partitioned.drain(SHORT_DEADLINE).await);
}

/// Simulates a system suspend: the clock advances, and the runtime's timers do not.
#[derive(Clone, Debug, Default)]
struct SuspendableClock {
    clock: Arc<SystemClock>,
    suspended_micros: Arc<AtomicU64>,
}

impl SuspendableClock {
    const SLEEP_SLICE: Duration = ms(800);

    fn suspend(&self, duration: Duration) {
        self.suspended_micros
            .fetch_add(u64::try_from(duration.as_micros()).expect("short"), Ordering::Release);
    }
}

impl Clock for SuspendableClock {
    fn now(&self) -> Timestamp {
        self.clock.now() + Duration::from_micros(self.suspended_micros.load(Ordering::Acquire))
    }

    fn unix_micros(&self) -> u64 {
        self.clock.unix_micros()
    }

    /// Sleeps in short slices, as [`SystemClock`] does, in order to notice a suspend.
    fn sleep(&self, duration: Duration) -> SleepFuture {
        let (clock, until) = (self.clone(), self.now() + duration);
        Box::pin(async move {
            while clock.now() < until {
                tokio::time::sleep(until.since(clock.now()).min(Self::SLEEP_SLICE)).await;
            }
        })
    }
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn after_a_suspend_a_loss_is_reported_without_waiting_for_the_ttl(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let clock = SuspendableClock::default();
    let shared: Arc<dyn Clock> = Arc::new(clock.clone());
    let locks = service.builder().ttl(FOREVER / 2).clock(shared).build().expect("a lock");
    for extend in [false, true] {
        let guard =
            locks.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(extend).acquire().await.expect("free");
        let waiter = locks.clone();
        let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, FOREVER / 2).await.map(drop) });
        service.wait_for_entries(NAME, 2).await;
        // Longer than the holder's TTL and the waiter's timeout.
        clock.suspend(FOREVER);
        assert_eq!(within_deadline(guard.lost()).await, LostReason::Expired);
        // The waiter either times out, or acquires the lock if the holder's entry is already gone.
        let _ = within_deadline(waiting).await.expect("no panic");
        guard.release().await;
        release(acquire(&locks).await).await;
    }
}
