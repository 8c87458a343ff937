//! Connections that fail during a request, and services that are down.

use std::assert_matches;

use redfence::lock::ReleaseOutcome;
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence_proto::primitives::semaphore::{permit_name, queue_name};

use crate::backends::inputs::InputRecorder;
use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{
    NAME, ProxiedService, SHORT_TTL, Service, acquire, ms, print_measurement, release, token, warm_up,
    within_deadline,
};
use crate::backends::support::{DEADLINE, SHORT_DEADLINE, Stopwatch, live};

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn b89_the_entry_of_an_expired_session_does_not_grant_the_lock(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let (partitioned, inputs) =
        InputRecorder::build_client(proxied.builder().node_timeout(SHORT_DEADLINE / 2));
    let (direct, ttl) = (proxied.service.locks(), SHORT_TTL);
    let guard = direct.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let waiting_client = partitioned.clone();
    let waiting = tokio::spawn(async move {
        waiting_client.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE * 2).acquire().await
    });
    inputs.wait_until_queued().await;
    let entry = proxied.service.entries(NAME).await[1].clone();
    proxied.proxy.black_hole();
    // The waiter's lease or session expires, and the service cannot notify the waiter.
    proxied.service.wait_for_entries(NAME, 1).await;
    let last_token = token(&guard);
    release(guard).await;
    proxied.proxy.pass();
    let outcome =
        tokio::time::timeout(SHORT_DEADLINE * 2, waiting).await.expect("an outcome").expect("no panic");
    let guard = outcome.expect("it queues again");
    assert_ne!(guard.owner().to_string(), entry.owner, "the expired entry granted the lock");
    assert!(token(&guard) > last_token, "{} after {last_token}", token(&guard));
    release(guard).await;
    let guard =
        partitioned.lock(NAME).ttl(ttl).timeout(SHORT_DEADLINE).acquire().await.expect("a new session");
    assert!(token(&guard) > last_token);
    assert!(direct.try_acquire(NAME).await.is_err(), "two holders");
    release(guard).await;
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn a_semaphores_waiters_outlast_an_outage_that_is_longer_than_their_ttl(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let (service, direct) = (&proxied.service, proxied.service.locks());
    let [permit, queue] = [permit_name(NAME, 0), queue_name(NAME)].map(|name| name.replace('/', "%2F"));
    let guard = direct.semaphore(NAME, 1).auto_extend(true).acquire().await.expect("free");
    let mut waiters = tokio::task::JoinSet::new();
    // The first waits for the permit, and the second for the lock that orders the waiters.
    for name in [&permit, &queue] {
        let (locks, inputs) = InputRecorder::build_client(proxied.builder().node_timeout(SHORT_DEADLINE / 2));
        let request = locks.semaphore(NAME, 1).ttl(SHORT_TTL);
        waiters.spawn(async move { request.acquire().await.map(drop) });
        inputs.wait_until_queued().await;
        service.wait_for_entries(name, 2).await;
    }
    proxied.proxy.black_hole();
    service.wait_for_entries(&queue, 0).await;
    service.wait_for_entries(&permit, 1).await;
    release(guard).await;
    proxied.proxy.pass();
    for outcome in tokio::time::timeout(DEADLINE, waiters.join_all()).await.expect("both are served") {
        outcome.expect("it queues again");
    }
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn b90_a_release_without_a_connection_is_retried(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let (partitioned, direct) = (proxied.locks(), proxied.service.locks());
    let guard =
        partitioned.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    proxied.proxy.cut();
    let stopwatch = Stopwatch::start();
    assert_eq!(within_deadline(guard.release()).await.outcome, ReleaseOutcome::Unknown);
    proxied.proxy.pass();
    let guard = acquire(&direct).await;
    print_measurement("b90", kind, "released without connection, free after", stopwatch.elapsed());
    assert!(partitioned.drain(SHORT_DEADLINE).await);
    assert_eq!(proxied.service.entries(NAME).await.len(), 1);
    release(guard).await;
}

#[live(multi_thread, on = [Postgres, PgBouncer], long_on = [Etcd, ZooKeeper])]
async fn b90_an_acquisition_cut_off_half_way_leaves_nothing(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let partitioned = proxied.builder().ttl(ms(3_000)).build().expect("a lock");
    let direct = proxied.service.locks();
    warm_up(&partitioned).await;
    for round in 0..6 {
        // The service executes the request, but the reply is lost.
        proxied.proxy.drop_replies();
        let acquired = partitioned.try_acquire(NAME).await;
        let error = acquired.expect_err("no reply");
        assert_matches!(error, AcquireError::NoQuorum { .. } | AcquireError::PlaceLost { .. });
        proxied.proxy.pass();
        if round % 2 == 0 {
            let stopwatch = Stopwatch::start();
            release(acquire(&direct).await).await;
            print_measurement("b90", kind, "the next has the lock after", stopwatch.elapsed());
        }
    }
    assert!(partitioned.drain(SHORT_DEADLINE).await);
    proxied.service.wait_for_entries(NAME, 0).await;
}

#[live(multi_thread, on = [Postgres], long_on = [Etcd, ZooKeeper])]
async fn b91_a_wait_cancelled_without_connection_leaves_nothing(kind: ServiceKind) {
    let proxied = ProxiedService::start(kind);
    let (partitioned, direct) = (proxied.locks(), proxied.service.locks());
    // The session or lease survives the partition, so only the client's clean-up can remove the entry.
    let guard = direct.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(true).acquire().await.expect("free");
    let waiting_client = partitioned.clone();
    let waiting = tokio::spawn(async move { waiting_client.lock(NAME).acquire().await });
    proxied.service.wait_for_entries(NAME, 2).await;
    proxied.proxy.cut();
    waiting.abort();
    assert!(waiting.await.is_err());
    tokio::time::sleep(ms(300)).await;
    proxied.proxy.pass();
    let stopwatch = Stopwatch::start();
    proxied.service.wait_for_entries(NAME, 1).await;
    print_measurement("b91", kind, "the cancelled place is gone after", stopwatch.elapsed());
    assert!(partitioned.drain(SHORT_DEADLINE).await);
    release(guard).await;
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn an_unreachable_service_is_not_reported_as_contention(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    let locks = service.client_with_node_timeout(ms(2_000));
    warm_up(&locks).await;
    (0..3).for_each(|member| service.kill(member));
    let stopwatch = Stopwatch::start();
    let error = within_deadline(locks.try_acquire(NAME)).await.expect_err("nobody is there");
    print_measurement("all killed", kind, "told after", stopwatch.elapsed());
    assert_matches!(error, AcquireError::NoQuorum { needed: 2, nodes: 3, .. });
    assert!(error.is_retryable());
    let (wait, stopwatch) = (ms(1_000), Stopwatch::start());
    let error = within_deadline(locks.acquire_timeout(NAME, wait)).await.expect_err("nobody is there");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    assert!(wait <= stopwatch.elapsed(), "{:?}", stopwatch.elapsed());
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
#[ignore = "long"]
async fn an_error_says_which_member_is_down_and_which_is_silent(kind: ServiceKind) {
    let service = Service::start(kind, 3);
    service.kill(0);
    service.freeze(1);
    service.kill(2);
    // ZooKeeper stops connecting early, and probes the members for a fifth of the node timeout.
    let locks = service.client_with_node_timeout(ms(if kind == Etcd { 5_000 } else { 10_000 }));
    let error = locks.try_acquire(NAME).await.map(drop).expect_err("no quorum");
    print_measurement("one is silent", kind, "told", error.to_string());
    let replies: Vec<_> = error.report().expect("a report").iter().map(|report| &report.answer).collect();
    let down = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(NodeError::Unreachable(_)));
    let silent = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(NodeError::NoAnswer(_)));
    assert!(replies.len() == 3 && down(replies[0]) && silent(replies[1]) && down(replies[2]), "{error}");
}

#[live(multi_thread, on = [Postgres, PgBouncer], long_on = [Etcd, ZooKeeper])]
async fn a_waiter_reconnects_to_a_restarted_service(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    // The session timeout bounds the pause before ZooKeeper's client reconnects.
    let locks = service.builder().ttl(ms(10_000)).build().expect("a lock");
    let guard = acquire(&locks).await;
    let last_token = token(&guard);
    release(guard).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    service.kill(0);
    let waiting_client = locks.clone();
    let waiting = tokio::spawn(async move { waiting_client.acquire_timeout(NAME, DEADLINE * 2).await });
    tokio::time::sleep(ms(1_500)).await;
    assert!(!waiting.is_finished());
    service.restart(0);
    let stopwatch = Stopwatch::start();
    let guard = waiting.await.expect("no panic").expect("it is back");
    print_measurement("comes back", kind, "acquired after", stopwatch.elapsed());
    assert!(token(&guard) > last_token, "the history goes on");
    release(guard).await;
}
