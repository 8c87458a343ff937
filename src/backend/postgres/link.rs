//! Runs the lock's requests on pooled connections. Each reply is due within the node timeout, unless a holder
//! waits for it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use deadpool::managed::Object;
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_postgres::error::SqlState;

use super::audit::Audit;
use super::request::{Row, rows, transaction};
use super::{errors, schema};
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::net::connect::{RoundTrip, SETUP_TIMEOUT, repeat_once};
use crate::net::postgres::{Connector, InUse, Pool, checkout, is_rollback, run_to_completion};
use crate::proto::NodeId;

/// The longest wait for a busy connection, before a second one is opened.
const MAX_SHARING: Duration = Duration::from_millis(500);

/// The time limits of one request.
#[derive(Clone, Copy)]
pub(super) struct WaitLimits {
    /// The caller's overall timeout.
    pub(super) limit: Duration,
    /// Whether connecting has the setup timeout, instead of counting towards the node timeout. If so, an idle
    /// connection is tested first.
    pub(super) may_connect: bool,
    /// How long to wait for the pool's only connection before opening a second one.
    pub(super) reuse_wait: Duration,
    /// How long a reply may take, if that is longer than the node timeout. The query may then be executed twice.
    pub(super) patience: Duration,
}

impl WaitLimits {
    /// The limits for a write that may be the first request of its process.
    pub(super) const FIRST_WRITE: Self = Self {
        limit: Duration::MAX,
        may_connect: true,
        reuse_wait: Duration::ZERO,
        patience: Duration::ZERO,
    };
}

pub(super) struct Link {
    audit: Audit,
    pool: Pool,
    timeout: Duration,
    /// One permit for each connection. It bounds the work that continues in the background.
    connections: Arc<Semaphore>,
    /// Limits enqueuing to half of the connections, so that many new waiters do not delay renewals.
    enqueue_permits: Semaphore,
    /// One permit, held by the request that uses the pool's only connection.
    sole_connection: Arc<Semaphore>,
    /// The schema was seen, with a version that this client knows.
    has_schema: AtomicBool,
}

/// A connection to a primary.
struct Connection {
    session: Object<Connector>,
    _permits: Permits,
}

/// A permit of `connections`, and perhaps that of `sole_connection`.
pub(super) type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// Whether a request creates a missing schema, or returns no rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfSchemaMissing {
    Create,
    Skip,
}

impl Link {
    pub(super) fn new(pool: Pool, timeout: Duration) -> Self {
        let size = pool.status().max_size;
        Self {
            audit: Audit::new(pool.manager().addresses()),
            pool,
            timeout,
            connections: Arc::new(Semaphore::new(size)),
            enqueue_permits: Semaphore::new(size.div_ceil(2)),
            sole_connection: Arc::new(Semaphore::new(1)),
            has_schema: AtomicBool::new(false),
        }
    }

    pub(super) fn connector(&self) -> &Connector {
        self.pool.manager()
    }

    /// The time for connecting and creating the schema. That takes many round trips, so it continues after
    /// the request that began it has timed out.
    pub(super) fn setup_timeout(&self) -> Duration {
        self.connector().network.setup.limit
    }

    /// The limits for a read, which may be the first request of its process, or share a waiter's connection.
    pub(super) fn read_limits(&self) -> WaitLimits {
        WaitLimits {
            reuse_wait: self.timeout.max(MAX_SHARING).min(SETUP_TIMEOUT / 2),
            ..WaitLimits::FIRST_WRITE
        }
    }

    /// The limits for the polls and renewals of an entry, which are repeated if they fail.
    pub(super) fn renewal_limits(&self) -> WaitLimits {
        WaitLimits { reuse_wait: (self.timeout / 2).min(MAX_SHARING), ..self.release_limits() }
    }

    /// The limits for the removal of an entry, which is repeated if it fails.
    pub(super) fn release_limits(&self) -> WaitLimits {
        WaitLimits { may_connect: false, ..WaitLimits::FIRST_WRITE }
    }

    /// Runs a query as one transaction. Returns no rows if the schema does not exist.
    pub(super) async fn query(
        self: &Arc<Self>,
        limits: WaitLimits,
        query: &str,
    ) -> Result<Vec<Row>, NodeError> {
        let link = Arc::clone(self);
        let query = query.to_owned();
        let request =
            async move { link.run(&query, limits, IfSchemaMissing::Skip, &AtomicBool::new(false)).await };
        // Use the executor, because on a blocked caller's runtime, renewals could occupy the whole pool.
        // `enter` does not need this, since it is limited to half of the pool.
        self.within(limits, self.connector().network.executor.run(Box::pin(request))).await
    }

