//! Reads the URL of one member, and opens connections to it with the current credentials and certificates.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Channel, Client, ConnectOptions, Error};
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::transport::{Endpoint, Uri};

use super::errors::MemberError;
use crate::backend::config::BackendConfig;
use crate::backend::queue::endpoint::{AddressFormat, split};
use crate::credentials::{Credentials, CredentialsProvider};
use crate::lease::error::ConfigError;
use crate::lease::report::NodeError;
use crate::net::connect::{Dial, Network, Open, Peer, distinct_servers};
use crate::net::connector::ByteStream;
use crate::net::tls::{self, Verify};
use crate::sync::Mutex;

const ADDRESS_FORMAT: AddressFormat = AddressFormat {
    backend: "etcd",
    expected: "http://[user:password@]host:port, or https://..; write a comma in a password as %2C",
};

/// The interval of pings while a request is open. Members close a connection that pings more often than every
/// 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Dialer {
    /// The URL without credentials.
    pub(super) address: String,
    /// `host:port`.
    pub(super) server: String,
    pub(super) network: Arc<Network>,
    /// How long to wait for the reply to a ping, and before starting a second attempt to connect.
    pub(super) timeout: Duration,
    /// The user in the URL.
    user: Option<String>,
    credentials: Option<Arc<dyn CredentialsProvider>>,
    tls: Option<tls::Client>,
    /// The only address to connect to, if the name has several members.
    pub(super) pinned: Option<SocketAddr>,
    /// The addresses of the name if its latest lookup found several members, and otherwise none.
    pub(super) members: Arc<Mutex<Vec<SocketAddr>>>,
}

pub(super) struct Connection {
    pub(super) client: Client,
    peer: Peer,
}

impl Dialer {
    pub(super) fn new(
        position: usize,
        url: &str,
        config: &BackendConfig,
        network: Arc<Network>,
    ) -> Result<Self, ConfigError> {
        let url = url.trim();
        let (scheme, rest) = match url.split_once("://") {
            Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
            Some(_) => return Err(ADDRESS_FORMAT.invalid(position, "not http:// or https://")),
            None => return Err(ADDRESS_FORMAT.invalid(position, "no scheme")),
        };
        let (user, rest) = match rest.rsplit_once('@') {
            Some((user, rest)) => (Some(user), rest),
            None => (None, rest),
        };
        let server = ADDRESS_FORMAT.host_and_port(position, rest.trim_suffix('/'), None)?;
        let address = format!("{scheme}://{server}");
        let (user, password) = match user.and_then(|user| user.split_once(':')) {
            Some((name, password)) => (Some(decoded(name)), Some(Credentials::new(decoded(password)))),
            None => (user.map(decoded), None),
        };
        let credentials = config.credentials.clone().or_else(|| Some(Arc::new(password?)));
        if user.is_some() && credentials.is_none() {
            return Err(ADDRESS_FORMAT.invalid(position, "no password"));
        }
        let tls = match scheme {
            "https" => Some(
                tls::Client::new(&config.tls).map_err(|reason| ADDRESS_FORMAT.invalid(position, &reason))?,
            ),
            _ if config.tls.is_given() => {
                return Err(
                    ADDRESS_FORMAT.invalid(position, "TLS certificates are given, so it must be https://")
                );
            }
            _ => None,
        };
        let timeout = config.node_timeout.clamp(Duration::from_millis(200), PING_INTERVAL);
        Ok(Self {
            address,
            server,
            network,
            timeout,
            user,
            credentials,
            tls,
            pinned: None,
            members: Arc::default(),
        })
    }

    /// Whether connecting involves a name lookup or TLS.
    pub(super) fn has_slow_steps(&self) -> bool {
        self.tls.is_some() || self.server.parse::<SocketAddr>().is_err()
    }

    pub(super) fn pinned_to(&self, address: SocketAddr) -> Self {
        Self { pinned: Some(address), ..self.clone() }
    }

