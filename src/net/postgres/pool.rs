//! How the pool opens connections, and which ones it reuses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use deadpool::managed::{Manager, Metrics, QueueMode, RecycleError, RecycleResult, WeakPool};
use deadpool_postgres::ClientWrapper;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Config, Error, NoTls, Notification};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::Address;
use super::hosts::Hosts;
use super::login::{Login, Opened};
use super::overridden::OverriddenHosts;
use super::throttle::{ConnectPermit, ConnectThrottle};
use super::{ConnectError, environment, options};
use crate::credentials::CredentialsProvider;
use crate::lease::clock::SystemClock;
use crate::net::connect::{Activity, Network, Peer, RoundTrip};
use crate::net::failover::Primary;
use crate::net::fault::with_causes;
use crate::net::tls::Tls;

const POOL_SIZE: usize = 10;
const MAX_POOL_SIZE: usize = 1000;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a standby is reused only briefly, since the address may move to the primary.
const STANDBY_LIFETIME: Duration = Duration::from_millis(500);

/// While a caller waits to open a connection, it polls for an idle one, because the pool does not announce a
/// returned connection. The interval doubles from the first to the second of these.
const IDLE_POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));

/// Reads the settings that the client relies on. `$1` and `$2` are the search path and the role that
/// `options` asks for. The search path is set for this statement only, to see whether that changes anything.
const SESSION_SETTINGS: &str = "WITH actual AS MATERIALIZED (SELECT current_schemas(false) AS schemas),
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
type NotificationSender = UnboundedSender<Notification>;

