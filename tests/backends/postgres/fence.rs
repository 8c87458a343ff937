//! `redfence_lock.fence` in an application's own transactions.

use std::time::Duration;

use redfence::LockGuard;
use redfence::lock::MAX_RESOURCE_BYTES;

use crate::postgres::database::{
    COUNT_BLOCKED, NAME, Session, TTL, acquire, builder, locks, release, token, url,
};
use crate::postgres::support::{
    DEADLINE, PgBouncer, PostgresServer, live, require_pgbouncer, require_postgres,
};

pub(crate) const REJECTED_SQLSTATE: &str = "RF001";

pub(crate) fn fence(guard: &LockGuard) -> String {
    format!("SELECT redfence_lock.fence('{NAME}', {})", token(guard))
}

#[live(multi_thread, needs = require_pgbouncer)]
async fn a_stale_holder_is_rejected_directly_and_through_pgbouncer() {
    let server = PostgresServer::start();
    let pooler = PgBouncer::start(server.addr(), "transaction", 4);
    let admin = Session::open(&url(server.addr())).await;
    for url in [url(server.addr()), url(pooler.addr())] {
        admin.run("DROP TABLE IF EXISTS account; CREATE TABLE account AS SELECT 0 AS balance").await;
        let (locks, old, new) = (locks(&url), Session::open(&url).await, Session::open(&url).await);
        let stale = acquire(&locks).await;
        old.run(&format!("BEGIN; {}; UPDATE account SET balance = 1", fence(&stale))).await;

        // The open transaction delays neither renewals nor the next acquisition.
        stale.extend(TTL).await.expect("held");
        locks.release_owner(NAME, stale.owner()).await.expect("a name");
        let next = acquire(&locks).await;

        // The successor's transaction waits for the open one, and then reads what that one wrote.
        let read = format!("BEGIN; {}; SELECT balance FROM account", fence(&next));
        let commit = async {
            admin.wait_for_row(COUNT_BLOCKED, "1").await;
            old.run("COMMIT").await;
        };
        assert_eq!(tokio::join!(new.run(&read), commit).0, "1");
        new.run("UPDATE account SET balance = 2; COMMIT").await;

        let late = format!("BEGIN; {}; UPDATE account SET balance = -1", fence(&stale));
        assert_eq!(old.try_run(&late).await, Err(REJECTED_SQLSTATE.to_owned()));
        old.run("COMMIT").await;
        assert_eq!(admin.run("SELECT balance FROM account").await, "2");

        // A token that was never issued is rejected, and does not shut the holder out.
        let invented = format!("SELECT redfence_lock.fence('{NAME}', {})", token(&next) + 1);
        assert_eq!(old.try_run(&invented).await, Err(REJECTED_SQLSTATE.to_owned()));
        assert_eq!(old.try_run("SELECT redfence_lock.fence('a', NULL)").await, Err("22004".to_owned()));
        new.run(&fence(&next)).await;
        release(next).await;

        // An expired lease is rejected although it has no successor.
        let expiring = locks
            .lock(NAME)
            .auto_extend(false)
            .ttl(Duration::from_secs(1))
            .timeout(DEADLINE)
            .acquire()
            .await
            .expect("free");
        admin.wait_for_row("SELECT count(*) FROM redfence_lock.entry WHERE expires > now()", "0").await;
        assert_eq!(old.try_run(&fence(&expiring)).await, Err(REJECTED_SQLSTATE.to_owned()));
    }
}

#[live(multi_thread, needs = require_postgres)]
async fn an_old_snapshot_does_not_hide_a_successor() {
    let server = PostgresServer::start();
    let url = url(server.addr());
    let (locks, old, new) = (locks(&url), Session::open(&url).await, Session::open(&url).await);
    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        let stale = acquire(&locks).await;
        old.run(&format!("BEGIN ISOLATION LEVEL {level}; SELECT 1")).await;
        locks.release_owner(NAME, stale.owner()).await.expect("a name");
        let next = acquire(&locks).await;
        new.run(&format!("BEGIN ISOLATION LEVEL {level}; {}; COMMIT", fence(&next))).await;
        assert_eq!(old.try_run(&fence(&stale)).await, Err("40001".to_owned()), "{level}");
        old.run("ROLLBACK").await;
        release(next).await;
    }
}

#[live(multi_thread, needs = require_postgres)]
async fn any_name_can_be_locked_and_fenced() {
    let server = PostgresServer::start();
    let url = url(server.addr());
    let (locks, session) =
        (builder(&url).namespace("team:").prefix("app:").build().expect("a lock"), Session::open(&url).await);
    let mut random = fastrand::Rng::with_seed(1);
    let longest: String = (0..MAX_RESOURCE_BYTES / 2).map(|_| random.char('\u{100}'..'\u{7ff}')).collect();
    let ascii: String = (1..128).map(char::from).collect();
    // The function does not depend on the caller's search path.
    session.run("SET search_path = ''").await;
    for name in [longest, ascii] {
        let guard = locks.try_acquire(&name).await.expect("free");
        let fence = |name: &str| format!("SELECT redfence_lock.fence($q${name}$q$, {})", token(&guard));
        assert_eq!(locks.qualified_name(guard.resource()), format!("team:app:{name}"));
        session.run(&fence(&locks.qualified_name(&name))).await;
        assert_eq!(session.try_run(&fence(&name)).await, Err(REJECTED_SQLSTATE.to_owned()));
        assert_eq!(locks.list().await.locks.keys().collect::<Vec<_>>(), [&name]);
        release(guard).await;
    }
    release(locks.try_acquire("a\0b").await.expect("free")).await;
}