    /// Opens the pool's first connection within the caller's deadline. An attempt that does not queue has no
    /// deadline of its own.
    pub(super) async fn open_within(self: &Arc<Self>, limit: Duration) -> Result<(), NodeError> {
        if limit == Duration::MAX || self.pool.status().size > 0 {
            return Ok(());
        }
        let limits = WaitLimits { limit, ..WaitLimits::FIRST_WRITE };
        let opening = async {
            let _enqueue_permit = self.enqueue_permits.acquire().await;
            let permits = self.permits(limits).await?;
            run_to_completion(Arc::clone(self).connect(permits, limits, IfSchemaMissing::Create))
                .await
                .map(|_| Vec::new())
        };
        Box::pin(self.within(limits, opening)).await.map(drop)
    }

    pub(super) fn report(&self, error: NodeError) -> Report {
        let address = self.connector().addresses();
        let answer = NodeAnswer::Failed(error);
        Report::from_iter([NodeReport { node: NodeId::new(0), address, answer }])
    }

    /// A pooled connection to a primary. The caller bounds the wait.
    pub(super) async fn borrow_connection(&self) -> Result<(Object<Connector>, Permits), NodeError> {
        let permits = self.permits(self.read_limits()).await?;
        Ok((self.primary(self.read_limits()).await?, permits))
    }

    /// Runs the query that adds an entry, and creates the schema if necessary. `sent` is set before the
    /// query can reach the server, and cleared if the server rolls it back.
    pub(super) async fn enter(
        self: &Arc<Self>,
        limit: Duration,
        query: &str,
        sent: &AtomicBool,
    ) -> Result<Vec<Row>, NodeError> {
        let limits = WaitLimits { limit, ..WaitLimits::FIRST_WRITE };
        let entering = async {
            let _permit = self.enqueue_permits.acquire().await;
            self.run(query, limits, IfSchemaMissing::Create, sent).await
        };
        self.within(limits, entering).await
    }

    pub(super) fn node_timeout(&self) -> Duration {
        self.timeout
    }

    fn reply_timeout(&self, limits: WaitLimits) -> Duration {
        self.timeout.max(limits.patience)
    }

    async fn within(
        &self,
        limits: WaitLimits,
        request: impl Future<Output = Result<Vec<Row>, NodeError>>,
    ) -> Result<Vec<Row>, NodeError> {
        let connecting = if limits.may_connect { self.setup_timeout() } else { Duration::ZERO };
        let limit = limits.limit.min(self.reply_timeout(limits) + connecting);
        let timed_out =
            |_| NodeError::NoAnswer(self.connector().explain(format!("timed out after {limit:.1?}")));
        let request = std::pin::pin!(request);
        let reply = match limits.may_connect {
            true => {
                timeout(limits.limit, self.connector().network.setup.timeout(limit, request)).await.flatten()
            }
            false => timeout(limit, request).await,
        };
        reply.map_err(timed_out)?
    }

