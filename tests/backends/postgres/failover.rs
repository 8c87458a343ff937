//! Restarts and promotions.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::memory::{Change, PostgresStore, Read, Store, StoreError, Written};
use redfence::{AcquireError, LockGuard, LostReason};
use tokio::task::{JoinSet, block_in_place};

use crate::postgres::database::{
    COUNT_ENTRIES, NAME, NODE_TIMEOUT, Session, TTL, acquire, locks, release, spawn_waiter, token, url,
};
use crate::postgres::fence::{REJECTED_SQLSTATE, fence};
use crate::postgres::support::{
    DEADLINE, Deadline, PostgresServer, Proxy, Stopwatch, eventually, live, require_postgres,
};

const WORKERS: usize = 3;
const INCREMENTS_PER_WORKER: usize = 1000;

fn url_of_both(first: &PostgresServer, second: &PostgresServer) -> String {
    format!("postgres://tester@{},{}/postgres", first.addr(), second.addr())
}

/// Repeats a request until it succeeds. Panics on an error that is not retryable.
async fn retry<T, F: Future<Output = Result<T, StoreError>>>(request: impl Fn() -> F) -> T {
    let attempt = async || {
        let result = request().await;
        result.inspect_err(|error| assert!(error.is_retryable(), "{}", error.with_causes()))
    };
    Deadline::after(DEADLINE).poll_every(Duration::from_millis(20), attempt).await
}

/// Reads and writes without comparing versions. A lease outlasts the outage, so nobody is fenced.
async fn increment(store: &PostgresStore, guard: &LockGuard) {
    let fence = guard.fence().expect("a token");
    let count: u64 = match retry(|| store.read(NAME, Some(&fence))).await {
        Read::Value { value, .. } => String::from_utf8_lossy(&value).parse().expect("a number"),
        Read::Missing { .. } => 0,
        Read::Fenced { seen } => panic!("{seen} was issued while {} held the lock", token(guard)),
    };
    let next = (count + 1).to_string();
    let change = Change { fence: Some(&fence), ..Change::set(next.as_bytes()) };
    let written = retry(|| store.write(NAME, change)).await;
    assert_matches!(written, Written::Applied { .. });
}

/// Counts with locks and store at `url`, and injects the fault after a third of the increments.
async fn count_through_fault(url: &str, fault: impl FnOnce()) {
    let (tokens, mut workers) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
    let stopwatch = Stopwatch::start();
    for _ in 0..WORKERS {
        let (locks, tokens) = (locks(url), Arc::clone(&tokens));
        let store = PostgresStore::open(url).await.expect("a store");
        workers.spawn(async move {
            for _ in 0..INCREMENTS_PER_WORKER {
                let guard = locks.acquire_timeout(NAME, TTL * 3 / 4).await.expect("its turn");
                increment(&store, &guard).await;
                tokens.lock().expect("no panic").push(token(&guard));
                guard.release().await;
            }
            assert!(locks.drain(DEADLINE).await);
        });
    }
    let done = || tokens.lock().expect("no panic").len();
    eventually(DEADLINE * 2, || done() >= INCREMENTS_PER_WORKER).await;
    block_in_place(fault);
    assert!(done() < WORKERS * INCREMENTS_PER_WORKER, "the fault came too late");
    workers.join_all().await;
    let store = PostgresStore::open(url).await.expect("a store");
    let count = store.read(NAME, None).await.expect("an answer");
    assert_eq!(count, Read::Value { value: b"3000".to_vec(), version: 3000 });
    assert!(tokens.lock().expect("no panic").is_sorted_by(|a, b| a < b));
    eprintln!("measured: 3000 increments in {:?}", stopwatch.elapsed());
}

#[live(multi_thread, needs = require_postgres)]
#[ignore = "long"]
async fn the_counter_ends_at_3000_through_a_restart() {
    let server = PostgresServer::start();
    // A crash loses the commits that this setting lets return early.
    server.sql("ALTER ROLE tester SET synchronous_commit = off");
    count_through_fault(&url(server.addr()), || server.crash_and_restart()).await;
    assert_eq!(server.sql(COUNT_ENTRIES), "0");
}

#[live(multi_thread, needs = require_postgres)]
#[ignore = "long"]
async fn the_counter_ends_at_3000_through_a_synchronous_promotion() {
    let primary = PostgresServer::start();
    let standby = primary.synchronous_standby();
    let fail_over = || {
        primary.stop();
        standby.promote();
    };
    count_through_fault(&url_of_both(&primary, &standby), fail_over).await;
    assert_eq!(standby.sql(COUNT_ENTRIES), "0");
}

