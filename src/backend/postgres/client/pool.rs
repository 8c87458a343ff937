//! How the pool opens connections, and which ones it reuses.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use deadpool::managed::{Manager, Metrics, Object, QueueMode, RecycleError, RecycleResult, WeakPool};
use deadpool_postgres::ClientWrapper;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Config, Error, NoTls, Notification};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::Address;
use super::hosts::Hosts;
use super::login::{Login, Opened};
use super::{ConnectError, environment, options};
use crate::backend::failover::{self, Primary};
use crate::backend::fault::in_full;
use crate::backend::tls::Tls;
use crate::credentials::CredentialsProvider;

const POOL_SIZE: usize = 10;
const MAX_POOL_SIZE: usize = 1000;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a standby is reused only briefly, since the address may move to the primary.
const STANDBY_LIFETIME: Duration = Duration::from_millis(500);

/// Reads the settings that the client relies on. `$1` and `$2` are the search path and the role that
/// `options` asks for. The search path is set for this statement only, to see whether that changes anything.
const ABOUT: &str = "WITH actual AS MATERIALIZED (SELECT current_schemas(false) AS schemas),
      asked AS MATERIALIZED (
        SELECT schemas, set_config('search_path', coalesce($1, current_setting('search_path')), true) FROM actual)
    SELECT CASE WHEN NOT current_setting('transaction_read_only')::bool
             THEN extract(epoch FROM pg_postmaster_start_time())::text END,
      current_setting('transaction_isolation') = 'read committed',
      current_setting('client_encoding') = 'UTF8',
      CASE WHEN $2 NOT IN ('none', current_user::text) THEN format('the role %s', current_user)
        WHEN schemas <> current_schemas(false) THEN format('the schemas (%s)', array_to_string(schemas, ', ')) END
    FROM asked";

pub(crate) type Pool = deadpool::managed::Pool<Connector>;

/// Where a connection delivers its notifications. The channel closes when the connection ends.
type Inbox = UnboundedSender<Notification>;

/// A pool for this connection string, which connects on demand. `size` overrides the string, and the string
/// overrides `tls`. The error shows no password.
pub(crate) fn pool(
    url: &str,
    size: Option<usize>,
    credentials: Option<Arc<dyn CredentialsProvider>>,
    tls: &Tls,
) -> Result<Pool, String> {
    let Address { hosts, encryption, other_user, passfile, schema, pool_size, pool_idle_timeout } =
        Address::read(url, tls, &environment::variable)?;
    let size = size.or(pool_size).unwrap_or(POOL_SIZE);
    if !(1..=MAX_POOL_SIZE).contains(&size) {
        return Err(format!("pool_size must be between 1 and {MAX_POOL_SIZE}"));
    }
    let application = hosts[0].get_application_name().unwrap_or_default().to_owned();
    let hosts = Hosts::new(hosts);
    let connector = Connector {
        name: hosts.name(),
        hosts,
        login: Login { encryption, credentials, passfile, other_user, needs_other_user: false.into() },
        idle_timeout: pool_idle_timeout.unwrap_or(IDLE_TIMEOUT),
        pool: Arc::default(),
        application,
        schema,
        primary: Primary::default(),
    };
    let pool = Pool::builder(connector).max_size(size).queue_mode(QueueMode::Lifo);
    let pool = pool.build().map_err(|error| error.to_string())?;
    pool.manager().pool.get_or_init(|| pool.weak());
    Ok(pool)
}

/// Closes a connection on drop, because a statement may still be running on it.
pub(crate) struct InUse(pub(crate) Option<Object<Connector>>);

impl Drop for InUse {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

/// Replaces the manager of `deadpool_postgres`, which cannot report a credentials provider's error
/// or tell which server a connection leads to.
pub(crate) struct Connector {
    hosts: Hosts,
    login: Login,
    idle_timeout: Duration,
    pool: Arc<OnceLock<WeakPool<Connector>>>,
    /// Describes the database, without credentials.
    pub(crate) name: String,
    /// The `application_name` of every connection.
    pub(crate) application: String,
    /// The parameter `schema`, which selects a store.
    pub(crate) schema: Option<String>,
    pub(crate) primary: Primary,
}

pub(crate) struct Session {
    pub(crate) client: ClientWrapper,
    /// Identifies the server process, unless it is read-only.
    pub(crate) primary_id: Option<String>,
    /// Whether transactions default to the isolation level that the store's functions need.
    pub(crate) read_committed: bool,
    /// What the session uses instead, if the search path or the role in `options` did not reach the server.
    pub(crate) misdirected: Option<String>,
    /// The notifications of a pooled connection, until a listener takes them.
    pub(crate) notifications: Option<UnboundedReceiver<Notification>>,
    tls: Option<MakeRustlsConnect>,
}

impl Connector {
    /// `host:port` of each host, separated by commas.
    pub(crate) fn addresses(&self) -> String {
        self.hosts.addresses()
    }

