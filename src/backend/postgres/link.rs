//! Runs the lock's requests on pooled connections, each within the node timeout.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use deadpool::managed::{Object, PoolError};
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use super::client::{Connector, InUse, Pool, is_rollback};
use super::request::{Row, rows, transaction};
use super::{errors, schema};
use crate::lease::report::NodeError;

/// The least time allowed for connecting and creating the schema. That takes many round trips, so it
/// continues after the request that began it has timed out.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Link {
    pool: Pool,
    timeout: Duration,
    /// One permit for each connection. It bounds the work that continues in the background.
    connections: Arc<Semaphore>,
    /// New entries get half of the connections, so that a crowd of them does not delay renewals.
    entrances: Semaphore,
    /// The schema was seen, with a version that this client knows.
    has_schema: AtomicBool,
}

/// A connection to a primary.
struct Connection {
    session: Object<Connector>,
    _permit: OwnedSemaphorePermit,
}

/// Whether a request creates a missing schema, or returns no rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Create,
    Skip,
}

impl Link {
    pub(super) fn new(pool: Pool, timeout: Duration) -> Self {
        let size = pool.status().max_size;
        Self {
            pool,
            timeout,
            connections: Arc::new(Semaphore::new(size)),
            entrances: Semaphore::new(size.div_ceil(2)),
            has_schema: AtomicBool::new(false),
        }
    }

    pub(super) fn connector(&self) -> &Connector {
        self.pool.manager()
    }

    pub(super) fn setup_timeout(&self) -> Duration {
        self.timeout.max(SETUP_TIMEOUT)
    }

    /// Runs a query as one transaction. Returns no rows if the schema does not exist.
    pub(super) async fn query(self: &Arc<Self>, query: &str) -> Result<Vec<Row>, NodeError> {
        self.query_within(Duration::MAX, query).await
    }

    /// Like [`query`](Self::query), within `limit` if that is shorter than the node timeout.
    pub(super) async fn query_within(
        self: &Arc<Self>,
        limit: Duration,
        query: &str,
    ) -> Result<Vec<Row>, NodeError> {
        self.within(limit, self.run(query, Missing::Skip, &AtomicBool::new(false))).await
    }

    /// Runs the query that adds an entry, and creates the schema if necessary. `sent` is set before the
    /// query can reach the server, and cleared if the server rolls it back.
    pub(super) async fn enter(
        self: &Arc<Self>,
        limit: Duration,
        query: &str,
        sent: &AtomicBool,
    ) -> Result<Vec<Row>, NodeError> {
        let entering = async {
            let _permit = self.entrances.acquire().await;
            self.run(query, Missing::Create, sent).await
        };
        self.within(limit, entering).await
    }

    async fn within(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<Vec<Row>, NodeError>>,
    ) -> Result<Vec<Row>, NodeError> {
        let limit = limit.min(self.timeout);
        let late = |_| NodeError::NoAnswer(format!("timed out after {limit:.1?}"));
        timeout(limit, request).await.map_err(late)?
    }

    fn run<'a>(
        self: &'a Arc<Self>,
        query: &'a str,
        missing: Missing,
        sent: &'a AtomicBool,
    ) -> BoxFuture<'a, Result<Vec<Row>, NodeError>> {
        Box::pin(async move {
            let mut may_repeat = true;
            loop {
                let permit = Arc::clone(&self.connections).acquire_owned().await;
                let permit = permit.map_err(|closed| NodeError::Other(closed.to_string()))?;
                let Some(connection) = to_the_end(Arc::clone(self).connect(permit, missing)).await? else {
                    return Ok(Vec::new());
                };
                sent.store(true, Ordering::Release);
                let statement = transaction(query, self.timeout);
                let error = match to_the_end(Arc::clone(self).execute(connection, statement)).await? {
                    Ok(rows) => return Ok(rows),
                    Err(error) => error,
                };
                if is_rollback(&error) {
                    sent.store(false, Ordering::Release);
                }
                if !errors::is_undefined(&error) || !std::mem::take(&mut may_repeat) {
                    return Err(errors::of_statement(&error));
                }
                // The schema was dropped, or a newer release has replaced it.
                self.has_schema.store(false, Ordering::Release);
            }
        })
    }

    /// Returns `None` if the schema does not exist and is not to be created.
    async fn connect(
        self: Arc<Self>,
        permit: OwnedSemaphorePermit,
        missing: Missing,
    ) -> Result<Option<Connection>, NodeError> {
        let limit = self.setup_timeout();
        let connecting = async {
            let session = self.pool.get().await.map_err(|error| match error {
                PoolError::Backend(error) => errors::of_connection(&error),
                other => NodeError::Unreachable(other.to_string()),
            })?;
            if session.primary_id.is_none() {
                return Err(errors::read_only());
            }
            if self.has_schema.load(Ordering::Acquire) {
                return Ok(Some(session));
            }
            let mut in_use = InUse(None);
            let client = &in_use.0.insert(session).client;
            let exists = schema::exists(client).await?;
            if !exists && missing == Missing::Skip {
                drop(in_use.0.take());
                return Ok(None);
            }
            if !exists {
                schema::create(client, limit).await?;
            }
            self.has_schema.store(true, Ordering::Release);
            Ok(in_use.0.take())
        };
        let late = |_| NodeError::Unreachable(format!("no connection within {limit:?}"));
        let session = timeout(limit, connecting).await.map_err(late)??;
        Ok(session.map(|session| Connection { session, _permit: permit }))
    }

    /// The outer error means that no reply came.
    async fn execute(
        self: Arc<Self>,
        connection: Connection,
        statement: String,
    ) -> Result<Result<Vec<Row>, tokio_postgres::Error>, NodeError> {
        let Connection { session, _permit } = connection;
        let mut in_use = InUse(None);
        let session = &*in_use.0.insert(session);
        // The statement is never cancelled: that could expose a commit that no synchronous standby has.
        let reply = tokio::select! {
            biased;
            reply = session.client.simple_query(&statement) => Ok(reply),
            why = self.connector().give_up(session, self.timeout) => Err(NodeError::NoAnswer(why)),
        };
        let is_usable = reply.as_ref().is_ok_and(|reply| {
            reply.as_ref().err().is_none_or(|error| {
                is_rollback(error) && error.code() != Some(&SqlState::READ_ONLY_SQL_TRANSACTION)
            })
        });
        if is_usable {
            drop(in_use.0.take());
        } else {
            // The idle connections lead to the same server.
            self.pool.retain(|_, _| false);
        }
        reply.map(|reply| reply.map(rows))
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.connector().name)
    }
}

/// Awaits `work`, which continues as a task if the caller stops waiting. A connection therefore
/// survives a request that is cancelled.
async fn to_the_end<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    struct Unfinished<T: Send + 'static>(Option<BoxFuture<'static, T>>);

    impl<T: Send + 'static> Drop for Unfinished<T> {
        fn drop(&mut self) {
            if let (Some(work), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
                runtime.spawn(async move { drop(work.await) });
            }
        }
    }

    let mut unfinished = Unfinished(None);
    let output = unfinished.0.insert(Box::pin(work)).await;
    unfinished.0 = None;
    output
}
