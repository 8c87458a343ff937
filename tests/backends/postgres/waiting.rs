//! Notifications, polling, and the connections that waiters need.

use redfence::DistributedLock;
use tokio::task::JoinSet;

use crate::postgres::database::{
    COUNT_ENTRIES, NAME, Session, TTL, acquire, locks, release, spawn_waiter, token, url,
};
use crate::postgres::support::{
    PgBouncer, PostgresServer, Stopwatch, live, require_pgbouncer, require_postgres,
};

const LISTENERS: &str = "FROM pg_stat_activity WHERE pid IN (SELECT pid FROM listening)";

/// Hands the lock to a waiter, and prints how long that took.
async fn hand_over(
    label: &str,
    holder: &DistributedLock,
    waiter: &DistributedLock,
    admin: &Session,
    ready_condition: &str,
) {
    let guard = acquire(holder).await;
    let waiting = spawn_waiter(waiter);
    admin.wait_for_row(&format!("SELECT ({COUNT_ENTRIES}) = 2 AND {ready_condition}"), "t").await;
    let stopwatch = Stopwatch::start();
    release(guard).await;
    // Shorter than the interval of the waiter's keep-alives.
    let guard =
        tokio::time::timeout(TTL / 4, waiting).await.expect("woken").expect("no panic").expect("its turn");
    eprintln!("measured {label}: hand-over in {:?}", stopwatch.elapsed());
    release(guard).await;
}

#[live(multi_thread, needs = require_postgres)]
async fn a_notification_alone_hands_the_lock_over() {
    let server = PostgresServer::start();
    let url = url(server.addr());
    let (holder, waiter, admin) = (locks(&url), locks(&url), Session::open(&url).await);
    release(acquire(&holder).await).await;
    // Replace `poll` with a function that finds nothing, and records whether its connection is listening.
    let disable_polling = "CREATE TABLE listening (pid integer);
        CREATE OR REPLACE FUNCTION redfence_lock.poll(slots integer[], tokens bigint[], waiting boolean[])
        RETURNS TABLE (at integer, mine bigint) LANGUAGE sql AS
        'INSERT INTO listening SELECT pg_backend_pid() FROM pg_listening_channels(); SELECT 0, 0::bigint WHERE false'";
    admin.run(disable_polling).await;
    let listening = format!("EXISTS (SELECT {LISTENERS})");
    hand_over("notified", &holder, &waiter, &admin, &listening).await;
    // The listener reconnects.
    let ended = admin.run(&format!("SELECT pid, pg_terminate_backend(pid) {LISTENERS}")).await;
    let listening_again = format!("EXISTS (SELECT {LISTENERS} AND pid <> {})", ended.trim_end_matches("|t"));
    hand_over("notified", &holder, &waiter, &admin, &listening_again).await;
}

#[live(multi_thread, needs = require_pgbouncer)]
async fn pgbouncer_keeps_no_state_of_the_lock() {
    let server = PostgresServer::start();
    let pooler = PgBouncer::start(server.addr(), "transaction", 1);
    let url = url(pooler.addr());
    let (holder, waiter, admin) = (locks(&url), locks(&url), Session::open(&url).await);
    for _ in 0..3 {
        hand_over("polling", &holder, &waiter, &admin, "true").await;
    }
    let deployment = waiter.admin().postgres_deployment().await.expect("PostgreSQL").expect("an answer");
    assert!(deployment.pooled && !deployment.notifications, "{deployment:?}");
    // The pooler has one server connection, so this is the session that the lock used.
    let state = "SELECT (SELECT count(*) FROM pg_listening_channels()), (SELECT count(*) FROM pg_prepared_statements),
        (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'),
        current_setting('lock_timeout'), current_setting('enable_seqscan')";
    assert_eq!(admin.run(state).await, "0|0|0|0|on");
}

#[live(multi_thread, needs = require_postgres)]
async fn a_thousand_waiters_share_the_pool() {
    const WAITERS: usize = 1000;
    let server = PostgresServer::start();
    let url = url(server.addr());
    let (waiter, admin) =
        (locks(&format!("{url}?pool_size=4&application_name=waiter")), Session::open(&url).await);
    let guard = acquire(&locks(&url)).await;
    let (served, mut tokens) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    for _ in 0..WAITERS {
        // With a limit on attempts, each request has its own entry.
        let (request, served) = (waiter.lock(NAME).max_attempts(2), served.clone());
        tasks.spawn(async move {
            let guard = request.acquire().await.expect("its turn");
            served.send(token(&guard)).expect("a receiver");
            release(guard).await;
        });
    }
    admin.wait_for_row(COUNT_ENTRIES, &(WAITERS + 1).to_string()).await;
    let stopwatch = Stopwatch::start();
    release(guard).await;
    tasks.join_all().await;
    eprintln!("measured: {WAITERS} hand-overs in {:?}", stopwatch.elapsed());
    let tokens: Vec<_> = std::iter::from_fn(|| tokens.try_recv().ok()).collect();
    assert!(tokens.len() == WAITERS && tokens.is_sorted_by(|a, b| a < b));
    let connections =
        admin.run("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'waiter'").await;
    assert!((1..=4).contains(&connections.parse().expect("a number")), "only the pool: {connections}");
}
