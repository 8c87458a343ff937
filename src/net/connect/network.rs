//! The steps of opening a connection: the name lookup, TCP, TLS and the credentials.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, TryFutureExt, select_ok};
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::executor::Executor;
use super::peer::Peer;
use super::resolver::{Addresses, Resolver};
use super::setup::{Setup, Step};
use crate::credentials::{Credentials, CredentialsProvider};
use crate::lease::clock::Clock;
use crate::lease::report::NodeError;
use crate::net::connector::ByteStream;

/// Opens a plain stream to a server, for a diagnostic tool.
pub(crate) type Connecting<'a> = BoxFuture<'a, Result<Box<dyn ByteStream>, NodeError>>;

/// What the connections to one node, member or store share.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) setup: Setup,
    /// Shared by all connections of the client.
    pub(crate) executor: Arc<Executor>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) resolver: Resolver,
}

impl Network {
    pub(crate) fn new(
        request_timeout: Duration,
        executor: Arc<Executor>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            setup: Setup::new(request_timeout, Arc::clone(&clock)),
            executor,
            clock,
            resolver: Resolver::default(),
        })
    }

    pub(crate) async fn resolve(&self, host: &str, port: u16) -> io::Result<Addresses> {
        self.setup.step(Step::Lookup, host, self.resolver.resolve(host, port, &self.clock)).await
    }

    /// Resolves the host and passes its addresses to `connect`, which returns the one that it used. If cached
    /// addresses fail, tries once more after a new lookup.
    pub(crate) async fn connect<T, E: From<io::Error>, F: Future<Output = Result<(T, SocketAddr), E>>>(
        &self,
        (host, port): (&str, u16),
        connect: impl Fn(Vec<SocketAddr>) -> F,
    ) -> Result<(T, Peer), E> {
        let mut may_repeat = true;
        loop {
            let addresses = self.resolve(host, port).await?;
            match connect(addresses.all.clone()).await {
                Err(_) if std::mem::take(&mut may_repeat) && addresses.forget() => {}
                result => return result.map(|(connection, address)| (connection, addresses.peer(address))),
            }
        }
    }

    /// Connects to all of the host's addresses at once, and keeps the first connection.
    pub(crate) async fn tcp(&self, host: &str, port: u16) -> io::Result<(TcpStream, Peer)> {
        self.tcp_to(host, port, Ok).await
    }

    /// Like [`tcp`](Self::tcp), for the addresses that `choose` returns, of which there must be one.
    pub(crate) async fn tcp_to(
        &self,
        host: &str,
        port: u16,
        choose: impl Fn(Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>>,
    ) -> io::Result<(TcpStream, Peer)> {
        let connect_one =
            |address| Box::pin(TcpStream::connect(address).map_ok(move |stream| (stream, address)));
        let connect_any = |all| {
            let attempts = choose(all).map(|chosen| select_ok(chosen.into_iter().map(connect_one)));
            async { attempts?.await.map(|(first, _)| first) }
        };
        let (stream, peer) = self.connect((host, port), connect_any).await?;
        stream.set_nodelay(true)?;
        // Probes detect a connection that a firewall has dropped, and keep it from dropping an idle one.
        let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(15));
        #[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple", windows))]
        let keepalive = keepalive.with_interval(Duration::from_secs(5));
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        Ok((stream, peer))
    }

    #[cfg(feature = "tls-no-provider")]
    pub(crate) async fn tls(
        &self,
        (host, port): (&str, u16),
        stream: TcpStream,
        config: rustls::ClientConfig,
    ) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let name = rustls::pki_types::ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let handshake = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream);
        self.setup.step(Step::Tls, &format!("{host}:{port}"), Box::pin(handshake)).await
    }

    /// Calls the credentials provider. The error is a complete message.
    pub(crate) async fn credentials(
        &self,
        provider: &Arc<dyn CredentialsProvider>,
        address: &str,
    ) -> Result<Credentials, String> {
        let provider = Arc::clone(provider);
        let owned_address = address.to_owned();
        let call = self.executor.isolate(async move { provider.credentials(&owned_address).await });
        let credentials = self.setup.step(Step::Credentials, address, call).await;
        credentials.map_err(|error| format!("cannot get credentials: {error}"))
    }
}
