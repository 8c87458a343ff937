//! Processes that stand still: the servers, a waiter, a holder. Where a lease outlives what it
//! stands for, it is here.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redfence::lock::clock::{Clock, SleepFuture, SystemClock};
use redfence::lock::error::AcquireError;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::Timestamp;

use crate::backends::child;
use crate::backends::service::{
    Kind, NAME, NEVER, Proxied, SHORT_TTL, SOON, Service, TTL, acquire, measured, ms, on_both, on_each,
    release, soon, token, warm_up,
};
use crate::backends::support::{Live, Stopwatch};

pub(crate) fn tests() -> Vec<Live> {
    [
        on_each![
            a_loss_is_told_before_another_may_enter_when_all_servers_are_frozen,
            b82_a_waiter_frozen_for_longer_than_its_lease_is_not_given_the_lock,
            b83_a_holder_frozen_for_longer_than_its_lease_finds_it_lost,
            b85_the_lock_of_a_killed_process_ends_with_its_ttl,
            a_wait_at_frozen_servers_ends_in_time,
            an_attempt_that_was_never_heard_leaves_nothing_to_clear_up,
            a_release_that_met_nobody_comes_through_once_the_service_is_back,
            after_a_suspend_a_loss_is_told_without_waiting_for_the_ttl,
        ],
        on_both![a_frozen_member_of_three_costs_little,],
    ]
    .into_iter()
    .flatten()
    .collect()
}

async fn a_loss_is_told_before_another_may_enter_when_all_servers_are_frozen(kind: Kind) {
    let service = Service::start(kind, 3);
    let (locks, other) = (service.locks(), service.locks());
    let ttl = SHORT_TTL;
    let guard = locks.lock(NAME).ttl(ttl).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    // A renewal on the way, and another who waits for the lock.
    let waits = tokio::spawn(async move {
        let guard = other.lock(NAME).timeout(SOON * 3).acquire().await.expect("its turn");
        (Stopwatch::start(), guard)
    });
    service.until_places(NAME, 2).await;
    soon(guard.extended(guard.valid_until())).await;
    let watch = Stopwatch::start();
    service.freeze_all();
    let reason = soon(guard.lost()).await;
    let (told, lost) = (Stopwatch::start(), watch.elapsed());
    assert_eq!(reason, LostReason::Expired);
    service.thaw_all();
    let (entered, next) = tokio::time::timeout(SOON * 3, waits).await.expect("its turn").expect("no panic");
    measured("all frozen", kind, "loss told after", lost);
    assert!(told.elapsed() >= entered.elapsed(), "the other was in before the loss was told");
    assert!(token(&next) > token(&guard));
    release(next).await;
    drop(guard);
    service.until_places(NAME, 0).await;
}

async fn b82_a_waiter_frozen_for_longer_than_its_lease_is_not_given_the_lock(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let guard = locks.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    let mut waiter = child::waiter(&service);
    let place = service.places(NAME).await[1].clone();
    waiter.freeze();
    // The service drops its place.
    let watch = Stopwatch::start();
    service.until_places(NAME, 1).await;
    measured("b82", kind, "place of the frozen waiter gone after", watch.elapsed());
    release(guard).await;
    waiter.thaw();
    let said = tokio::task::spawn_blocking(move || (waiter.next_line(), waiter)).await.expect("no panic").0;
    assert!(!said.contains(&place.owner), "the place that was gone was proof: {said}");
    assert!(said.starts_with("acquired "), "it queues again: {said}");
    release(acquire(&locks).await).await;
    service.until_places(NAME, 0).await;
}

async fn b83_a_holder_frozen_for_longer_than_its_lease_finds_it_lost(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    for extend in [false, true] {
        let (mut holder, first) = child::holder(&service, extend);
        assert_eq!(holder.believes(), "holds");
        holder.freeze();
        let guard = acquire(&locks).await;
        assert!(token(&guard) > first, "{} after {first}", token(&guard));
        holder.ask_while_frozen();
        holder.thaw();
        assert_eq!(holder.next_line(), "lost", "it believes although another holds (extends: {extend})");
        assert!(guard.is_held());
        release(guard).await;
    }
}

async fn b85_the_lock_of_a_killed_process_ends_with_its_ttl(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let (holder, first) = child::holder(&service, true);
    let watch = Stopwatch::start();
    drop(holder);
    let guard = acquire(&locks).await;
    measured("b85", kind, "killed with a TTL of 4 s, free after", watch.elapsed());
    assert!(token(&guard) > first);
    release(guard).await;
}

async fn a_frozen_member_of_three_costs_little(kind: Kind) {
    let service = Service::start(kind, 3);
    // The lease must outlast an election with a split vote.
    let ttl = ms(8_000);
    let locks = service.builder().ttl(ttl).node_timeout(ttl / 2).build().expect("a lock");
    let guard = locks.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    let frozen = service.leader();
    service.freeze(frozen);
    let watch = Stopwatch::start();
    let other = locks.lock("other").timeout(SOON * 2).acquire().await.expect("two of three are enough");
    measured("leader frozen", kind, "another lock after", watch.elapsed());
    release(other).await;
    // ZooKeeper's client needs most of a session to find that its server is gone, and another
    // leader; etcd's lease is renewed elsewhere.
    if kind == Kind::Etcd {
        tokio::time::sleep(ttl.saturating_sub(watch.elapsed())).await;
        assert!(guard.is_held(), "{:?}", guard.lost_reason());
    }
    drop(guard);
    assert!(locks.drain(SOON * 2).await);
}