    fn run<'a>(
        self: &'a Arc<Self>,
        query: &'a str,
        limits: WaitLimits,
        missing: IfSchemaMissing,
        sent: &'a AtomicBool,
    ) -> BoxFuture<'a, Result<Vec<Row>, NodeError>> {
        Box::pin(async move {
            let mut may_repeat = true;
            loop {
                let permits = self.permits(limits).await?;
                let Some(connection) =
                    run_to_completion(Arc::clone(self).connect(permits, limits, missing)).await?
                else {
                    return Ok(Vec::new());
                };
                sent.store(true, Ordering::Release);
                let error = match self.send(connection, query, limits).await? {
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

    /// Executes the query. If it waits for a slow reply and may connect, a silent connection is joined by a second
    /// one, and the first reply counts.
    async fn send(
        self: &Arc<Self>,
        connection: Connection,
        query: &str,
        limits: WaitLimits,
    ) -> Result<Result<Vec<Row>, tokio_postgres::Error>, NodeError> {
        let reply_timeout = self.reply_timeout(limits);
        let execute = |connection| {
            run_to_completion(Arc::clone(self).execute(
                connection,
                transaction(query, reply_timeout),
                reply_timeout,
            ))
        };
        let silence_limit = self.connector().silence_limit(self.timeout);
        if !limits.may_connect || reply_timeout <= silence_limit {
            return execute(connection).await;
        }
        let second = Box::pin(async {
            let permits = self.permits(WaitLimits { reuse_wait: Duration::ZERO, ..limits }).await?;
            match run_to_completion(Arc::clone(self).connect(permits, limits, IfSchemaMissing::Skip)).await? {
                Some(connection) => execute(connection).await,
                None => Ok(Ok(Vec::new())),
            }
        });
        let silence = tokio::time::sleep(silence_limit);
        repeat_once(Box::pin(execute(connection)), silence, |_| true, second).await.0
    }

    async fn permits(&self, limits: WaitLimits) -> Result<Permits, NodeError> {
        let sole_connection = Arc::clone(&self.sole_connection);
        let mut sole_connection = match limits.reuse_wait.is_zero() || self.pool.status().size > 1 {
            true => sole_connection.try_acquire_owned().ok(),
            false => {
                timeout(limits.reuse_wait, sole_connection.acquire_owned()).await.ok().and_then(Result::ok)
            }
        };
        // In an outage there is no connection to wait for. Requests that took turns would each make an
        // attempt to connect, after a growing pause, instead of sharing one.
        if sole_connection.is_some() && self.is_in_outage() {
            sole_connection = None;
        }
        let permit = Arc::clone(&self.connections).acquire_owned().await;
        Ok((permit.map_err(|closed| NodeError::Other(closed.to_string()))?, sole_connection))
    }

    /// A failed attempt alone does not show this: a full server refuses only further connections.
    fn is_in_outage(&self) -> bool {
        self.pool.status().size == 0 && self.connector().has_failed()
    }

    async fn primary(&self, limits: WaitLimits) -> Result<Object<Connector>, NodeError> {
        let idle_check_timeout = limits.may_connect.then_some(self.timeout);
        let session =
            checkout(&self.pool, idle_check_timeout).await.map_err(|error| errors::of_connection(&error))?;
        if session.primary_id.is_some() { Ok(session) } else { Err(errors::read_only()) }
    }

    /// Returns `None` if the schema does not exist and is not to be created.
    async fn connect(
        self: Arc<Self>,
        permits: Permits,
        limits: WaitLimits,
        missing: IfSchemaMissing,
    ) -> Result<Option<Connection>, NodeError> {
        let limit = self.setup_timeout();
        let connecting = async {
            let session = self.primary(limits).await?;
            if self.has_schema.load(Ordering::Acquire) {
                return Ok::<_, NodeError>(Some(session));
            }
            let mut in_use = InUse(None);
            let client = &in_use.0.insert(session).client;
            let exists = schema::exists(client, &self.audit).await?;
            if !exists && missing == IfSchemaMissing::Skip {
                drop(in_use.0.take());
                return Ok(None);
            }
            if !exists {
                schema::create(client, limit).await?;
            }
            self.has_schema.store(true, Ordering::Release);
            Ok(in_use.0.take())
        };
        let timed_out =
            |_| NodeError::Unreachable(self.connector().explain(format!("no connection within {limit:?}")));
        let session =
            self.connector().network.setup.timeout(limit, connecting).await.map_err(timed_out)??;
        Ok(session.map(|session| Connection { session, _permits: permits }))
    }

    /// The outer error means that no reply came.
    async fn execute(
        self: Arc<Self>,
        connection: Connection,
        statement: String,
        reply_timeout: Duration,
    ) -> Result<Result<Vec<Row>, tokio_postgres::Error>, NodeError> {
        let Connection { session, _permits } = connection;
        let mut in_use = InUse(None);
        let session = &*in_use.0.insert(session);
        let querying = session.client.simple_query(&statement);
        // The statement is never cancelled: that could expose a commit that no synchronous standby has.
        let reply = tokio::select! {
            biased;
            reply = self.connector().timed(session, RoundTrip::note, querying) => Ok(reply),
            why = self.connector().give_up(session, reply_timeout) => Err(NodeError::NoAnswer(why)),
        };
        let is_usable = reply.as_ref().is_ok_and(|reply| {
            reply.as_ref().err().is_none_or(|error| {
                is_rollback(error) && error.code() != Some(&SqlState::READ_ONLY_SQL_TRANSACTION)
            })
        });
        if is_usable {
            drop(in_use.0.take());
        } else {
            // Close the idle connections too, because they lead to the same server.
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
