//! Opens connections to Redis servers, for locks and stores: TCP, TLS or a Unix socket, and the login.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ConnectionAddr, RedisConnectionInfo, RedisError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::Target;
use crate::credentials::CredentialsProvider;
use crate::lease::report::NodeError;
use crate::net::connect::{Network, Peer};
use crate::net::connector::ByteStream;
#[cfg(feature = "tls-no-provider")]
use crate::net::tls::{Client, Verify};
use crate::sync::Mutex;

/// What connections need besides the URL.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) network: Arc<Network>,
    pub(crate) credentials: Option<Arc<dyn CredentialsProvider>>,
    /// `None` if no URL asks for TLS.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) tls: Option<Client>,
    /// The timeout for finding the primary.
    pub(crate) discovery_timeout: Duration,
    /// The timeout for confirming the primary, which takes fewer round trips.
    pub(crate) confirmation_timeout: Duration,
    /// How long a server may leave data unread before the connection is closed.
    #[cfg_attr(
        not(any(target_os = "linux", target_os = "android")),
        allow(dead_code, reason = "a Linux option")
    )]
    pub(crate) tcp_user_timeout: Option<Duration>,
}

/// A connection of the client library. Dropping this closes it, also for its clones.
pub(crate) struct Connected {
    pub(crate) connection: MultiplexedConnection,
    peer: Peer,
    driver: AbortOnDropHandle<()>,
}

impl Connected {
    /// Whether it is open, and its name still leads to its server.
    pub(crate) fn is_usable(&self) -> bool {
        !self.driver.is_finished() && !self.peer.has_moved()
    }
}

