//! Runs statements on pooled connections, without session state or named prepared statements.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use deadpool::managed::Object;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Row};

use super::damage;
use super::encoding::KeyEncoding;
use super::fault::{SideEffect, convert_error, misdirected, no_reply_error};
use crate::memory::builtin::timeouts::{reconnect_after, with_connect_timeout};
use crate::memory::store::fault::ErrorClass;
use crate::memory::{StoreError, StoreOptions};
use crate::net::connect::RoundTrip;
use crate::net::postgres::{
    self, ConnectError, Connector, InUse, Pool, Session, is_rollback, run_to_completion,
};
use crate::sync::Mutex;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// How many keys of one statement count towards the limit of connections per key.
const MAX_LIMITED_KEYS: usize = 8;

/// A connection's buffers never shrink, so it is closed after a commit or a reply above this size.
pub(super) const LARGE_BYTES: usize = 2 << 20;

/// A statement's parameters with their types, which saves the round trip that would prepare it.
pub(super) type Params<'a> = &'a [(&'a (dyn ToSql + Sync), Type)];

/// What becomes of a connection after a statement that has succeeded.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Afterwards {
    /// Returns it to the pool, unless the reply was large.
    Reuse,
    Close,
}

pub(super) struct Transport {
    pool: Pool,
    pub(super) timeout: Duration,
    /// PostgreSQL's `lock_timeout`. It is shorter than the client's timeout, so that a statement that waits
    /// for a lock fails with a known outcome.
    pub(super) lock_timeout_ms: String,
    /// Keeps the writers of one blocked key from occupying the whole pool.
    key_semaphores: Mutex<BTreeMap<String, Weak<Semaphore>>>,
    connections_per_key: usize,
    /// Has one permit, which a large commit holds.
    large_commit: Semaphore,
    /// Whether the application has set the timeout.
    has_explicit_timeout: bool,
    background_connect: Arc<Semaphore>,
    pub(super) key_encoding: KeyEncoding,
    /// Whether the store had the columns of `sources.sql` when it was opened.
    pub(super) has_sources: bool,
    /// Whether it has been seen to get them since.
    pub(super) was_upgraded: AtomicBool,
    /// The quoted name of the store's schema, once it is known.
    pub(super) found_schema: OnceLock<String>,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.store())
    }
}

impl Transport {
    pub(super) fn new(url: &str, options: &StoreOptions) -> Result<Self, StoreError> {
        let timeout = options.timeout.unwrap_or(DEFAULT_TIMEOUT);
        let pool = postgres::pool(url, options.pool_size, options.credentials.clone(), &options.tls, timeout)
            .map_err(|problem| StoreError::Address { problem })?;
        let size = pool.status().max_size;
        Ok(Self {
            pool,
            timeout,
            lock_timeout_ms: (timeout.as_millis() * 3 / 4).clamp(1, i32::MAX as u128).to_string(),
            key_semaphores: Mutex::default(),
            large_commit: Semaphore::new(1),
            has_explicit_timeout: options.timeout.is_some(),
            background_connect: Arc::new(Semaphore::new(1)),
            key_encoding: KeyEncoding::Verbatim,
            has_sources: false,
            was_upgraded: AtomicBool::new(false),
            found_schema: OnceLock::new(),
            connections_per_key: if size > 2 { 2 } else { 1 },
        })
    }

    pub(super) fn store(&self) -> &str {
        &self.pool.manager().name
    }

    /// The `schema` parameter of the connection URL.
    pub(super) fn schema(&self) -> Option<&str> {
        self.pool.manager().schema.as_deref()
    }

    /// Runs a statement that changes nothing.
    pub(super) async fn query(&self, statement: &str, params: Params<'_>) -> Result<Vec<Row>, StoreError> {
        self.run(SideEffect::None, &[], Duration::ZERO, statement, params).await
    }

