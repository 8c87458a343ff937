//! Transactions that overlap. Most cases call the schema's functions and delay the commit.

use std::assert_matches;

use redfence::AcquireError;

use crate::postgres::database::{
    COUNT_BLOCKED, COUNT_ENTRIES, NAME, Session, TTL, acquire, locks, release, spawn_waiter, token, url,
};
use crate::postgres::support::{DEADLINE, PostgresServer, Proxy, live, require_postgres};

/// A server that has the schema, its URL, and two sessions.
async fn start_with_schema() -> (PostgresServer, String, Session, Session) {
    let server = PostgresServer::start();
    let url = url(server.addr());
    release(acquire(&locks(&url)).await).await;
    let (first, second) = (Session::open(&url).await, Session::open(&url).await);
    (server, url, first, second)
}

/// A statement that appends a queue entry and returns its token.
fn enter_sql(name: &str, owner: &str, ttl_ms: u64) -> String {
    format!("SELECT minted FROM redfence_lock.enter('{name}', '{owner}', {ttl_ms}, false)")
}

const COUNT_EXPIRED: &str = "SELECT count(*) FROM redfence_lock.entry WHERE expires <= clock_timestamp()";

#[live(multi_thread, needs = require_postgres)]
async fn an_entry_cannot_overtake_an_uncommitted_one() {
    let (_server, url, slow, admin) = start_with_schema().await;
    let first: u64 =
        slow.run(&format!("BEGIN; {}", enter_sql(NAME, "slow", 120_000))).await.parse().expect("a number");
    let waiting = spawn_waiter(&locks(&url));
    admin.wait_for_row(COUNT_BLOCKED, "1").await;
    slow.run("COMMIT").await;
    admin.wait_for_row(COUNT_ENTRIES, "2").await;
    assert!(!waiting.is_finished());
    assert_eq!(slow.run(&format!("SELECT redfence_lock.leave('{NAME}', 'slow', {first})")).await, "t");
    assert!(token(&waiting.await.expect("no panic").expect("its turn")) > first);
}

#[live(multi_thread, needs = require_postgres)]
async fn a_timely_renewal_that_commits_late_keeps_the_lock() {
    let (_server, url, holder, admin) = start_with_schema().await;
    let first = holder.run(&enter_sql(NAME, "holder", 120_000)).await;
    let waiting = spawn_waiter(&locks(&url));
    admin.wait_for_row(COUNT_ENTRIES, "2").await;
    let shorten =
        "UPDATE redfence_lock.entry SET expires = clock_timestamp() + interval '2 s' WHERE owner = 'holder'";
    let renew =
        format!("BEGIN; {shorten}; COMMIT; BEGIN; SELECT redfence_lock.renew('{NAME}', 'holder', {first})");
    assert_eq!(holder.run(&renew).await, "t");
    // The waiter sees the entry expire, and waits for the renewal's outcome.
    admin.wait_for_row(COUNT_BLOCKED, "1").await;
    holder.run("COMMIT").await;
    admin.wait_for_row("SELECT count(*) FROM pg_stat_activity WHERE backend_xid IS NOT NULL", "0").await;
    assert_eq!(admin.run(COUNT_ENTRIES).await, "2");
    assert!(!waiting.is_finished());
    assert_eq!(holder.run(&format!("SELECT redfence_lock.leave('{NAME}', 'holder', {first})")).await, "t");
    release(waiting.await.expect("no panic").expect("its turn")).await;
}

#[live(multi_thread, needs = require_postgres)]
async fn a_late_renewal_does_not_revive_an_entry() {
    let (_server, _, holder, admin) = start_with_schema().await;
    let first = holder.run(&enter_sql(NAME, "holder", 2_000)).await;
    // The renewal begins in time, and gets the row too late.
    admin.run("BEGIN; SELECT FROM redfence_lock.entry FOR UPDATE").await;
    let renew = format!("SELECT redfence_lock.renew('{NAME}', 'holder', {first})");
    let delay = async {
        admin.wait_for_row(COUNT_EXPIRED, "1").await;
        admin.run("ROLLBACK").await;
    };
    assert_eq!(tokio::join!(holder.run(&renew), delay).0, "f");
    assert_eq!(holder.run(&renew).await, "f");
    assert_eq!(admin.run(COUNT_EXPIRED).await, "1");
}