impl Access {
    /// A stream to one server of `target`.
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(unused_variables, reason = "only TLS needs the URL's names")
    )]
    pub(crate) async fn open(
        &self,
        target: &Target,
        server: &ConnectionAddr,
    ) -> io::Result<(Box<dyn ByteStream>, Peer)> {
        let unsupported =
            || io::Error::new(io::ErrorKind::Unsupported, format!("unsupported address {server}"));
        match server {
            ConnectionAddr::Tcp(host, port) => {
                let (stream, peer) = self.tcp(host, *port).await?;
                Ok((Box::new(stream), peer))
            }
            #[cfg(feature = "tls-no-provider")]
            ConnectionAddr::TcpTls { host, port, .. } => {
                let tls = self.tls.as_ref().ok_or_else(unsupported)?;
                let (stream, peer) = self.tcp(host, *port).await?;
                let config = tls.config(verification(target, host)).await;
                let hinted = |error: io::Error| match error.kind() {
                    io::ErrorKind::TimedOut => io::Error::new(error.kind(), with_tls_hint(error.to_string())),
                    _ => error,
                };
                Ok((Box::new(self.network.tls((host, *port), stream, config).await.map_err(hinted)?), peer))
            }
            #[cfg(unix)]
            ConnectionAddr::Unix(path) => {
                Ok((Box::new(tokio::net::UnixStream::connect(path).await?), Peer::default()))
            }
            _ => Err(unsupported()),
        }
    }

    /// Connects and logs in. The caller bounds the time, as it does for requests.
    pub(crate) async fn connect(
        &self,
        target: &Target,
        server: &ConnectionAddr,
        login: &RedisConnectionInfo,
        config: AsyncConnectionConfig,
    ) -> Result<Connected, RedisError> {
        let (stream, peer) = self.open(target, server).await?;
        let (connection, driver) = LentStream::new(stream).log_in(server, login, config).await?;
        Ok(Connected { connection, peer, driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
    }

    /// The settings of the URL, with the current credentials for the data server at this address.
    pub(crate) async fn login(
        &self,
        target: &Target,
        server: &ConnectionAddr,
    ) -> Result<RedisConnectionInfo, NodeError> {
        let settings = target.first().redis_settings().clone();
        let Some(provider) = &self.credentials else { return Ok(settings) };
        let credentials = self.network.credentials(provider, &server.to_string()).await;
        Ok(credentials.map_err(NodeError::Unreachable)?.apply(settings))
    }

    async fn tcp(&self, host: &str, port: u16) -> io::Result<(TcpStream, Peer)> {
        let (stream, peer) = self.network.tcp(host, port).await?;
        #[cfg(any(target_os = "linux", target_os = "android"))]
        redis::io::tcp::socket2::SockRef::from(&stream).set_tcp_user_timeout(self.tcp_user_timeout)?;
        Ok((stream, peer))
    }
}

/// Adds a hint to the message of a handshake timeout. A server without TLS takes the handshake for an
/// incomplete command, and never replies.
pub(crate) fn with_tls_hint(timeout: String) -> String {
    match timeout.contains("the TLS handshake with") {
        true => format!("{timeout}; does this port speak TLS? If not, write redis:// instead of rediss://"),
        false => timeout,
    }
}

/// Chooses the names for which a server's certificate must be valid. Sentinels and clusters often report IP
/// addresses that the certificates do not list, so for an IP address any host name in the URL is accepted
/// too.
#[cfg(feature = "tls-no-provider")]
fn verification(target: &Target, host: &str) -> Verify {
    let is_address = |host: &str| host.parse::<std::net::IpAddr>().is_ok();
    let name = |seed: &redis::ConnectionInfo| match seed.addr() {
        ConnectionAddr::TcpTls { host, .. } if !is_address(host) => Some(host.clone()),
        _ => None,
    };
    let names: Vec<_> = target.seeds.iter().filter_map(name).collect();
    if is_address(host) && !names.is_empty() { Verify::HostOr(names) } else { Verify::Host }
}

/// The TLS failure behind an error, if a retry cannot fix it.
#[cfg(feature = "tls-no-provider")]
pub(crate) fn tls_error(error: &RedisError) -> Option<NodeError> {
    use rustls::{AlertDescription, Error};
    let source = std::error::Error::source(error)?;
    let source: &dyn std::error::Error =
        match source.downcast_ref::<Arc<dyn std::error::Error + Send + Sync>>() {
            Some(shared) => &**shared,
            None => source,
        };
    match source.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()? {
        Error::AlertReceived(AlertDescription::InternalError | AlertDescription::BadRecordMac)
        | Error::DecryptError => None,
        cause => Some(NodeError::Tls(cause.to_string())),
    }
}

#[cfg(not(feature = "tls-no-provider"))]
pub(crate) fn tls_error(_: &RedisError) -> Option<NodeError> {
    None
}

/// A stream that is lent to the client library, which does not preserve the cause of a failed read.
#[derive(Clone)]
pub(crate) struct LentStream(Arc<Mutex<StreamState>>);

struct StreamState {
    stream: Box<dyn ByteStream>,
    /// The first read that failed in the TLS layer.
    tls_failure: Option<io::Error>,
}

impl LentStream {
    pub(crate) fn new(stream: Box<dyn ByteStream>) -> Self {
        Self(Arc::new(Mutex::new(StreamState { stream, tls_failure: None })))
    }

    /// The connection, and the future that drives it.
    pub(crate) async fn log_in(
        &mut self,
        server: &ConnectionAddr,
        login: &RedisConnectionInfo,
        config: AsyncConnectionConfig,
    ) -> Result<(MultiplexedConnection, BoxFuture<'static, ()>), RedisError> {
        let config = config.set_connection_timeout(None).set_response_timeout(None);
        let error = match MultiplexedConnection::new_with_config(login, self.clone(), config).await {
            Ok((connection, driver)) => return Ok((connection, Box::pin(driver))),
            Err(error) => error,
        };
        // TLS 1.3 rejects a client certificate after the handshake, and a write can fail before the alert
        // has been read.
        let encrypts = matches!(server, ConnectionAddr::TcpTls { .. });
        if encrypts && error.is_io_error() && self.state().tls_failure.is_none() {
            let _ = self.read_u8().await;
        }
        match self.state().tls_failure.take() {
            Some(failure) if encrypts => Err(RedisError::from(failure)),
            _ => Err(error),
        }
    }

    /// The stream, once the connection and its driver have been dropped.
    pub(crate) fn take_back(self) -> Option<Box<dyn ByteStream>> {
        Some(Arc::into_inner(self.0)?.into_inner().stream)
    }

    fn state(&self) -> MutexGuard<'_, StreamState> {
        self.0.lock()
    }
}

impl AsyncRead for LentStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let shared = &mut *self.state();
        Pin::new(&mut shared.stream).poll_read(context, buffer).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                let copy = io::Error::new(error.kind(), error.to_string());
                shared.tls_failure.get_or_insert(error);
                copy
            }
            _ => error,
        })
    }
}

impl AsyncWrite for LentStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.state().stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().stream).poll_shutdown(context)
    }
}