#[live(multi_thread, needs = require_postgres)]
async fn a_holder_and_a_waiter_survive_a_crash_and_a_synchronous_promotion() {
    let primary = PostgresServer::start();
    let standby = primary.synchronous_standby();
    let url = url_of_both(&standby, &primary);
    let (holder, other) = (locks(&url), locks(&format!("{url}?application_name=waiter")));
    let guard = acquire(&holder).await;
    let waiting = spawn_waiter(&other);
    // Until its client has the reply, a crash would make the waiter start again.
    let admin = Session::open(&crate::postgres::database::url(primary.addr())).await;
    let polls = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'waiter' AND query ~ 'poll'";
    admin.wait_for_row(polls, "1").await;
    let entries = "SELECT string_agg(owner, ' ' ORDER BY token) FROM redfence_lock.entry";
    let before = primary.sql(entries);

    block_in_place(|| primary.crash_and_restart());
    extend_with_retries(&guard).await;
    assert_eq!(primary.sql(entries), before);

    // The old primary falls silent, and keeps its connections open.
    primary.freeze();
    block_in_place(|| standby.promote());
    extend_with_retries(&guard).await;
    assert_eq!(standby.sql(entries), before);
    assert!(!waiting.is_finished());
    let first = token(&guard);
    guard.release().await;
    let next = waiting.await.expect("no panic").expect("its turn");
    assert!(token(&next) > first && before.ends_with(&next.owner().to_string()));
}

async fn extend_with_retries(guard: &LockGuard) {
    let deadline = Deadline::after(NODE_TIMEOUT);
    while let Err(error) = guard.extend(TTL).await {
        assert!(guard.is_held() && !deadline.has_passed(), "{error}");
    }
}

#[live(multi_thread, needs = require_postgres)]
async fn an_asynchronous_promotion_loses_a_lock_and_tokens_still_grow() {
    let primary = PostgresServer::start();
    let old = locks(&url(primary.addr()));
    release(acquire(&old).await).await;
    let standby = primary.standby();
    standby.shutdown();
    let proxy = Proxy::to(primary.addr());
    let stale = acquire(&locks(&url(proxy.addr()))).await;
    proxy.cut();
    primary.stop();
    standby.crash_and_restart();
    standby.promote();

    let second = locks(&url(standby.addr())).try_acquire(NAME).await.expect("the standby never saw the lock");
    assert!(stale.is_held() && second.is_held(), "two holders");
    assert!(token(&second) > token(&stale));
    let session = Session::open(&url(standby.addr())).await;
    assert_eq!(session.try_run(&fence(&stale)).await, Err(REJECTED_SQLSTATE.to_owned()));
    session.run(&fence(&second)).await;

    proxy.redirect_to(standby.addr());
    proxy.pass();
    assert_eq!(tokio::time::timeout(TTL / 4, stale.lost()).await, Ok(LostReason::QuorumGone));
    drop(stale);
    release(second).await;
}

#[live(multi_thread, needs = require_postgres)]
async fn a_standby_grants_nothing_until_it_is_promoted() {
    let primary = PostgresServer::start();
    let standby = primary.standby();
    let locks = locks(&url(standby.addr()));
    let error = locks.try_acquire(NAME).await.expect_err("read-only");
    assert!(
        matches!(error, AcquireError::NoQuorum { .. }) && error.to_string().contains("standby"),
        "{error}"
    );
    assert!(!locks.admin().readiness().await.is_ready());
    let waiting = spawn_waiter(&locks);
    primary.stop();
    block_in_place(|| standby.promote());
    release(waiting.await.expect("no panic").expect("it is the primary now")).await;
}

#[live(multi_thread, needs = require_postgres)]
async fn a_portable_release_outlasts_an_outage() {
    let server = PostgresServer::start();
    let proxy = Proxy::to(server.addr());
    let request = locks(&url(proxy.addr())).lock(NAME).ttl(TTL * 25).timeout(DEADLINE);
    let lease = request.acquire_portable().await.expect("free");
    proxy.cut();
    assert_eq!(lease.release().await.outcome, redfence::lock::ReleaseOutcome::Unknown);
    proxy.pass();
    release(acquire(&locks(&url(server.addr()))).await).await;
}
