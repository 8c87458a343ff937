//! Connections that are cut in the middle of something, and services that are not there.

use redfence::lock::ReleaseOutcome;
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::proto::semaphore::{permit_name, queue_name};

use crate::backends::inputs::Inputs;
use crate::backends::service::{
    Kind, NAME, Proxied, SHORT_TTL, SOON, Service, acquire, measured, ms, on, on_both, on_each, release,
    soon, token, warm_up,
};
use crate::backends::support::{Live, Stopwatch};

pub(crate) fn tests() -> Vec<Live> {
    [
        on_each![
            b89_a_place_of_a_session_that_ended_is_proof_of_nothing,
            b90_a_release_without_connection_is_made_up_for,
            b90_an_acquisition_cut_off_half_way_leaves_nothing,
            b91_a_wait_cancelled_without_connection_leaves_nothing,
            a_service_that_comes_back_is_found_by_who_waits,
            a_semaphores_waiters_outlast_an_outage_that_is_longer_than_their_ttl,
        ],
        on_both![
            a_service_that_is_not_there_is_told_apart_from_a_lock_that_is_held,
            an_error_says_which_member_is_down_and_which_is_silent,
        ],
        on![PgBouncer =>
            b90_an_acquisition_cut_off_half_way_leaves_nothing,
            a_service_that_comes_back_is_found_by_who_waits,
        ],
    ]
    .into_iter()
    .flatten()
    .collect()
}

async fn b89_a_place_of_a_session_that_ended_is_proof_of_nothing(kind: Kind) {
    let proxied = Proxied::start(kind);
    let (cut_off, inputs) = Inputs::of(proxied.builder().node_timeout(SOON / 2));
    let (direct, ttl) = (proxied.service.locks(), SHORT_TTL);
    let guard = direct.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    let waits = cut_off.clone();
    let waiting = tokio::spawn(async move { waits.lock(NAME).ttl(ttl).timeout(SOON * 2).acquire().await });
    inputs.until_queued().await;
    let place = proxied.service.places(NAME).await[1].clone();
    proxied.proxy.black_hole();
    // The lease or session of the waiter ends at the service, which cannot tell it.
    proxied.service.until_places(NAME, 1).await;
    let last = token(&guard);
    release(guard).await;
    proxied.proxy.pass();
    let outcome = tokio::time::timeout(SOON * 2, waiting).await.expect("an outcome").expect("no panic");
    let guard = outcome.expect("it queues again");
    assert_ne!(guard.owner().to_string(), place.owner, "the place that was gone was proof");
    assert!(token(&guard) > last, "{} after {last}", token(&guard));
    release(guard).await;
    let guard = cut_off.lock(NAME).ttl(ttl).timeout(SOON).acquire().await.expect("a new session");
    assert!(token(&guard) > last);
    assert!(direct.try_acquire(NAME).await.is_err(), "two holders");
    release(guard).await;
}

async fn a_semaphores_waiters_outlast_an_outage_that_is_longer_than_their_ttl(kind: Kind) {
    let proxied = Proxied::start(kind);
    let (service, direct) = (&proxied.service, proxied.service.locks());
    let [permit, queue] = [permit_name(NAME, 0), queue_name(NAME)].map(|name| name.replace('/', "%2F"));
    let guard = direct.semaphore(NAME, 1).auto_extend(true).acquire().await.expect("free");
    let mut waiters = tokio::task::JoinSet::new();
    // The first waits for the permit, and the second for the lock that orders the waiters.
    for name in [&permit, &queue] {
        let (locks, inputs) = Inputs::of(proxied.builder().node_timeout(SOON / 2));
        let request = locks.semaphore(NAME, 1).ttl(SHORT_TTL);
        waiters.spawn(async move { request.acquire().await.map(drop) });
        inputs.until_queued().await;
        service.until_places(name, 2).await;
    }
    proxied.proxy.black_hole();
    service.until_places(&queue, 0).await;
    service.until_places(&permit, 1).await;
    release(guard).await;
    proxied.proxy.pass();
    for outcome in tokio::time::timeout(SOON * 3, waiters.join_all()).await.expect("both are served") {
        outcome.expect("it queues again");
    }
}

async fn b90_a_release_without_connection_is_made_up_for(kind: Kind) {
    let proxied = Proxied::start(kind);
    let (cut_off, direct) = (proxied.locks(), proxied.service.locks());
    let guard = cut_off.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    proxied.proxy.cut();
    let watch = Stopwatch::start();
    assert_eq!(soon(guard.release()).await.outcome, ReleaseOutcome::Unknown);
    proxied.proxy.pass();
    let guard = acquire(&direct).await;
    measured("b90", kind, "released without connection, free after", watch.elapsed());
    assert!(cut_off.drain(SOON).await);
    assert_eq!(proxied.service.places(NAME).await.len(), 1);
    release(guard).await;
}