#[live(multi_thread, needs = require_postgres)]
async fn an_entry_that_arrives_after_its_withdrawal_is_refused() {
    let (server, url, slow, admin) = start_with_schema().await;
    let withdraw = |owner| format!("SELECT redfence_lock.withdraw('{NAME}', '{owner}')");
    assert_eq!(admin.run(&withdraw("late")).await, "f");
    assert_eq!(slow.run(&enter_sql(NAME, "late", 120_000)).await, "");

    // A withdrawal waits for an entry that has not committed yet.
    slow.run(&format!("BEGIN; {}", enter_sql(NAME, "slow", 120_000))).await;
    let (other, withdraw) = (Session::open(&url).await, withdraw("slow"));
    let commit = async {
        admin.wait_for_row(COUNT_BLOCKED, "1").await;
        slow.run("COMMIT").await;
    };
    assert_eq!(tokio::join!(other.run(&withdraw), commit).0, "t");
    assert_eq!(admin.run(COUNT_ENTRIES).await, "0");

    // A client loses its connection, and the server commits the entry afterwards.
    let proxy = Proxy::to(server.addr());
    let partitioned = locks(&crate::postgres::database::url(proxy.addr()));
    admin.run("TRUNCATE redfence_lock.withdrawn").await;
    slow.run("BEGIN; SELECT FROM redfence_lock.counter FOR UPDATE").await;
    let cut = async {
        admin.wait_for_row(COUNT_BLOCKED, "1").await;
        proxy.reset();
    };
    let error = tokio::join!(partitioned.try_acquire(NAME), cut).0.expect_err("no reply");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    admin.wait_for_row(COUNT_BLOCKED, "2").await;
    slow.run("ROLLBACK").await;
    assert!(partitioned.drain(DEADLINE).await);
    assert_eq!(admin.run("SELECT count(*) FROM redfence_lock.withdrawn").await, "1");
    assert_eq!(admin.run(COUNT_ENTRIES).await, "0");
}

#[live(multi_thread, needs = require_postgres)]
async fn expired_entries_of_unused_names_are_removed() {
    let (_server, url, session, _) = start_with_schema().await;
    let neighbours = format!(
        "SELECT count(*) FROM (
           SELECT 'job' || i AS name FROM generate_series(1, 20000) i
           WHERE redfence_lock.slot('job' || i) = redfence_lock.slot('{NAME}')
         ) n, redfence_lock.enter(name, 'dead', 1000, false)"
    );
    assert!(session.run(&neighbours).await.parse::<u32>().expect("a number") > 5);
    // Names in one slot are independent.
    let locks = locks(&url);
    release(locks.try_acquire(NAME).await.expect("free")).await;
    session.wait_for_row("SELECT count(*) FROM redfence_lock.entry WHERE expires > now()", "0").await;
    assert!(locks.list().await.locks.is_empty());
    release(acquire(&locks).await).await;
    assert_eq!(session.run(COUNT_ENTRIES).await, "0");
}

#[live(multi_thread, needs = require_postgres)]
async fn the_defaults_of_a_role_change_neither_isolation_nor_durability() {
    let (_server, url, admin, _) = start_with_schema().await;
    admin
        .run(
            "CREATE TABLE public.seen (settings text);
             CREATE FUNCTION public.note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
               INSERT INTO public.seen VALUES (TG_OP || ' ' || current_setting('synchronous_commit') || ' '
                 || current_setting('transaction_isolation'));
               RETURN NULL;
             END $$;
             CREATE CONSTRAINT TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON redfence_lock.entry
               INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION public.note();
             ALTER ROLE tester SET synchronous_commit = off;
             ALTER ROLE tester SET default_transaction_isolation = serializable;
             ALTER ROLE tester SET search_path = elsewhere",
        )
        .await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let locks = locks(&url);
        tasks.spawn(async move {
            for _ in 0..10 {
                let guard = acquire(&locks).await;
                guard.extend(TTL / 4).await.expect("held");
                release(guard).await;
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(
        admin.run("SELECT string_agg(DISTINCT settings, ', ' ORDER BY settings) FROM public.seen").await,
        "DELETE on read committed, INSERT on read committed, UPDATE on read committed"
    );
}

#[live(multi_thread, needs = require_postgres)]
async fn tokens_end_below_two_to_the_53rd() {
    let (_server, url, admin, _) = start_with_schema().await;
    let (locks, max_token) = (locks(&url), redfence_proto::values::MAX_COUNTER);
    // The counter is far ahead of the clock, as after the clock was set back.
    admin.run(&format!("UPDATE redfence_lock.counter SET token = {}", max_token - 1)).await;
    let guard = acquire(&locks).await;
    assert_eq!(token(&guard), max_token);
    release(guard).await;
    let error = locks.acquire_timeout(NAME, DEADLINE).await.expect_err("no token is left");
    assert!(!error.is_retryable() && error.to_string().contains("exhausted"), "{error}");
}
