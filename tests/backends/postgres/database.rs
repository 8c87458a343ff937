//! A server for one test, and direct access to it.

use std::net::SocketAddr;
use std::time::Duration;

use redfence::lock::ReleaseOutcome;
use redfence::{AcquireError, DistributedLock, LockBuilder, LockGuard};
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::postgres::support::{DEADLINE, Deadline, PostgresServer};

pub(crate) const NAME: &str = "invoices";

/// Long enough for a busy machine.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(30);

/// The default TTL. It exceeds [`DEADLINE`], so an expiry cannot be mistaken for a release.
pub(crate) const TTL: Duration = Duration::from_secs(120);

pub(crate) const COUNT_ENTRIES: &str = "SELECT count(*) FROM redfence_lock.entry";

/// How many sessions wait for a row or an advisory lock.
pub(crate) const COUNT_BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

pub(crate) fn url(address: SocketAddr) -> String {
    PostgresServer::url_at(address, "postgres")
}

pub(crate) fn builder(url: &str) -> LockBuilder {
    DistributedLock::builder().postgres(url).ttl(TTL).node_timeout(NODE_TIMEOUT)
}

pub(crate) fn locks(url: &str) -> DistributedLock {
    builder(url).build().expect("a lock")
}

pub(crate) async fn acquire(locks: &DistributedLock) -> LockGuard {
    locks.acquire_timeout(NAME, DEADLINE).await.expect("the lock")
}

pub(crate) fn spawn_waiter(locks: &DistributedLock) -> JoinHandle<Result<LockGuard, AcquireError>> {
    tokio::spawn(locks.lock(NAME).timeout(DEADLINE).acquire())
}

pub(crate) async fn release(guard: LockGuard) {
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

pub(crate) fn token(guard: &LockGuard) -> u64 {
    guard.token().expect("a token").get()
}

/// A direct SQL connection for the test's own statements.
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

    pub(crate) async fn wait_for_row(&self, query: &str, expected: &str) {
        let check = async || match self.try_run(query).await {
            Ok(row) if row == expected => Ok(()),
            other => Err(format!("{query}: {other:?}, expected {expected}")),
        };
        Deadline::after(DEADLINE).poll_every(Duration::from_millis(10), check).await;
    }
}