async fn b90_an_acquisition_cut_off_half_way_leaves_nothing(kind: Kind) {
    let proxied = Proxied::start(kind);
    let cut_off = proxied.builder().ttl(ms(3_000)).build().expect("a lock");
    let direct = proxied.service.locks();
    warm_up(&cut_off).await;
    for round in 0..6 {
        // The service does what it is asked, and nobody hears of it.
        proxied.proxy.drop_replies();
        let acquired = cut_off.try_acquire(NAME).await;
        let error = acquired.expect_err("nothing was heard");
        assert!(matches!(error, AcquireError::NoQuorum { .. } | AcquireError::PlaceLost { .. }), "{error}");
        proxied.proxy.pass();
        if round % 2 == 0 {
            let watch = Stopwatch::start();
            release(acquire(&direct).await).await;
            measured("b90", kind, "the next has the lock after", watch.elapsed());
        }
    }
    assert!(cut_off.drain(SOON).await);
    proxied.service.until_places(NAME, 0).await;
}

async fn b91_a_wait_cancelled_without_connection_leaves_nothing(kind: Kind) {
    let proxied = Proxied::start(kind);
    let (cut_off, direct) = (proxied.locks(), proxied.service.locks());
    // The session or lease survives the cut, so only the clean-up can remove the place.
    let guard = direct.lock(NAME).timeout(SOON).auto_extend(true).acquire().await.expect("free");
    let waits = cut_off.clone();
    let waiting = tokio::spawn(async move { waits.lock(NAME).acquire().await });
    proxied.service.until_places(NAME, 2).await;
    proxied.proxy.cut();
    waiting.abort();
    assert!(waiting.await.is_err());
    tokio::time::sleep(ms(300)).await;
    proxied.proxy.pass();
    let watch = Stopwatch::start();
    proxied.service.until_places(NAME, 1).await;
    measured("b91", kind, "the cancelled place is gone after", watch.elapsed());
    assert!(cut_off.drain(SOON).await);
    release(guard).await;
}

async fn a_service_that_is_not_there_is_told_apart_from_a_lock_that_is_held(kind: Kind) {
    let service = Service::start(kind, 3);
    let locks = service.impatient(ms(2_000));
    warm_up(&locks).await;
    (0..3).for_each(|member| service.kill(member));
    let watch = Stopwatch::start();
    let error = soon(locks.try_acquire(NAME)).await.expect_err("nobody is there");
    measured("all killed", kind, "told after", watch.elapsed());
    assert!(matches!(error, AcquireError::NoQuorum { needed: 2, nodes: 3, .. }), "{error}");
    assert!(error.is_retryable());
    let (wait, watch) = (ms(1_000), Stopwatch::start());
    let error = soon(locks.acquire_timeout(NAME, wait)).await.expect_err("nobody is there");
    assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
    assert!(wait <= watch.elapsed(), "{:?}", watch.elapsed());
}

async fn an_error_says_which_member_is_down_and_which_is_silent(kind: Kind) {
    let service = Service::start(kind, 3);
    service.kill(0);
    service.freeze(1);
    service.kill(2);
    // ZooKeeper stops connecting early, and probes the members for a fifth of the node timeout.
    let locks = service.impatient(ms(if kind == Kind::Etcd { 5_000 } else { 10_000 }));
    let error = locks.try_acquire(NAME).await.map(drop).expect_err("no quorum");
    measured("one is silent", kind, "told", error.to_string());
    let said: Vec<_> = error.report().expect("a report").iter().map(|report| &report.answer).collect();
    let down = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(NodeError::Unreachable(_)));
    let silent = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(NodeError::NoAnswer(_)));
    assert!(said.len() == 3 && down(said[0]) && silent(said[1]) && down(said[2]), "{error}");
}

async fn a_service_that_comes_back_is_found_by_who_waits(kind: Kind) {
    let service = Service::start(kind, 1);
    // The session timeout bounds the pause before ZooKeeper's client reconnects.
    let locks = service.builder().ttl(ms(10_000)).build().expect("a lock");
    let guard = acquire(&locks).await;
    let last = token(&guard);
    release(guard).await;
    assert!(locks.drain(SOON).await);
    service.kill(0);
    let waits = locks.clone();
    let waiting = tokio::spawn(async move { waits.acquire_timeout(NAME, SOON * 6).await });
    tokio::time::sleep(ms(1_500)).await;
    assert!(!waiting.is_finished());
    service.restart(0);
    let watch = Stopwatch::start();
    let guard = waiting.await.expect("no panic").expect("it is back");
    measured("comes back", kind, "acquired after", watch.elapsed());
    assert!(token(&guard) > last, "the history goes on");
    release(guard).await;
}