    /// Opens a connection outside the pool. The caller bounds the wait.
    pub(crate) async fn dial(&self, inbox: Option<&Inbox>) -> Result<Session, ConnectError> {
        let session = self.hosts.connect(|config| self.dial_host(config, inbox)).await?;
        if let Some(id) = &session.primary_id {
            self.primary.observe(id);
        }
        Ok(session)
    }

    /// Resolves with the reason to stop waiting for a reply on this connection.
    pub(crate) async fn give_up(&self, session: &Session, limit: Duration) -> String {
        self.primary.give_up(session.primary_id.as_deref(), limit, &|| Box::pin(self.dial(None))).await
    }

    async fn dial_host(&self, config: Config, inbox: Option<&Inbox>) -> Result<Session, ConnectError> {
        let asked = |name| options::setting(config.get_options()?, name).filter(|_| self.schema.is_none());
        let (search_path, role) = (asked("search_path"), asked("role"));
        let Opened { client, messages, tls } = Box::pin(self.login.open(config)).await?;
        let client = ClientWrapper::new(client, self.drive(messages, inbox.cloned()));
        let row = client.query_typed_one(ABOUT, &[(&search_path, Type::TEXT), (&role, Type::TEXT)]).await?;
        if !row.try_get::<_, bool>(2)? {
            return Err(ConnectError::lasting("client_encoding is not UTF8; a pooler may have dropped it"));
        }
        let (primary_id, read_committed, misdirected) = (row.try_get(0)?, row.try_get(1)?, row.try_get(3)?);
        Ok(Session { client, primary_id, read_committed, misdirected, notifications: None, tls })
    }

    /// Runs a connection. Meanwhile it closes the pool's idle ones, so an empty pool needs no task.
    fn drive(
        &self,
        mut messages: BoxStream<'static, Result<AsyncMessage, Error>>,
        inbox: Option<Inbox>,
    ) -> JoinHandle<()> {
        let (server, pool, idle_timeout) = (self.name.clone(), Arc::clone(&self.pool), self.idle_timeout);
        tokio::spawn(async move {
            let mut checks = interval(idle_timeout / 4);
            checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let message = tokio::select! {
                    biased;
                    message = messages.next() => message,
                    _ = checks.tick() => {
                        if let Some(pool) = pool.get().and_then(WeakPool::upgrade) {
                            pool.retain(|_, metrics| metrics.last_used() < idle_timeout);
                        }
                        continue;
                    }
                };
                let Some(message) = message else { return };
                match (message, &inbox) {
                    (Ok(AsyncMessage::Notification(notification)), Some(inbox)) => {
                        let _ = inbox.send(notification);
                    }
                    (Ok(AsyncMessage::Notice(notice)), _) => tracing::debug!(server, %notice, "notice"),
                    (Ok(_), _) => {}
                    (Err(error), _) => {
                        tracing::warn!(server, error = in_full(&error), "a connection to PostgreSQL ended");
                        return;
                    }
                }
            }
        })
    }

    /// Asks the server, in the background, to stop a statement that nobody waits for.
    pub(crate) fn cancel(&self, session: &Session, limit: Duration) {
        let (token, tls) = (session.client.cancel_token(), session.tls.clone());
        tokio::spawn(tokio::time::timeout(limit, async move {
            match tls {
                Some(tls) => token.cancel_query(tls).await,
                None => token.cancel_query(NoTls).await,
            }
        }));
    }
}

impl Manager for Connector {
    type Type = Session;
    type Error = ConnectError;

    async fn create(&self) -> Result<Session, ConnectError> {
        let (inbox, notifications) = unbounded_channel();
        let session = failover::connect(&|| Box::pin(self.dial(Some(&inbox)))).await?;
        Ok(Session { notifications: Some(notifications), ..session })
    }

    async fn recycle(&self, session: &mut Session, metrics: &Metrics) -> RecycleResult<ConnectError> {
        let current = match &session.primary_id {
            Some(id) => self.primary.is(id),
            None => metrics.age() < STANDBY_LIFETIME,
        };
        if current && !session.client.is_closed() {
            Ok(())
        } else {
            Err(RecycleError::message("stale connection"))
        }
    }
}