    /// Runs one statement, which locks `keys`, as a transaction of its own.
    pub(super) async fn run(
        &self,
        effect: SideEffect,
        keys: &[&str],
        extra_timeout: Duration,
        statement: &str,
        params: Params<'_>,
    ) -> Result<Vec<Row>, StoreError> {
        self.run_then(Afterwards::Reuse, effect, keys, extra_timeout, statement, params).await
    }

    /// Waits until the earlier large commits have ended, in order of arrival.
    pub(super) async fn large_commit_permit(
        &self,
        extra_timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, StoreError> {
        let limit = self.timeout.saturating_add(extra_timeout);
        if let Ok(Ok(permit)) = tokio::time::timeout(limit, self.large_commit.acquire()).await {
            return Ok(permit);
        }
        let problem = format!("other large writes did not end within {limit:?}");
        Err(ErrorClass::Transient.into_store_error(self.store(), problem))
    }

    /// As [`run`](Self::run), which reuses the connection.
    pub(super) async fn run_then(
        &self,
        afterwards: Afterwards,
        effect: SideEffect,
        keys: &[&str],
        extra_timeout: Duration,
        statement: &str,
        params: Params<'_>,
    ) -> Result<Vec<Row>, StoreError> {
        let (session, _permits) = self.checkout(keys).await?;
        let mut in_use = InUse(None);
        let session = &*in_use.0.insert(session);
        let connector = self.pool.manager();
        let limit = self.timeout.saturating_add(extra_timeout);
        let executing = self.execute(session, effect, statement, params);
        let reply = tokio::select! {
            biased;
            reply = connector.timed(session, RoundTrip::note_at_most, executing) => reply,
            why = connector.give_up(session, limit) => {
                // Cancel only reads. Cancelling a write that waits for a synchronous standby would make its
                // commit visible before any standby has it.
                if effect == SideEffect::None {
                    connector.cancel(session, self.timeout);
                }
                self.close_idle();
                return Err(no_reply_error(self.store(), effect, why));
            }
        };
        match &reply {
            Err(error)
                if !is_rollback(error) || error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) =>
            {
                self.close_idle()
            }
            Ok(rows) if afterwards == Afterwards::Reuse && !is_large(rows) => drop(in_use.0.take()),
            _ => {}
        }
        let error = match reply {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };
        if let Some(cause) = error.as_db_error()
            && let (Some(session), Some(schema)) = (&in_use.0, self.found_schema.get())
            && let Ok(true) =
                tokio::time::timeout(self.timeout, damage::explains(cause, &session.client, schema)).await
        {
            return Err(self.damaged(cause.message()));
        }
        Err(convert_error(self.store(), effect, error))
    }

    /// Runs a query of the only row of `redfence_store`.
    pub(super) async fn store_row(&self, statement: &str) -> Result<Row, StoreError> {
        self.store_row_with(statement, &[]).await
    }

    pub(super) async fn store_row_with(
        &self,
        statement: &str,
        params: Params<'_>,
    ) -> Result<Row, StoreError> {
        self.query(statement, params).await?.pop().ok_or_else(|| self.damaged(damage::EMPTY))
    }

    pub(super) fn damaged(&self, cause: &str) -> StoreError {
        damage::error(self.store(), self.found_schema.get().map_or("SCHEMA", String::as_str), cause)
    }

    async fn execute(
        &self,
        session: &Session,
        effect: SideEffect,
        statement: &str,
        params: Params<'_>,
    ) -> Result<Vec<Row>, Error> {
        if self.schema().is_none() && (session.read_committed || effect == SideEffect::None) {
            return session.client.query_typed(statement, params).await;
        }
        // Wait for `BEGIN` instead of pipelining it: if it failed, the statement would run in another schema.
        session.client.batch_execute(&self.begin()).await?;
        let (rows, committed) = tokio::join!(
            biased;
            session.client.query_typed(statement, params),
            session.client.batch_execute("COMMIT")
        );
        rows.and_then(|rows| committed.map(|()| rows))
    }