/// A pool for this connection string, which connects on demand. `size` overrides the string, and the string
/// overrides `tls`. The error shows no password.
pub(crate) fn pool(
    url: &str,
    size: Option<usize>,
    credentials: Option<Arc<dyn CredentialsProvider>>,
    tls: &Tls,
    request_timeout: Duration,
) -> Result<Pool, String> {
    let Address { hosts, encryption, fallback_user, passfile, schema, pool_size, pool_idle_timeout } =
        Address::read(url, tls, &environment::variable)?;
    let size = size.or(pool_size).unwrap_or(POOL_SIZE);
    if !(1..=MAX_POOL_SIZE).contains(&size) {
        return Err(format!("pool_size must be between 1 and {MAX_POOL_SIZE}"));
    }
    let application = hosts[0].get_application_name().unwrap_or_default().to_owned();
    let overridden = OverriddenHosts::new(url, &hosts);
    let hosts = Hosts::new(hosts);
    let network = Network::new(request_timeout, Arc::default(), Arc::<SystemClock>::default());
    let connector = Connector {
        name: hosts.name(),
        overridden,
        hosts,
        login: Login {
            network: Arc::clone(&network),
            encryption,
            credentials,
            passfile,
            fallback_user,
            needs_fallback_user: false.into(),
        },
        idle_timeout: pool_idle_timeout.unwrap_or(IDLE_TIMEOUT),
        throttle: ConnectThrottle::new(Arc::clone(&network)),
        network,
        has_warned: Arc::default(),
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

/// Why the pool got no new connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotOpened {
    #[error("another connection has become idle")]
    Unneeded,
    #[error(transparent)]
    Failed(#[from] ConnectError),
}

/// Replaces the manager of `deadpool_postgres`, which cannot report a credentials provider's error
/// or tell which server a connection leads to.
pub(crate) struct Connector {
    hosts: Hosts,
    overridden: OverriddenHosts,
    login: Login,
    throttle: ConnectThrottle,
    pub(crate) network: Arc<Network>,
    /// The end of a connection has been logged, and none has been opened since.
    has_warned: Arc<AtomicBool>,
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
    peer: Peer,
    /// When the connection was last taken from the pool, or last answered.
    pub(super) activity: Activity,
    /// Whether the connection runs on the background thread.
    is_shared: bool,
}

impl Connector {
    /// `host:port` of each host, separated by commas.
    pub(crate) fn addresses(&self) -> String {
        self.hosts.addresses()
    }

    /// Opens a connection outside the pool. The caller bounds the wait.
    pub(crate) async fn dial(&self, inbox: Option<&NotificationSender>) -> Result<Session, ConnectError> {
        self.open(self.throttle.permit().await?, inbox).await
    }

    /// Completes the message of a timeout with the step that is slow, and with the last attempt's failure.
    pub(crate) fn explain(&self, timeout: String) -> String {
        let timeout = self.network.setup.explain(timeout);
        match self.throttle.failure() {
            Some(cause) => format!("{timeout} (cannot connect: {cause})"),
            None => timeout,
        }
    }

    /// Whether the latest attempt to connect failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.throttle.failure().is_some()
    }

    fn has_idle(&self) -> bool {
        let pool = self.pool.get().and_then(WeakPool::upgrade);
        pool.is_some_and(|pool| pool.retain(|_, _| true).retained > 0)
    }

    async fn open(
        &self,
        permit: ConnectPermit<'_>,
        inbox: Option<&NotificationSender>,
    ) -> Result<Session, ConnectError> {
        let dial_host = move |config| self.dial_host(config, inbox);
        let dial = || Box::pin(self.overridden.connect(&self.hosts, dial_host, |it| it.primary_id.clone()));
        let session = permit.open(&self.name, dial).await?;
        self.has_warned.store(false, Ordering::Relaxed);
        if let Some(id) = &session.primary_id {
            self.primary.observe(id);
        }
        Ok(session)
    }

    /// Awaits the reply to one request, and passes the time that it has taken to `note`.
    pub(crate) async fn timed<T>(
        &self,
        session: &Session,
        note: fn(&RoundTrip, Duration),
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let clock = &self.network.clock;
        let sent = clock.now();
        let reply = request.await?;
        session.activity.note(clock.now());
        note(&self.throttle.round_trip, clock.now().since(sent));
        Ok(reply)
    }

    /// After how long a silence a connection counts as dead.
    pub(crate) fn silence_limit(&self, limit: Duration) -> Duration {
        limit.max(self.throttle.round_trip.allowance())
    }

    /// Resolves with the reason to stop waiting for a reply on this connection.
    pub(crate) async fn give_up(&self, session: &Session, limit: Duration) -> String {
        self.primary.give_up(session.primary_id.as_deref(), limit, &|| Box::pin(self.dial(None))).await
    }

    async fn dial_host(
        &self,
        config: Config,
        inbox: Option<&NotificationSender>,
    ) -> Result<Session, ConnectError> {
        let requested = |name| {
            // `schema` selects the store, so it does not matter whether a pooler has dropped `options`.
            if self.schema.is_some() {
                return None;
            }
            options::setting(config.get_options()?, name)
        };
        let search_path = requested("search_path");
        let role = requested("role");
        let Opened { client, messages, tls, peer } = Box::pin(self.login.open(config)).await?;
        let is_open = Arc::new(AtomicBool::new(false));
        let client = ClientWrapper::new(client, self.drive(messages, inbox.cloned(), Arc::clone(&is_open)));
        let row = client
            .query_typed_one(SESSION_SETTINGS, &[(&search_path, Type::TEXT), (&role, Type::TEXT)])
            .await?;
        if !row.try_get::<_, bool>(2)? {
            return Err(ConnectError::permanent("client_encoding is not UTF8; a pooler may have dropped it"));
        }
        let primary_id = row.try_get(0)?;
        let read_committed = row.try_get(1)?;
        let misdirected = row.try_get(3)?;
        is_open.store(true, Ordering::Relaxed);
        let activity = Activity::new(self.network.clock.now());
        let is_shared = self.network.executor.is_background();
        Ok(Session {
            client,
            primary_id,
            read_committed,
            misdirected,
            notifications: None,
            tls,
            peer,
            activity,
            is_shared,
        })
    }

    /// Spawns the task that runs a connection. The task also closes the pool's idle connections, so the pool
    /// needs no task of its own. If the connection ends before `is_open` is set, that is reported as a
    /// failure to connect.
    fn drive(
        &self,
        mut messages: BoxStream<'static, Result<AsyncMessage, Error>>,
        inbox: Option<NotificationSender>,
        is_open: Arc<AtomicBool>,
    ) -> JoinHandle<()> {
        let server = self.name.clone();
        let pool = Arc::clone(&self.pool);
        let idle_timeout = self.idle_timeout;
        let has_warned = Arc::clone(&self.has_warned);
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
                    (Ok(AsyncMessage::Notice(notice)), _) => {
                        tracing::debug!(server, %notice, "notice")
                    }
                    (Ok(_), _) => {}
                    (Err(error), _) => {
                        if is_open.load(Ordering::Relaxed) && !has_warned.swap(true, Ordering::Relaxed) {
                            tracing::warn!(
                                server,
                                error = with_causes(&error),
                                "a connection to PostgreSQL ended"
                            );
                        }
                        return;
                    }
                }
            }
        })
    }

    /// Asks the server, in the background, to stop a statement that nobody waits for.
    pub(crate) fn cancel(&self, session: &Session, limit: Duration) {
        let token = session.client.cancel_token();
        let tls = session.tls.clone();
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
    type Error = NotOpened;

    async fn create(&self) -> Result<Session, NotOpened> {
        let idle = async {
            let mut pause = IDLE_POLL_INTERVAL.0;
            while !self.has_idle() {
                sleep(pause).await;
                pause = (pause * 2).min(IDLE_POLL_INTERVAL.1);
            }
        };
        let permit = tokio::select! {
            biased;
            () = idle => return Err(NotOpened::Unneeded),
            permit = self.throttle.permit() => permit?,
        };
        if self.has_idle() {
            return Err(NotOpened::Unneeded);
        }
        let (inbox, notifications) = unbounded_channel();
        let session = self.open(permit, Some(&inbox)).await?;
        Ok(Session { notifications: Some(notifications), ..session })
    }

    async fn recycle(&self, session: &mut Session, metrics: &Metrics) -> RecycleResult<NotOpened> {
        let current = match &session.primary_id {
            Some(id) => self.primary.is(id),
            None => metrics.age() < STANDBY_LIFETIME,
        };
        let is_on_right_runtime = session.is_shared || !self.network.executor.is_shared();
        if current && is_on_right_runtime && !session.peer.has_moved() && !session.client.is_closed() {
            Ok(())
        } else {
            Err(RecycleError::message("stale connection"))
        }
    }
}
