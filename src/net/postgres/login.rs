//! Opens one connection to one host: the user, the password and TLS.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::{BoxStream, StreamExt};
use tokio_postgres::config::{LoadBalanceHosts, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, Error, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::address::{default_host, is_socket};
use super::encryption::Encryption;
use super::handshake::TimedTls;
use super::hosts::{address, host_and_port};
use super::{ConnectError, passfile};
use crate::credentials::CredentialsProvider;
use crate::lease::clock::random_bits;
use crate::net::connect::{Network, Peer};
use crate::net::fault::ErrorClass;

pub(super) struct Login {
    pub(super) network: Arc<Network>,
    pub(super) encryption: Encryption,
    pub(super) credentials: Option<Arc<dyn CredentialsProvider>>,
    pub(super) passfile: Option<PathBuf>,
    /// The user to try if the server refuses the operating system's.
    pub(super) fallback_user: Option<String>,
    /// A login as `fallback_user` has succeeded.
    pub(super) needs_fallback_user: AtomicBool,
}

pub(super) struct Opened {
    pub(super) client: Client,
    /// Must be polled for the client to work.
    pub(super) messages: BoxStream<'static, Result<AsyncMessage, Error>>,
    pub(super) tls: Option<MakeRustlsConnect>,
    pub(super) peer: Peer,
}

impl Login {
    pub(super) async fn open(&self, mut config: Config) -> Result<Opened, ConnectError> {
        if let Some(provider) = &self.credentials {
            let credentials = self
                .network
                .credentials(provider, &address(&config))
                .await
                .map_err(ConnectError::transient)?;
            config.password(credentials.password());
            if let Some(user) = credentials.user() {
                config.user(user);
            }
        }
        let user = match &self.fallback_user {
            Some(user) if config.get_user().is_none() => user,
            _ => return self.connect(self.with_password(config).await).await,
        };
        if !self.needs_fallback_user.load(Ordering::Relaxed) {
            match self.connect(config.clone()).await {
                Err(error) if error.class == ErrorClass::Denied || is_refused(&error) => {}
                result => return result,
            }
        }
        config.user(user);
        let opened = self.connect(self.with_password(config).await).await?;
        self.needs_fallback_user.store(true, Ordering::Relaxed);
        Ok(opened)
    }

    /// The file is read for each connection, so that a password can be rotated.
    async fn with_password(&self, mut config: Config) -> Config {
        if config.get_password().is_some() {
            return config;
        }
        let Some(file) = self.passfile.clone() else { return config };
        let (host, port) = host_and_port(&config);
        let [user, database] = [config.get_user(), config.get_dbname()].map(|name| name.map(str::to_owned));
        let reading = tokio::task::spawn_blocking(move || {
            let host = if host == default_host() { "localhost" } else { &host };
            let user = user.or_else(|| whoami::username().ok())?;
            passfile::password(&file, [host, &port.to_string(), database.as_ref().unwrap_or(&user), &user])
        });
        reading.await.ok().flatten().map(|password| config.password(password));
        config
    }

    async fn connect(&self, config: Config) -> Result<Opened, ConnectError> {
        if is_socket(&config) || !config.get_hostaddrs().is_empty() {
            return Box::pin(self.negotiate(config)).await;
        }
        let (host, port) = host_and_port(&config);
        let (opened, peer) = self.network.connect((&host, port), |all| self.try_each(&config, all)).await?;
        Ok(Opened { peer, ..opened })
    }

    /// Tries the host's addresses in turn, as libpq does.
    async fn try_each(
        &self,
        config: &Config,
        mut addresses: Vec<SocketAddr>,
    ) -> Result<(Opened, SocketAddr), ConnectError> {
        if config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            addresses.sort_by_cached_key(|_| random_bits());
        }
        let mut failure = ConnectError::transient("this host has no address");
        for address in addresses {
            let mut config = config.clone();
            config.hostaddr(address.ip());
            match Box::pin(self.negotiate(config)).await {
                Ok(opened) => return Ok((opened, address)),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn negotiate(&self, mut config: Config) -> Result<Opened, ConnectError> {
        if is_socket(&config) {
            return self.dial(&config, None).await;
        }
        let tls = self.encryption.first().await;
        let is_plain = tls.is_none();
        let error = match self.dial(&config, tls).await {
            Err(error) if error.class == ErrorClass::Tls || is_plain && is_refused(&error) => error,
            result => return result,
        };
        let Some(tls) = self.encryption.second().await else { return Err(error) };
        match self.dial(config.ssl_mode(SslMode::Require), Some(tls)).await {
            Err(second) if second.class == ErrorClass::Tls => Err(error),
            result => result,
        }
    }

    async fn dial(&self, config: &Config, tls: Option<MakeRustlsConnect>) -> Result<Opened, ConnectError> {
        let timed = |tls| TimedTls { tls, network: Arc::clone(&self.network), address: address(config) };
        let (client, messages) = match tls.clone() {
            Some(tls) => dial_with(config, timed(tls)).await?,
            None => dial_with(config, NoTls).await?,
        };
        Ok(Opened { client, messages, tls, peer: Peer::default() })
    }
}

/// Whether `pg_hba.conf` or a pooler turned the connection away before asking for a password.
fn is_refused(error: &ConnectError) -> bool {
    let db_error = error.source.downcast_ref::<Error>().and_then(Error::as_db_error);
    db_error.is_some_and(|db_error| {
        *db_error.code() == SqlState::INVALID_AUTHORIZATION_SPECIFICATION
            || db_error.message() == "SSL required"
    })
}

async fn dial_with<T: MakeTlsConnect<Socket, Stream: Send + 'static>>(
    config: &Config,
    tls: T,
) -> Result<(Client, BoxStream<'static, Result<AsyncMessage, Error>>), Error> {
    let (client, mut connection) = config.connect(tls).await?;
    Ok((client, futures_util::stream::poll_fn(move |context| connection.poll_message(context)).boxed()))
}
