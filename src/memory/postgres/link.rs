//! Runs statements on pooled connections, without session state or named prepared statements.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use deadpool::managed::Object;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, Row};

use super::encoding::Keys;
use super::fault::{Effect, misdirected, no_answer, told};
use crate::backend::postgres::client::{
    self, ConnectError, Connector, InUse, Pool, Session, is_rollback, to_the_end,
};
use crate::memory::fault::Verdict;
use crate::memory::timeouts::{connecting, patience};
use crate::memory::{StoreError, StoreOptions};

const TIMEOUT: Duration = Duration::from_secs(10);

/// How many keys of one statement count towards the limit of connections per key.
const GATED_KEYS: usize = 8;

/// A statement's parameters with their types, which saves the round trip that would prepare it.
pub(super) type Params<'a> = &'a [(&'a (dyn ToSql + Sync), Type)];

pub(super) struct Link {
    pool: Pool,
    pub(super) timeout: Duration,
    /// The server stops waiting for a lock before the client gives up, so that the outcome is known.
    pub(super) lock_timeout_ms: String,
    /// Keeps the writers of one blocked key from occupying the whole pool.
    gates: Mutex<BTreeMap<String, Weak<Semaphore>>>,
    per_key: usize,
    /// Whether the application has set the timeout.
    is_strict: bool,
    background: Arc<Semaphore>,
    pub(super) keys: Keys,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.store())
    }
}

impl Link {
    pub(super) fn new(url: &str, options: &StoreOptions) -> Result<Self, StoreError> {
        let timeout = options.timeout.unwrap_or(TIMEOUT);
        let pool = client::pool(url, options.pool_size, options.credentials.clone(), &options.tls, timeout)
            .map_err(|problem| StoreError::Address { problem })?;
        let size = pool.status().max_size;
        Ok(Self {
            pool,
            timeout,
            lock_timeout_ms: (timeout.as_millis() * 3 / 4).clamp(1, i32::MAX as u128).to_string(),
            gates: Mutex::default(),
            is_strict: options.timeout.is_some(),
            background: Arc::new(Semaphore::new(1)),
            keys: Keys::Verbatim,
            per_key: if size > 2 { 2 } else { 1 },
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
        self.run(Effect::None, &[], Duration::ZERO, statement, params).await
    }

    /// Runs one statement, which locks `keys`, as a transaction of its own.
    pub(super) async fn run(
        &self,
        effect: Effect,
        keys: &[&str],
        extra: Duration,
        statement: &str,
        params: Params<'_>,
    ) -> Result<Vec<Row>, StoreError> {
        let (session, _permits) = self.checkout(keys).await?;
        let mut in_use = InUse(None);
        let session = &*in_use.0.insert(session);
        let (connector, limit) = (self.pool.manager(), self.timeout.saturating_add(extra));
        let answer = tokio::select! {
            biased;
            answer = self.execute(session, effect, statement, params) => answer,
            why = connector.give_up(session, limit) => {
                // Cancelling a write could release a commit that no synchronous standby has yet.
                if effect == Effect::None {
                    connector.cancel(session, self.timeout);
                }
                self.close_idle();
                return Err(no_answer(self.store(), effect, why));
            }
        };
        match &answer {
            Err(error)
                if !is_rollback(error) || error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) =>
            {
                self.close_idle()
            }
            Err(_) => {}
            Ok(_) => drop(in_use.0.take()),
        }
        answer.map_err(|error| told(self.store(), effect, error))
    }

    async fn execute(
        &self,
        session: &Session,
        effect: Effect,
        statement: &str,
        params: Params<'_>,
    ) -> Result<Vec<Row>, Error> {
        if self.schema().is_none() && (session.read_committed || effect == Effect::None) {
            return session.client.query_typed(statement, params).await;
        }
        // Awaited, because without the transaction the statement would run in another schema.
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
        let path = self
            .schema()
            .map(|name| format!(r#"; SET LOCAL search_path = "{}""#, name.replace('"', r#""""#)));
        format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {limit};
             SET LOCAL idle_in_transaction_session_timeout = {limit}{}",
            path.unwrap_or_default()
        )
    }

    /// A connection that does not return to the pool.
    pub(super) async fn dedicated(&self) -> Result<Session, StoreError> {
        Ok(Object::take(self.checkout(&[]).await?.0))
    }

    pub(super) fn close_idle(&self) {
        self.pool.retain(|_, _| false);
    }

    pub(super) fn strange(&self, effect: Effect) -> StoreError {
        no_answer(self.store(), effect, "unexpected reply; were the redfence tables or functions changed?")
    }

    async fn checkout(
        &self,
        keys: &[&str],
    ) -> Result<(Object<Connector>, Vec<OwnedSemaphorePermit>), StoreError> {
        let waiting = async {
            let mut permits = Vec::new();
            for gate in self.gates(keys) {
                permits.extend(gate.acquire_owned().await);
            }
            match self.connection().await {
                Ok(session) => match &session.misdirected {
                    None => Ok((session, permits)),
                    Some(instead) => Err(misdirected(self.store(), instead)),
                },
                Err(error) => Err(error.verdict.told(self.store(), error.source)),
            }
        };
        let late = |_| {
            let problem = format!("no connection within {:?}", self.timeout);
            Verdict::Later.told(self.store(), self.pool.manager().explain(problem))
        };
        connecting(&self.pool.manager().network, self.timeout, self.is_strict, waiting).await.map_err(late)?
    }

    /// One caller's attempt continues after its timeout, so that a slow login still ends in a connection.
    async fn connection(&self) -> Result<Object<Connector>, ConnectError> {
        let (pool, suspicion) = (self.pool.clone(), Some(patience(self.timeout)));
        let Ok(permit) = Arc::clone(&self.background).try_acquire_owned() else {
            return client::checkout(&pool, suspicion).await;
        };
        to_the_end(async move {
            let (_permit, setup) = (permit, &pool.manager().network.setup);
            let late = |_| {
                ConnectError::transient(
                    pool.manager().explain(format!("no connection within {:?}", setup.limit)),
                )
            };
            setup.timeout(setup.limit, client::checkout(&pool, suspicion)).await.map_err(late)?
        })
        .await
    }

    /// Returns the keys' semaphores in key order, so that callers cannot deadlock.
    fn gates(&self, keys: &[&str]) -> Vec<Arc<Semaphore>> {
        let mut keys = keys[..keys.len().min(GATED_KEYS)].to_vec();
        keys.sort_unstable();
        keys.dedup();
        let mut gates = self.gates.lock().unwrap_or_else(PoisonError::into_inner);
        gates.retain(|_, gate| gate.strong_count() > 0);
        let gate = |key: &str| {
            gates.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let gate = Arc::new(Semaphore::new(self.per_key));
                gates.insert(key.to_owned(), Arc::downgrade(&gate));
                gate
            })
        };
        keys.into_iter().map(gate).collect()
    }
}
