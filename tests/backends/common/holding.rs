//! The validity of a lease, its extension, and the ways in which it ends.

use std::assert_matches;

use futures_util::FutureExt;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::queue::{Fault, Input};

use crate::backends::inputs::InputRecorder;
use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{
    NAME, SHORT_TTL, Service, acquire, assert_detected_by_watch, ms, print_measurement, release, token,
    within_deadline,
};
use crate::backends::support::{DEADLINE, MAX_SESSION, SHORT_DEADLINE, Stopwatch, eventually, live};

/// A silent watch does not prove that the key exists.
#[live(multi_thread, on = [Etcd])]
async fn a_holder_polls_its_key(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let guard = locks
        .lock(NAME)
        .ttl(ms(600_000))
        .auto_extend(true)
        .timeout(SHORT_DEADLINE)
        .acquire()
        .await
        .expect("free");
    // The first read and its watch are two requests. No renewal is due.
    let initial_requests = service.traffic().requests + 2;
    eventually(DEADLINE, || service.traffic().requests > initial_requests).await;
    release(guard).await;
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn an_extension_keeps_the_token_and_never_shortens(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    let locks = service.locks();
    let ttl = ms(4_000);
    let guard =
        locks.lock(NAME).auto_extend(false).ttl(ttl).timeout(SHORT_DEADLINE).acquire().await.expect("free");
    let first_token = token(&guard);
    let stopwatch = Stopwatch::start();
    while stopwatch.elapsed() < ttl * 4 / 3 {
        tokio::time::sleep(ms(200)).await;
        let (before, requested) = (guard.valid_until(), SystemClock::default().now());
        guard.extend(ttl).await.expect("held");
        assert!(guard.valid_until() > before.max(requested + ttl / 2), "{guard:?}");
        assert_eq!(token(&guard), first_token);
    }
    let longer = guard.extend(ttl * 3).await;
    assert_matches!(longer, Err(ExtendError::Config(ConfigError::TtlFixed { .. })));
    assert!(guard.is_held());
    assert_eq!(service.entries(NAME).await.len(), 1);
    release(guard).await;
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn automatic_extension_outlives_the_ttl_until_max_hold(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let ((locks, inputs), other) = (InputRecorder::build_client(service.builder()), service.locks());
    let (ttl, max_hold) = (SHORT_TTL, ms(7_000));
    let request = locks.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE).auto_extend(true).max_hold(max_hold);
    // The hold begins between these two moments.
    let requested = Stopwatch::start();
    let guard = request.acquire().await.expect("free");
    let acquired = Stopwatch::start();
    while acquired.elapsed() < max_hold {
        let exclusive = guard.is_held() && other.try_acquire(NAME).await.is_err();
        assert!(
            exclusive || requested.elapsed() >= max_hold,
            "after {:?}: {:?}",
            requested.elapsed(),
            guard.lost_reason()
        );
        tokio::time::sleep(ms(200)).await;
    }
    assert_eq!(guard.lost().now_or_never(), Some(LostReason::MaxHold));
    // Another client can acquire the lock although the guard still exists.
    release(acquire(&other).await).await;
    inputs.wait_for(|input| matches!(input, Input::Left(Ok(_) | Err(Fault::Gone)))).await;
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn without_extension_the_lock_ends_with_its_ttl(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (locks, other) = (service.locks(), service.locks());
    let ttl = ms(2_000);
    let stopwatch = Stopwatch::start();
    let guard =
        locks.lock(NAME).auto_extend(false).ttl(ttl).timeout(SHORT_DEADLINE).acquire().await.expect("free");
    let lease = guard.lease().clone();
    let waiting = tokio::spawn(async move {
        let guard = acquire(&other).await;
        assert!(lease.lost().now_or_never().is_some(), "the next entered before the loss was reported");
        (stopwatch.elapsed(), guard)
    });
    let reason = tokio::time::timeout(SHORT_DEADLINE, guard.lost()).await.expect("it ends");
    let lost = stopwatch.elapsed();
    assert_eq!(reason, LostReason::Expired);
    let (acquired_after, next) = waiting.await.expect("no panic");
    print_measurement("ttl 2 s", kind, "told the loss, the next entered, after", (lost, acquired_after));
    assert!(token(&next) > token(&guard));
    assert_eq!(guard.extend(ttl).await, Err(ExtendError::Lost(LostReason::Expired)));
    release(next).await;
    // At the end of the TTL, both the service and the holder remove the entry. Either may be first.
    let outcome = guard.release().await.outcome;
    assert_matches!(outcome, ReleaseOutcome::NotHeld | ReleaseOutcome::Released);
}

#[live(multi_thread, on = [Etcd, Postgres], long_on = [ZooKeeper])]
async fn a_kept_lock_stays_after_its_guard_and_ends_with_its_ttl(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (locks, other) = (service.locks(), service.locks());
    let lasting = locks.acquire_timeout("lasting", SHORT_DEADLINE).await.expect("free").keep();
    assert!(locks.drain(SHORT_DEADLINE).await, "nothing is left to do");
    assert!(lasting.is_held());
    assert_matches!(other.try_acquire("lasting").await, Err(AcquireError::Contended { .. }));

    let (ttl, stopwatch) = (SHORT_TTL, Stopwatch::start());
    let lease = locks.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE).acquire().await.expect("free").keep();
    let next = acquire(&other).await;
    assert!(!lease.is_held() && stopwatch.elapsed() > ttl / 2, "{:?}", stopwatch.elapsed());
    release(next).await;
}

#[live(multi_thread, on = [Etcd], long_on = [ZooKeeper])]
async fn validity_follows_the_granted_ttl_and_not_the_requested_one(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    // Both services grant at least 2 s.
    let before = SystemClock::default().now();
    let guard = locks
        .lock(NAME)
        .auto_extend(false)
        .ttl(ms(1_000))
        .timeout(SHORT_DEADLINE)
        .acquire()
        .await
        .expect("free");
    let validity = guard.valid_until().since(before);
    print_measurement("granted ttl", kind, "validity", validity);
    assert!(validity > ms(1_000), "{validity:?}");
    drop(guard);
    if kind == ZooKeeper {
        let guard =
            locks.lock(NAME).ttl(MAX_SESSION * 5).timeout(SHORT_DEADLINE).acquire().await.expect("free");
        assert!(guard.remaining() < MAX_SESSION, "{:?}", guard.remaining());
        release(guard).await;
    }
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn a_holder_notices_at_once_that_its_entry_was_removed(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    assert_detected_by_watch(async || {
        let guard = locks.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
        // A holder starts to watch its entry only after a delay, so that short holds need no watch.
        tokio::time::sleep(ms(500)).await;
        service.remove(&service.entries(NAME).await[0]).await;
        assert_eq!(within_deadline(guard.lost()).await, LostReason::QuorumGone);
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    })
    .await;
}