    /// Starts a transaction in the store's schema. The server aborts it if this client stalls.
    pub(super) fn begin(&self) -> String {
        let limit = &self.lock_timeout_ms;
        format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {limit};
             SET LOCAL idle_in_transaction_session_timeout = {limit}{}",
            self.select_schema()
        )
    }

    /// What follows `BEGIN`, so that the transaction uses the store's schema.
    pub(super) fn select_schema(&self) -> String {
        let set_path = |name: &str| format!(r#"; SET LOCAL search_path = "{}""#, name.replace('"', r#""""#));
        self.schema().map(set_path).unwrap_or_default()
    }

    /// A connection that does not return to the pool.
    pub(super) async fn dedicated_session(&self) -> Result<Session, StoreError> {
        Ok(Object::take(self.checkout(&[]).await?.0))
    }

    pub(super) fn close_idle(&self) {
        self.pool.retain(|_, _| false);
    }

    pub(super) fn unexpected_reply(&self, effect: SideEffect) -> StoreError {
        no_reply_error(
            self.store(),
            effect,
            "unexpected reply; were the redfence tables or functions changed?",
        )
    }

    async fn checkout(
        &self,
        keys: &[&str],
    ) -> Result<(Object<Connector>, Vec<OwnedSemaphorePermit>), StoreError> {
        let waiting = async {
            let mut permits = Vec::new();
            for semaphore in self.key_semaphores(keys) {
                permits.extend(semaphore.acquire_owned().await);
            }
            match self.connection().await {
                Ok(session) => match &session.misdirected {
                    None => Ok((session, permits)),
                    Some(actual) => Err(misdirected(self.store(), actual)),
                },
                Err(error) => Err(error.class.into_store_error(self.store(), error.source)),
            }
        };
        let timed_out = |_| {
            let problem = format!("no connection within {:?}", self.timeout);
            ErrorClass::Transient.into_store_error(self.store(), self.pool.manager().explain(problem))
        };
        with_connect_timeout(&self.pool.manager().network, self.timeout, self.has_explicit_timeout, waiting)
            .await
            .map_err(timed_out)?
    }

    /// Gets a connection from the pool. One attempt at a time continues in the background after its caller
    /// has timed out, so that a slow login still adds a connection to the pool.
    async fn connection(&self) -> Result<Object<Connector>, ConnectError> {
        let pool = self.pool.clone();
        let idle_check_timeout = Some(reconnect_after(self.timeout));
        let Ok(permit) = Arc::clone(&self.background_connect).try_acquire_owned() else {
            return postgres::checkout(&pool, idle_check_timeout).await;
        };
        run_to_completion(async move {
            let _permit = permit;
            let setup = &pool.manager().network.setup;
            let timed_out = |_| {
                ConnectError::transient(
                    pool.manager().explain(format!("no connection within {:?}", setup.limit)),
                )
            };
            setup
                .timeout(setup.limit, postgres::checkout(&pool, idle_check_timeout))
                .await
                .map_err(timed_out)?
        })
        .await
    }

    /// Returns the keys' semaphores in key order, so that callers cannot deadlock.
    fn key_semaphores(&self, keys: &[&str]) -> Vec<Arc<Semaphore>> {
        let mut keys = keys[..keys.len().min(MAX_LIMITED_KEYS)].to_vec();
        keys.sort_unstable();
        keys.dedup();
        let mut key_semaphores = self.key_semaphores.lock();
        key_semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = |key: &str| {
            key_semaphores.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let semaphore = Arc::new(Semaphore::new(self.connections_per_key));
                key_semaphores.insert(key.to_owned(), Arc::downgrade(&semaphore));
                semaphore
            })
        };
        keys.into_iter().map(semaphore).collect()
    }
}

fn is_large(rows: &[Row]) -> bool {
    rows.iter().map(Row::raw_size_bytes).sum::<usize>() > LARGE_BYTES
}