    /// The URL, and which of its members this is.
    pub(super) fn label(&self) -> String {
        self.pinned.map_or(self.address.clone(), |pinned| format!("{} ({})", self.address, pinned.ip()))
    }

    /// Records the result of a lookup, and returns the addresses to connect to. A name with several members
    /// gets no connection of its own, because a frozen member accepts one too.
    fn choose(&self, addresses: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
        let has_several = distinct_servers(&addresses).len() > 1;
        *self.members.lock() = if has_several { addresses.clone() } else { Vec::new() };
        match self.pinned {
            // An address that has left the name may belong to another cluster by now.
            Some(pinned) if addresses.contains(&pinned) => Ok(vec![pinned]),
            None if has_several => Err(io::Error::other("the name now has several members")),
            _ => Ok(addresses),
        }
    }

    pub(super) async fn stream(
        &self,
        choose: impl Fn(Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>>,
    ) -> io::Result<(Box<dyn ByteStream>, Peer)> {
        let (host, port) = split(&self.server);
        let (stream, peer) = self.network.tcp_to(host, port, choose).await?;
        let Some(tls) = &self.tls else { return Ok((Box::new(stream), peer)) };
        let mut config = tls.config(Verify::Host).await;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok((Box::new(self.network.tls((host, port), stream, config).await?), peer))
    }

    async fn open(&self) -> Result<Connection, Error> {
        let (stream, peer) = self.stream(|addresses| self.choose(addresses)).await?;
        // The channel must not reconnect by itself.
        let mut stream = Some(TokioIo::new(stream));
        let single_use_connector = tower::service_fn(move |_: Uri| {
            std::future::ready(stream.take().ok_or("the connection has ended"))
        });
        // Use `http` even with TLS: the stream is already encrypted, and with `https` tonic could encrypt it
        // again.
        let endpoint = Endpoint::from_static("http://etcd").origin(self.address.parse()?);
        let endpoint = endpoint.http2_keep_alive_interval(PING_INTERVAL).keep_alive_timeout(self.timeout);
        let channel = Channel::Tonic(endpoint.connect_with_connector(single_use_connector).await?);
        let mut options = ConnectOptions::new();
        if let Some(provider) = &self.credentials {
            let credentials =
                self.network.credentials(provider, &self.server).await.map_err(Error::Internal)?;
            // etcd has no default user, and reports an authentication failure for an empty name.
            let user = credentials.user().or(self.user.as_deref()).unwrap_or_default();
            options = options.with_user(user, credentials.password()).with_auto_token_refresh(true);
        }
        Ok(Connection { client: Client::from_channel(channel, Some(options)).await?, peer })
    }
}

impl Dial for Dialer {
    type Connection = Connection;
    type Error = MemberError;

    fn dial(&self) -> BoxFuture<'_, Result<Connection, MemberError>> {
        Box::pin(async move { self.open().await.map_err(|error| MemberError::of(&error)) })
    }

    fn is_usable(&self, open: &Open<Connection>) -> bool {
        !open.peer.has_moved()
    }

    fn timed_out(&self, message: String) -> MemberError {
        MemberError::Local(NodeError::Unreachable(message))
    }
}

/// The members of a cluster have the same users, so a member without a user takes the first one in the
/// list. A password that was given for TLS is never sent without it.
pub(super) fn share_user(members: &mut [Dialer]) {
    let Some(named) = members.iter().find(|member| member.user.is_some()) else { return };
    let user = named.user.clone();
    let credentials = named.credentials.clone();
    let encrypted = named.tls.is_some();
    for member in members {
        if member.user.is_none() && (member.tls.is_some() || !encrypted) {
            member.user = user.clone();
            member.credentials = credentials.clone();
        }
    }
}

/// Text that does not decode to UTF-8 was not meant to be percent-encoded.
fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8().unwrap_or(text.into()).into_owned()
}
