//! Holding: for how long, longer, and what ends it.

use futures_util::FutureExt;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::queue::{Fault, Input};

use crate::backends::inputs::Inputs;
use crate::backends::service::{
    Kind, NAME, SHORT_TTL, SOON, Service, acquire, by_a_watch, measured, ms, on, on_both, on_each, release,
    soon, token,
};
use crate::backends::support::{Live, MAX_SESSION, Stopwatch, eventually};

pub(crate) fn tests() -> Vec<Live> {
    let polls = Live::multi_thread("etcd::holding::a_holder_polls_its_key", a_holder_polls_its_key);
    let mut tests = [
        on_each![
            an_extension_keeps_the_token_and_never_shortens,
            automatic_extension_outlives_the_ttl_until_the_longest_hold,
            without_extension_the_lock_ends_with_its_ttl,
            a_kept_lock_stays_after_its_guard_and_ends_with_its_ttl,
            a_place_removed_by_hand_is_a_loss_at_once,
        ],
        on_both![what_the_service_grants_counts_and_not_what_was_asked,],
        on![PgBouncer =>
            without_extension_the_lock_ends_with_its_ttl,
            a_place_removed_by_hand_is_a_loss_at_once,
        ],
    ]
    .into_iter()
    .flatten()
    .collect::<Vec<_>>();
    tests.push(polls.needing(Kind::Etcd.requirement()));
    tests
}

/// A silent watch does not prove that the key exists.
async fn a_holder_polls_its_key() {
    let service = Service::start(Kind::Etcd, 1);
    let locks = service.locks();
    let guard =
        locks.lock(NAME).ttl(ms(600_000)).auto_extend(true).timeout(SOON).acquire().await.expect("free");
    // The first read and its watch are two requests. No renewal is due.
    let watching = service.traffic().requests + 2;
    eventually(ms(60_000), || service.traffic().requests > watching).await;
    release(guard).await;
}

async fn an_extension_keeps_the_token_and_never_shortens(kind: Kind) {
    let service = Service::start(kind, 3);
    let locks = service.locks();
    let ttl = ms(4_000);
    let guard = locks.lock(NAME).ttl(ttl).timeout(SOON).acquire().await.expect("free");
    let first = token(&guard);
    let watch = Stopwatch::start();
    while watch.elapsed() < ttl * 4 / 3 {
        tokio::time::sleep(ms(200)).await;
        let (before, asked) = (guard.valid_until(), SystemClock::default().now());
        guard.extend(ttl).await.expect("held");
        assert!(guard.valid_until() > before.max(asked + ttl / 2), "{guard:?}");
        assert_eq!(token(&guard), first);
    }
    let longer = guard.extend(ttl * 3).await;
    assert!(matches!(longer, Err(ExtendError::Config(ConfigError::TtlFixed { .. }))), "{longer:?}");
    assert!(guard.is_held());
    assert_eq!(service.places(NAME).await.len(), 1);
    release(guard).await;
}

async fn automatic_extension_outlives_the_ttl_until_the_longest_hold(kind: Kind) {
    let service = Service::start(kind, 1);
    let ((locks, inputs), other) = (Inputs::of(service.builder()), service.locks());
    let (ttl, most) = (SHORT_TTL, ms(7_000));
    let wanted = locks.lock(NAME).ttl(ttl).timeout(SOON).auto_extend(true).max_hold(most);
    // The hold begins between these two moments.
    let asked = Stopwatch::start();
    let guard = wanted.acquire().await.expect("free");
    let acquired = Stopwatch::start();
    while acquired.elapsed() < most {
        let exclusive = guard.is_held() && other.try_acquire(NAME).await.is_err();
        assert!(
            exclusive || asked.elapsed() >= most,
            "after {:?}: {:?}",
            asked.elapsed(),
            guard.lost_reason()
        );
        tokio::time::sleep(ms(200)).await;
    }
    assert_eq!(guard.lost().now_or_never(), Some(LostReason::MaxHold));
    // Others get in although the guard is still there.
    release(acquire(&other).await).await;
    inputs.until(|input| matches!(input, Input::Left(Ok(_) | Err(Fault::Gone)))).await;
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
}

async fn without_extension_the_lock_ends_with_its_ttl(kind: Kind) {
    let service = Service::start(kind, 1);
    let (locks, other) = (service.locks(), service.locks());
    let ttl = ms(2_000);
    let watch = Stopwatch::start();
    let guard = locks.lock(NAME).ttl(ttl).timeout(SOON).acquire().await.expect("free");
    let lease = guard.lease().clone();
    let waiting = tokio::spawn(async move {
        let guard = acquire(&other).await;
        assert!(lease.lost().now_or_never().is_some(), "the next entered before the loss was reported");
        (watch.elapsed(), guard)
    });
    let reason = tokio::time::timeout(SOON, guard.lost()).await.expect("it ends");
    let lost = watch.elapsed();
    assert_eq!(reason, LostReason::Expired);
    let (entered, next) = waiting.await.expect("no panic");
    measured("ttl 2 s", kind, "told the loss, the next entered, after", (lost, entered));
    assert!(token(&next) > token(&guard));
    assert_eq!(guard.extend(ttl).await, Err(ExtendError::Lost(LostReason::Expired)));
    release(next).await;
    // At the end of the TTL the service removes the place, and so does its holder: either may be first.
    let outcome = guard.release().await.outcome;
    assert!(matches!(outcome, ReleaseOutcome::NotHeld | ReleaseOutcome::Released), "{outcome}");
}

async fn a_kept_lock_stays_after_its_guard_and_ends_with_its_ttl(kind: Kind) {
    let service = Service::start(kind, 1);
    let (locks, other) = (service.locks(), service.locks());
    let lasting = locks.acquire_timeout("lasting", SOON).await.expect("free").keep();
    assert!(locks.drain(SOON).await, "nothing is left to do");
    assert!(lasting.is_held());
    assert!(matches!(other.try_acquire("lasting").await, Err(AcquireError::Contended { .. })));

    let (ttl, watch) = (SHORT_TTL, Stopwatch::start());
    let lease = locks.lock(NAME).ttl(ttl).timeout(SOON).acquire().await.expect("free").keep();
    let next = acquire(&other).await;
    assert!(!lease.is_held() && watch.elapsed() > ttl / 2, "{:?}", watch.elapsed());
    release(next).await;
}

async fn what_the_service_grants_counts_and_not_what_was_asked(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    // Both services grant at least 2 s.
    let before = SystemClock::default().now();
    let guard = locks.lock(NAME).ttl(ms(1_000)).timeout(SOON).acquire().await.expect("free");
    let validity = guard.valid_until().since(before);
    measured("granted ttl", kind, "validity", validity);
    assert!(validity > ms(1_000), "{validity:?}");
    drop(guard);
    if kind == Kind::ZooKeeper {
        let guard = locks.lock(NAME).ttl(MAX_SESSION * 5).timeout(SOON).acquire().await.expect("free");
        assert!(guard.remaining() < MAX_SESSION, "{:?}", guard.remaining());
        release(guard).await;
    }
}

async fn a_place_removed_by_hand_is_a_loss_at_once(kind: Kind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    by_a_watch(async || {
        let guard = locks.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
        // Nobody is told of holds that end at once.
        tokio::time::sleep(ms(500)).await;
        service.remove(&service.places(NAME).await[0]).await;
        assert_eq!(soon(guard.lost()).await, LostReason::QuorumGone);
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    })
    .await;
}
