//! Accepts connections on a TCP or Unix socket, and serves HTTP on them.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
#[cfg(unix)]
use tokio::net::UnixListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use super::address::Address;
use super::connections::{Connection, Connections};
use super::error::StartError;
use super::peer;

/// How long a client may take for the head of a request, and how long a connection may be idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The time limit of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a connection could not be accepted: usually too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Bounds the head of a request, and the buffers of a connection.
const BUFFER_BYTES: usize = 64 << 10;

/// How long the rest of a refused upload is discarded. Closing at once would reset the connection, and the
/// client might never read the refusal.
const LINGER: Duration = Duration::from_secs(10);

/// Settings that control which clients can connect to a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BindOptions {
    /// The permissions of a Unix socket. Connecting needs write permission. Default: `0o600`.
    pub socket_mode: u32,
    /// A proxy or a service mesh encrypts the traffic from other machines, so the server needs tokens but no
    /// certificate. Default: false.
    pub behind_tls_proxy: bool,
    /// Without tokens, a port admits every user of this machine, instead of only root and the server's own. Default:
    /// false.
    pub allow_local_users: bool,
}

impl Default for BindOptions {
    fn default() -> Self {
        Self { socket_mode: 0o600, behind_tls_proxy: false, allow_local_users: false }
    }
}

/// An open socket.
pub(super) enum Listener {
    Tcp(TcpListener),
    #[cfg(unix)]
    Unix(UnixListener, SocketFile),
}

/// The file of a Unix socket, which is removed on drop.
#[cfg(unix)]
pub(super) struct SocketFile(std::path::PathBuf);

#[cfg(unix)]
impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    pub(super) async fn open(address: &Address, socket_mode: u32) -> Result<Self, StartError> {
        let opened = match address {
            Address::Tcp(address) => TcpListener::bind(address).await.map(Self::Tcp),
            Address::Unix(path) => open_socket(path, socket_mode).await,
        };
        opened.map_err(|error| StartError::Listen { address: address.clone(), error })
    }

    /// Whether only processes of this machine can connect.
    pub(super) fn is_local(&self) -> bool {
        match self {
            Self::Tcp(listener) => listener.local_addr().is_ok_and(|address| address.ip().is_loopback()),
            #[cfg(unix)]
            Self::Unix(..) => true,
        }
    }

    /// False for a port on a system that does not name the users of connections.
    pub(super) fn can_restrict_users(&self) -> bool {
        match self {
            Self::Tcp(listener) => {
                listener.local_addr().is_ok_and(|address| peer::can_be_named(address.ip()))
            }
            #[cfg(unix)]
            Self::Unix(..) => true,
        }
    }

    /// The URL for clients; for a Unix socket the address as it is given with `--listen`.
    pub(super) fn url(&self, tls: bool) -> String {
        match self {
            Self::Tcp(listener) => {
                let address =
                    listener.local_addr().as_ref().map_or_else(|_| String::new(), SocketAddr::to_string);
                format!("{}://{address}", if tls { "https" } else { "http" })
            }
            #[cfg(unix)]
            Self::Unix(_, file) => format!("unix:{}", file.0.display()),
        }
    }

    /// Serves connections until `stop`, and finishes the requests that are under way then.
    pub(super) async fn serve(
        self,
        app: Router,
        tls: Option<TlsAcceptor>,
        connections: Arc<Connections>,
        restricts_users: bool,
        stop: CancellationToken,
    ) {
        let tasks = TaskTracker::new();
        while let Some(accepted) = stop.run_until_cancelled(self.accept()).await {
            let stream = match accepted {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::warn!(%error, "a connection was not accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let is_stranger = restricts_users && !stream.is_of_own_user();
            let state = connections.admit(is_stranger).await;
            let app = app.clone();
            let stop = stop.clone();
            let close = state.close.clone();
            let serving: Pin<Box<dyn Future<Output = ()> + Send>> = match (stream, tls.clone()) {
                (Stream::Tcp(stream), None) => Box::pin(connection(stream, state, app, stop)),
                (Stream::Tcp(stream), Some(tls)) => Box::pin(async move {
                    if let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await
                    {
                        connection(stream, state, app, stop).await;
                    }
                }),
                #[cfg(unix)]
                (Stream::Unix(stream), _) => Box::pin(connection(stream, state, app, stop)),
            };
            tasks.spawn(close.run_until_cancelled_owned(serving));
        }
        // Close the port before waiting for requests, so that a load balancer's new connections are refused
        // instead of waiting in the listen backlog.
        drop(self);
        tasks.close();
        tasks.wait().await;
    }

    async fn accept(&self) -> std::io::Result<Stream> {
        match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // On macOS, this fails if the client has already reset the connection.
                let _ = stream.set_nodelay(true);
                Ok(Stream::Tcp(stream))
            }
            #[cfg(unix)]
            Self::Unix(listener, _) => Ok(Stream::Unix(listener.accept().await?.0)),
        }
    }
}

enum Stream {
    Tcp(tokio::net::TcpStream),
    #[cfg(unix)]
    Unix(tokio::net::UnixStream),
}

impl Stream {
    /// The mode of a Unix socket has already decided.
    fn is_of_own_user(&self) -> bool {
        match self {
            Self::Tcp(stream) => {
                let ask = || peer::is_own(stream.peer_addr()?, stream.local_addr()?);
                ask()
                    .inspect_err(|error| tracing::debug!(%error, "a connection has no user"))
                    .unwrap_or(false)
            }
            #[cfg(unix)]
            Self::Unix(_) => true,
        }
    }
}

async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    state: Arc<Connection>,
    app: Router,
    stop: CancellationToken,
) {
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(BUFFER_BYTES);
    let shared = Arc::clone(&state);
    let app = app.map_request(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&shared));
        request
    });
    let mut connection = server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(app));
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = stop.cancelled() => {
            Pin::new(&mut connection).graceful_shutdown();
            (&mut connection).await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection was aborted");
        return;
    }
    let mut stream = connection.into_parts().io.into_inner();
    let mut sink = tokio::io::sink();
    stop.run_until_cancelled(tokio::time::timeout(LINGER, tokio::io::copy(&mut stream, &mut sink))).await;
}

#[cfg(unix)]
async fn open_socket(path: &Path, mode: u32) -> std::io::Result<Listener> {
    use std::io::{Error, ErrorKind};
    use std::os::unix::fs::{FileTypeExt, PermissionsExt};

    // A killed server leaves its socket file behind. Remove it unless a server still accepts connections
    // there.
    if std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket()) {
        match tokio::net::UnixStream::connect(path).await {
            Ok(_) => return Err(Error::new(ErrorKind::AddrInUse, "another server is listening there")),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => std::fs::remove_file(path)?,
            Err(error) => return Err(error),
        }
    }
    let listener = UnixListener::bind(path)?;
    let file = SocketFile(path.to_owned());
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    Ok(Listener::Unix(listener, file))
}

#[cfg(not(unix))]
async fn open_socket(_: &Path, _: u32) -> std::io::Result<Listener> {
    Err(std::io::Error::new(std::io::ErrorKind::Unsupported, "this system has no Unix sockets"))
}
