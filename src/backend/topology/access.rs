//! Opens connections to Redis servers, for locks and stores: TCP, TLS or a Unix socket, and the login.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use redis::{AsyncConnectionConfig, ConnectionAddr, RedisConnectionInfo, RedisError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::Target;
use crate::backend::connector::ByteStream;
#[cfg(feature = "tls-no-provider")]
use crate::backend::tls::{Client, Verify};
use crate::credentials::CredentialsProvider;
use crate::lease::report::NodeError;

/// What connections need besides the URL.
#[derive(Clone, Default)]
pub(crate) struct Access {
    pub(crate) credentials: Option<Arc<dyn CredentialsProvider>>,
    /// `None` if no URL asks for TLS.
    #[cfg(feature = "tls-no-provider")]
    pub(crate) tls: Option<Client>,
    /// The longest time for finding the primary.
    pub(crate) patience: Duration,
    /// The longest time for confirming it, which takes fewer round trips.
    pub(crate) confirmation: Duration,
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
    _driver: AbortOnDropHandle<()>,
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
    ) -> io::Result<Box<dyn ByteStream>> {
        match server {
            ConnectionAddr::Tcp(host, port) => Ok(Box::new(self.tcp(host, *port).await?)),
            #[cfg(feature = "tls-no-provider")]
            ConnectionAddr::TcpTls { host, port, .. } if let Some(tls) = &self.tls => {
                let name = rustls::pki_types::ServerName::try_from(host.clone()).map_err(io::Error::other)?;
                let stream = self.tcp(host, *port).await?;
                let config = Arc::new(tls.config(verification(target, host)).await);
                Ok(Box::new(tokio_rustls::TlsConnector::from(config).connect(name, stream).await?))
            }
            #[cfg(unix)]
            ConnectionAddr::Unix(path) => Ok(Box::new(tokio::net::UnixStream::connect(path).await?)),
            other => Err(io::Error::new(io::ErrorKind::Unsupported, format!("unsupported address {other}"))),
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
        let mut stream = Lent::new(self.open(target, server).await?);
        let (connection, driver) = stream.log_in(server, login, config).await?;
        Ok(Connected { connection, _driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
    }

    /// The first of the host's addresses that answers.
    async fn tcp(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let addresses = tokio::net::lookup_host((host, port)).await?;
        let connecting: Vec<_> = addresses.map(|address| Box::pin(TcpStream::connect(address))).collect();
        if connecting.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "this host has no address"));
        }
        let (stream, _) = select_ok(connecting).await?;
        stream.set_nodelay(true)?;
        // Probes detect a connection that a firewall has dropped, and keep it from dropping an idle one.
        let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(15));
        #[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple", windows))]
        let keepalive = keepalive.with_interval(Duration::from_secs(5));
        let socket = SockRef::from(&stream);
        socket.set_tcp_keepalive(&keepalive)?;
        #[cfg(any(target_os = "linux", target_os = "android"))]
        socket.set_tcp_user_timeout(self.tcp_user_timeout)?;
        Ok(stream)
    }
}

/// Groups often report IP addresses that their certificates do not list. A host name in the URL stands in
/// for those.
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
pub(crate) struct Lent(Arc<Mutex<Shared>>);

struct Shared {
    stream: Box<dyn ByteStream>,
    /// The first read that failed in the TLS layer.
    rejection: Option<io::Error>,
}

impl Lent {
    pub(crate) fn new(stream: Box<dyn ByteStream>) -> Self {
        Self(Arc::new(Mutex::new(Shared { stream, rejection: None })))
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
        if encrypts && error.is_io_error() && self.shared().rejection.is_none() {
            let _ = self.read_u8().await;
        }
        Err(self.shared().rejection.take().filter(|_| encrypts).map_or(error, RedisError::from))
    }

    /// The stream, once the connection and its driver have been dropped.
    pub(crate) fn take_back(self) -> Option<Box<dyn ByteStream>> {
        Some(Arc::into_inner(self.0)?.into_inner().unwrap_or_else(PoisonError::into_inner).stream)
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncRead for Lent {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let shared = &mut *self.shared();
        Pin::new(&mut shared.stream).poll_read(context, buffer).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                let copy = io::Error::new(error.kind(), error.to_string());
                shared.rejection.get_or_insert(error);
                copy
            }
            _ => error,
        })
    }
}

impl AsyncWrite for Lent {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.shared().stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.shared().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.shared().stream).poll_shutdown(context)
    }
}
