//! How a node is reached: TCP, TLS, a Unix socket, or whatever a [`Connector`] opens.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use redis::{AsyncConnectionConfig, ConnectionAddr, ProtocolVersion, RedisError};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::backend::connector::{ByteStream, Connector};
use crate::backend::redis_error;
use crate::backend::topology::{Access, Group, Target};
use crate::lease::report::NodeError;

/// Opens connections to one node.
pub(crate) struct Dialer {
    pub(crate) target: Target,
    pub(crate) group: Option<Arc<Group>>,
    connector: Option<Arc<dyn Connector>>,
    access: Access,
}

impl Dialer {
    pub(crate) fn new(
        target: Target,
        group: Option<Arc<Group>>,
        connector: Option<Arc<dyn Connector>>,
        access: Access,
    ) -> Self {
        Self { target, group, connector, access }
    }

    fn encrypts(&self) -> bool {
        matches!(self.target.first().addr(), ConnectionAddr::TcpTls { .. })
    }

    /// The server that is the node now.
    pub(crate) async fn locate(&self) -> Result<ConnectionAddr, NodeError> {
        match &self.group {
            Some(group) => group.locate().await,
            None => Ok(self.target.first().addr().clone()),
        }
    }

    /// Opens a stream, and logs in there.
    pub(crate) async fn dial(&self, server: &ConnectionAddr) -> Result<Box<dyn ByteStream>, NodeError> {
        let stream = match &self.connector {
            Some(connector) => connector.connect(&server.to_string()).await,
            None => self.open(server).await,
        };
        let explain = |error| tls_error(&error).unwrap_or_else(|| redis_error::explain(&error.into(), false));
        self.log_in(server, stream.map_err(explain)?).await
    }

    /// What else a connection timeout can mean.
    pub(crate) fn timeout_hint(&self) -> String {
        // A server without TLS waits for the end of what it takes for a command.
        let tls = self.encrypts().then_some("; if it does not use TLS, write redis:// instead of rediss://");
        let provider = self.access.credentials.as_ref().map(|_| " (including the time to get credentials)");
        provider.into_iter().chain(tls).collect()
    }

    async fn open(&self, server: &ConnectionAddr) -> io::Result<Box<dyn ByteStream>> {
        match server {
            ConnectionAddr::Tcp(host, port) => Ok(Box::new(connect(host, *port).await?)),
            #[cfg(feature = "tls")]
            ConnectionAddr::TcpTls { host, port, .. } if let Some(tls) = &self.access.tls => {
                let name = rustls::pki_types::ServerName::try_from(host.clone()).map_err(io::Error::other)?;
                let stream = connect(host, *port).await?;
                Ok(Box::new(tls.current().await.connect(name, stream).await?))
            }
            #[cfg(unix)]
            ConnectionAddr::Unix(path) => Ok(Box::new(tokio::net::UnixStream::connect(path).await?)),
            other => Err(io::Error::new(io::ErrorKind::Unsupported, format!("unsupported address {other}"))),
        }
    }

    /// The client library knows how: by version, user and database. Then it gives the stream back.
    async fn log_in(
        &self,
        server: &ConnectionAddr,
        stream: Box<dyn ByteStream>,
    ) -> Result<Box<dyn ByteStream>, NodeError> {
        // RESP3: releases are heard on the same connection.
        let mut settings = self.target.first().redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        if let Some(provider) = &self.access.credentials {
            let failed = |error| NodeError::Unreachable(format!("cannot get credentials: {error}"));
            settings = provider.credentials(&server.to_string()).await.map_err(failed)?.apply(settings);
        }
        let mut lent = Lent { stream: Arc::new(Mutex::new(stream)), tls_error: Arc::default() };
        // Whoever dials bounds the time.
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let login = MultiplexedConnection::new_with_config(&settings, lent.clone(), config).await.map(drop);
        if let Err(error) = login {
            // TLS 1.3 rejects a client certificate after the handshake, and a write can fail before
            // the alert has been read.
            if self.encrypts() && error.is_io_error() && lent.tls_error.get().is_none() {
                let _ = lent.read_u8().await;
            }
            return Err(lent.tls_error.get().cloned().unwrap_or_else(|| login_error(&error)));
        }
        let kept = || NodeError::Unreachable("the client library has kept the connection".to_owned());
        let stream = Arc::into_inner(lent.stream).ok_or_else(kept)?;
        Ok(stream.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A server that does not know `HELLO` quotes its arguments, which include the password.
fn login_error(error: &RedisError) -> NodeError {
    let unknown = error.to_string().to_ascii_lowercase().contains("unknown command");
    match unknown || error.kind() == redis::ErrorKind::RESP3NotSupported {
        true => NodeError::Unsupported("unknown command in the handshake (HELLO 3 or SELECT)".to_owned()),
        false if error.to_string().contains("no permissions") => NodeError::Denied(error.to_string()),
        false => redis_error::explain(error, false),
    }
}

/// The TLS failure within an I/O error, if a retry cannot fix it.
#[cfg(feature = "tls")]
fn tls_error(error: &io::Error) -> Option<NodeError> {
    use rustls::{AlertDescription, Error};
    match error.get_ref()?.downcast_ref()? {
        Error::AlertReceived(AlertDescription::InternalError | AlertDescription::BadRecordMac)
        | Error::DecryptError => None,
        cause => Some(NodeError::Tls(cause.to_string())),
    }
}

#[cfg(not(feature = "tls"))]
fn tls_error(_: &io::Error) -> Option<NodeError> {
    None
}

/// The first of the host's addresses that answers.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = tokio::net::lookup_host((host, port)).await?;
    let connecting: Vec<_> = addresses.map(|address| Box::pin(TcpStream::connect(address))).collect();
    if connecting.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "this host has no address"));
    }
    let (stream, _) = select_ok(connecting).await?;
    configure(&stream)?;
    Ok(stream)
}

/// Small requests leave at once. A connection that a firewall has forgotten is found while nobody needs
/// it, and its silence keeps a firewall from forgetting it.
fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(15));
    #[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple", windows))]
    let keepalive = keepalive.with_interval(Duration::from_secs(5));
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket.set_tcp_user_timeout(Some(Duration::from_secs(10)))?;
    Ok(())
}

/// A stream for a time.
#[derive(Clone)]
struct Lent {
    stream: Arc<Mutex<Box<dyn ByteStream>>>,
    /// Recorded here, because the client library does not preserve the cause of a failed read.
    tls_error: Arc<OnceLock<NodeError>>,
}

impl Lent {
    fn stream(&self) -> MutexGuard<'_, Box<dyn ByteStream>> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncRead for Lent {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_read(context, buffer).map_err(|error| {
            if let Some(cause) = tls_error(&error) {
                let _ = self.tls_error.set(cause);
            }
            error
        })
    }
}

impl AsyncWrite for Lent {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_shutdown(context)
    }
}
