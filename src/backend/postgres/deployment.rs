//! Examines a server for diagnostic tools.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::durability::{Durability, PostgresReplication, SETTINGS};
use super::errors;
use super::link::Link;
use super::listener::Listener;
use super::request::rows;
use super::schema;
use crate::lease::report::NodeError;
use crate::lease::risk::Risk;

/// How long a test notification may take.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Other roles' start times are null without `pg_read_all_stats`. Autovacuum has no user and holds nothing
/// back.
const OLDEST_TRANSACTION: &str = "SELECT pid, usename, application_name,
    greatest(age(backend_xmin), age(backend_xid)) AS age, extract(epoch FROM now() - xact_start)::int8
    FROM pg_stat_activity WHERE datname = current_database() AND usename IS NOT NULL AND pid <> pg_backend_pid()
    AND coalesce(backend_xmin, backend_xid) IS NOT NULL ORDER BY age DESC LIMIT 1";

/// The PostgreSQL server behind a lock:
/// [`Admin::postgres_deployment`](crate::lock::Admin::postgres_deployment).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PostgresDeployment {
    /// The server's version, such as `15.18`.
    pub version: String,
    /// Whether commits are flushed to disk.
    pub fsync: bool,
    /// The value of `synchronous_commit` for the lock's role. The lock's own transactions raise `off` to
    /// `on`.
    pub synchronous_commit: String,
    /// The number of connected standbys.
    pub standbys: usize,
    /// Whether the lock's commits wait for a standby.
    pub replication: PostgresReplication,
    /// Whether the connection leads through a pooler, such as PgBouncer.
    pub pooled: bool,
    /// Whether a test notification arrived. Without notifications, waiters poll.
    pub notifications: bool,
    /// The oldest open transaction in this database.
    pub oldest_transaction: Option<PostgresTransaction>,
    /// Whether the lock's tables exist. The first acquisition creates them.
    pub has_schema: bool,
}

/// An open transaction. Until it ends, the rows of locks that were released since its start are not
/// reclaimed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PostgresTransaction {
    /// The ID of its server process.
    pub pid: u32,
    /// Its role.
    pub user: String,
    /// Its `application_name`, which may be empty.
    pub application: String,
    /// The number of writing transactions that have started on the server since this one began.
    pub age: u64,
    /// How long it has been open; `None` if the lock's role may not see its start time.
    pub open_for: Option<Duration>,
}

impl PostgresDeployment {
    /// The rules that `redfence doctor` shares with the lock's warnings.
    #[doc(hidden)]
    pub fn risks(&self) -> Vec<Risk> {
        Durability { fsync: self.fsync, standbys: self.standbys, replication: self.replication }.risks()
    }
}

pub(super) async fn examine(link: &Arc<Link>) -> Result<PostgresDeployment, NodeError> {
    let limit = link.setup_timeout();
    let timed_out = |_| NodeError::NoAnswer(format!("timed out after {limit:?}"));
    let failed = |error| errors::of_statement(&error);
    let examining = async {
        let session = link.connector().dial(None).await.map_err(|error| errors::of_connection(&error))?;
        session.primary_id.as_ref().ok_or_else(errors::read_only)?;
        let settings = rows(session.client.simple_query(SETTINGS).await.map_err(failed)?).pop();
        let settings = settings.ok_or_else(errors::unexpected_reply)?;
        let Durability { fsync, standbys, replication } = Durability::read(&settings)?;
        let oldest = rows(session.client.simple_query(OLDEST_TRANSACTION).await.map_err(failed)?).pop();
        let oldest_transaction = oldest.and_then(|row| {
            Some(PostgresTransaction {
                pid: row.get(0).ok()?,
                user: row.get(1).ok()?,
                application: row.get(2).unwrap_or_default(),
                age: row.get(3).ok()?,
                open_for: row.get(4).ok().map(Duration::from_secs),
            })
        });
        let exists =
            session.client.simple_query(&format!("SELECT {}", schema::EXISTS)).await.map_err(failed)?;
        let has_schema = rows(exists).pop().is_some_and(|row| row.is_true(0));
        let mut listener = Listener::open(link).await?;
        let mut notifications = false;
        if let Some(listener) = &mut listener {
            // The test must not wait for a synchronous standby that is down.
            let notify = "SET LOCAL synchronous_commit = off; NOTIFY redfence_lock";
            session.client.batch_execute(notify).await.map_err(failed)?;
            notifications = listener.receives_within(NOTIFICATION_TIMEOUT).await;
        }
        let version = settings.text(0).and_then(|text| text.split(' ').next()).unwrap_or_default().to_owned();
        let synchronous_commit = settings.get(2)?;
        let pooled = listener.is_none();
        Ok(PostgresDeployment {
            version,
            fsync,
            synchronous_commit,
            standbys,
            replication,
            pooled,
            notifications,
            oldest_transaction,
            has_schema,
        })
    };
    timeout(limit, examining).await.map_err(timed_out)?
}
