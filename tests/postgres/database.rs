//! A server for one test, and direct access to it.

use std::net::SocketAddr;
use std::time::Duration;

use redfence::lock::ReleaseOutcome;
use redfence::{AcquireError, DistributedLock, LockBuilder, LockGuard};
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::postgres::support::{Live, PostgresServer, Stopwatch, require_pgbouncer};

pub(crate) const NAME: &str = "invoices";

/// The bound on what should happen at once.
pub(crate) const SOON: Duration = Duration::from_secs(30);

/// It exceeds [`SOON`], so expiry cannot stand in for a release.
pub(crate) const TTL: Duration = Duration::from_secs(120);

pub(crate) const ENTRIES: &str = "SELECT count(*) FROM redfence_lock.entry";

/// How many sessions wait for a row or an advisory lock.
pub(crate) const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

pub(crate) fn needing_servers(tests: Vec<Live>) -> Vec<Live> {
    tests.into_iter().map(|test| test.needing(require_pgbouncer)).collect()
}

pub(crate) fn url(address: SocketAddr) -> String {
    PostgresServer::url_at(address, "postgres")
}

pub(crate) fn builder(url: &str) -> LockBuilder {
    DistributedLock::builder().postgres(url).ttl(TTL).node_timeout(SOON)
}

pub(crate) fn locks(url: &str) -> DistributedLock {
    builder(url).build().expect("a lock")
}

pub(crate) async fn acquire(locks: &DistributedLock) -> LockGuard {
    locks.acquire_timeout(NAME, SOON).await.expect("the lock")
}

pub(crate) fn wait_for(locks: &DistributedLock) -> JoinHandle<Result<LockGuard, AcquireError>> {
    tokio::spawn(locks.lock(NAME).timeout(SOON * 2).acquire())
}

pub(crate) async fn release(guard: LockGuard) {
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

pub(crate) fn token(guard: &LockGuard) -> u64 {
    guard.token().expect("a token").get()
}

/// One connection of the test itself.
pub(crate) struct Session(Client);

impl Session {
    pub(crate) async fn open(url: &str) -> Self {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await.expect("a connection");
        tokio::spawn(connection);
        Self(client)
    }

    /// The last row that the statements return, with `|` between its columns; or the SQLSTATE.
    pub(crate) async fn try_run(&self, statements: &str) -> Result<String, String> {
        let code = |error: tokio_postgres::Error| error.code().expect("the server's error").code().to_owned();
        let reply = self.0.simple_query(statements).await.map_err(code)?;
        let last = reply.iter().rev().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((0..row.len()).map(|column| row.get(column).unwrap_or("")).collect::<Vec<_>>().join("|"))
            }
            _ => None,
        });
        Ok(last.unwrap_or_default())
    }

    pub(crate) async fn run(&self, statements: &str) -> String {
        self.try_run(statements).await.unwrap_or_else(|code| panic!("{code}: {statements}"))
    }

    pub(crate) async fn until(&self, query: &str, expected: &str) {
        let watch = Stopwatch::start();
        loop {
            let seen = self.try_run(query).await;
            if seen.as_deref() == Ok(expected) {
                return;
            }
            assert!(watch.elapsed() < SOON * 2, "{query}: {seen:?}, expected {expected}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
