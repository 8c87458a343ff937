//! How the pool opens connections, and which ones it reuses.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use deadpool::managed::{Manager, Metrics, Object, QueueMode, RecycleError, RecycleResult};
use deadpool_postgres::ClientWrapper;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::UnboundedSender;
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls, Notification, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::ConnectError;
use super::address::Address;
use super::hosts::{Hosts, address};
use crate::backend::failover::{self, Primary};
use crate::backend::fault::in_full;
use crate::credentials::CredentialsProvider;

const POOL_SIZE: usize = 10;
const MAX_POOL_SIZE: usize = 1000;

/// A connection to a standby is reused only briefly, since the address may move to the primary.
const STANDBY_LIFETIME: Duration = Duration::from_millis(500);

pub(crate) type Pool = deadpool::managed::Pool<Connector>;

/// Where a connection delivers its notifications. The channel closes when the connection ends.
type Inbox = UnboundedSender<Notification>;

/// A pool for this URL, which connects on demand. `size` overrides the URL. The error shows nothing
/// of the URL.
pub(crate) fn pool(
    url: &str,
    size: Option<usize>,
    credentials: Option<Arc<dyn CredentialsProvider>>,
) -> Result<Pool, String> {
    let Address { mut config, tls, pool_size } = Address::read(url)?;
    let size = size.or(pool_size).unwrap_or(POOL_SIZE);
    if !(1..=MAX_POOL_SIZE).contains(&size) {
        return Err(format!("pool_size must be between 1 and {MAX_POOL_SIZE}"));
    }
    let application = config.get_application_name().unwrap_or("redfence").to_owned();
    config.application_name(&application);
    let (hosts, primary) = (Hosts::new(config), Primary::default());
    let connector = Connector { name: hosts.name(), hosts, tls, credentials, application, primary };
    let pool = Pool::builder(connector).max_size(size).queue_mode(QueueMode::Lifo);
    pool.build().map_err(|error| error.to_string())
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
    tls: Option<MakeRustlsConnect>,
    credentials: Option<Arc<dyn CredentialsProvider>>,
    /// Describes the database, without credentials.
    pub(crate) name: String,
    /// The `application_name` of every connection.
    pub(crate) application: String,
    pub(crate) primary: Primary,
}

pub(crate) struct Session {
    pub(crate) client: ClientWrapper,
    /// Identifies the server process, unless it is read-only.
    pub(crate) primary_id: Option<String>,
    /// Whether transactions default to the isolation level that the store's functions need.
    pub(crate) read_committed: bool,
}

impl Connector {
    /// `host:port` of each host, separated by commas.
    pub(crate) fn addresses(&self) -> String {
        self.hosts.addresses()
    }

    pub(crate) fn has_host(&self) -> bool {
        self.hosts.has_host()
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

    async fn dial_host(&self, mut config: Config, inbox: Option<&Inbox>) -> Result<Session, ConnectError> {
        if let Some(provider) = &self.credentials {
            let failed = |error| ConnectError::transient(format!("cannot get credentials: {error}"));
            let credentials = provider.credentials(&address(&config)).await.map_err(failed)?;
            config.password(credentials.password());
            if let Some(user) = credentials.user() {
                config.user(user);
            }
        }
        let client = match &self.tls {
            Some(tls) => self.drive(config.connect(tls.clone()).await?, inbox.cloned()),
            None => self.drive(config.connect(NoTls).await?, inbox.cloned()),
        };
        let about = "SELECT CASE WHEN NOT current_setting('transaction_read_only')::bool
                            THEN extract(epoch FROM pg_postmaster_start_time())::text END,
                     current_setting('transaction_isolation') = 'read committed'";
        let row = client.query_typed_one(about, &[]).await?;
        Ok(Session { client, primary_id: row.try_get(0)?, read_committed: row.try_get(1)? })
    }

    fn drive<T: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        (client, mut connection): (Client, Connection<Socket, T>),
        inbox: Option<Inbox>,
    ) -> ClientWrapper {
        let server = self.name.clone();
        let task = tokio::spawn(async move {
            while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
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
        });
        ClientWrapper::new(client, task)
    }

    /// Asks the server, in the background, to stop a statement that nobody waits for.
    pub(crate) fn cancel(&self, session: &Session, limit: Duration) {
        let (token, tls) = (session.client.cancel_token(), self.tls.clone());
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
        failover::connect(&|| Box::pin(self.dial(None))).await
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