async fn a_wait_at_frozen_servers_ends_in_time(kind: Kind) {
    let service = Service::start(kind, 1);
    // One that has a connection, and one that needs one. Only the end of the wait can end their requests.
    let [known, new] = [(); 2].map(|()| service.builder().node_timeout(NEVER).build().expect("a lock"));
    warm_up(&known).await;
    service.freeze_all();
    let wait = ms(1_000);
    let mut waits = tokio::task::JoinSet::new();
    for locks in [&known, &known, &known, &new, &new] {
        let (locks, watch) = (locks.clone(), Stopwatch::start());
        waits.spawn(async move { (locks.acquire_timeout(NAME, wait).await, watch.elapsed()) });
    }
    for (outcome, took) in soon(waits.join_all()).await {
        let error = outcome.expect_err("nobody answers");
        assert!(wait <= took, "{took:?}");
        assert!(matches!(error, AcquireError::NoQuorum { .. }), "nobody said that it is held: {error}");
        assert!(error.to_string().contains(&service.addresses()[0]), "who was silent: {error}");
    }
}

async fn an_attempt_that_was_never_heard_leaves_nothing_to_clear_up(kind: Kind) {
    let service = Service::start(kind, 1);
    let node_timeout = ms(1_000);
    let locks = service.builder().node_timeout(node_timeout).build().expect("a lock");
    service.freeze_all();
    let mut attempts = tokio::task::JoinSet::new();
    for number in 0..100 {
        let locks = locks.clone();
        attempts.spawn(async move { locks.try_acquire(&format!("{NAME}{number}")).await });
    }
    // One after the other, they would take 100 s.
    for outcome in soon(attempts.join_all()).await {
        outcome.expect_err("nobody answers");
    }
    assert!(locks.drain(SOON / 2).await, "requests go on although nobody wants anything");
}

async fn a_release_that_met_nobody_comes_through_once_the_service_is_back(kind: Kind) {
    let proxied = Proxied::start(kind);
    // On ZooKeeper the session expires during the outage. Elsewhere only the release can remove the place.
    let (ttl, outage) = if kind == Kind::ZooKeeper { (SHORT_TTL, ms(6_600)) } else { (TTL, ms(1_000)) };
    let (cut_off, direct) = (proxied.builder().ttl(ttl).build().expect("a lock"), &proxied.service);
    for frozen in [true, false] {
        let guard = acquire(&cut_off).await;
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
        direct.until_places(NAME, 0).await;
    }
    assert!(cut_off.drain(SOON).await);
}

/// The clock of a machine that is suspended: it goes on, and the timers of the runtime do not.
#[derive(Clone, Debug, Default)]
struct Suspended {
    clock: Arc<SystemClock>,
    missed: Arc<AtomicU64>,
}

impl Suspended {
    const SLICE: Duration = ms(800);

    fn suspend(&self, span: Duration) {
        self.missed.fetch_add(u64::try_from(span.as_micros()).expect("short"), Ordering::Release);
    }
}

impl Clock for Suspended {
    fn now(&self) -> Timestamp {
        self.clock.now() + Duration::from_micros(self.missed.load(Ordering::Acquire))
    }

    fn unix_micros(&self) -> u64 {
        self.clock.unix_micros()
    }

    /// In slices, as the machine's own clock does it.
    fn sleep(&self, span: Duration) -> SleepFuture {
        let (clock, until) = (self.clone(), self.now() + span);
        Box::pin(async move {
            while clock.now() < until {
                tokio::time::sleep(until.since(clock.now()).min(Self::SLICE)).await;
            }
        })
    }
}

async fn after_a_suspend_a_loss_is_told_without_waiting_for_the_ttl(kind: Kind) {
    let service = Service::start(kind, 1);
    let clock = Suspended::default();
    let shared: Arc<dyn Clock> = Arc::new(clock.clone());
    let locks = service.builder().ttl(NEVER / 2).clock(shared).build().expect("a lock");
    for extend in [false, true] {
        let guard = locks.lock(NAME).timeout(SOON).auto_extend(extend).acquire().await.expect("free");
        let waits = locks.clone();
        let waiting = tokio::spawn(async move { waits.acquire_timeout(NAME, NEVER / 2).await.map(drop) });
        service.until_places(NAME, 2).await;
        // Longer than the lock lives, and than the other waits.
        clock.suspend(NEVER);
        assert_eq!(soon(guard.lost()).await, LostReason::Expired);
        // He gets it if the one before him is gone by then.
        let _ = soon(waiting).await.expect("no panic");
        guard.release().await;
        release(acquire(&locks).await).await;
    }
}
