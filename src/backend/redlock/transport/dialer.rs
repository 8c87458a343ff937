//! How a node is reached: TCP, TLS, a Unix socket, or whatever a [`Connector`] opens.

use std::sync::Arc;
use std::time::Duration;

use redis::{AsyncConnectionConfig, ConnectionAddr, ProtocolVersion, RedisError};

use crate::lease::report::NodeError;
use crate::net::connect::Peer;
use crate::net::connector::{ByteStream, Connector};
use crate::net::redis_error;
use crate::net::topology::{Access, Group, LentStream, Server, Target, tls_error};

/// Opens connections to one node.
pub(crate) struct Dialer {
    pub(crate) target: Target,
    pub(crate) group: Option<Arc<Group>>,
    pub(crate) connector: Option<Arc<dyn Connector>>,
    pub(crate) access: Access,
}

impl Dialer {
    /// Finds the server that currently acts as this node.
    pub(crate) async fn locate(&self) -> Result<Server, NodeError> {
        match &self.group {
            Some(group) => group.locate().await,
            None => Ok(Server::at(self.target.first().addr().clone())),
        }
    }

    /// Opens a stream, and logs in there. Also returns how long the login has taken.
    pub(crate) async fn dial(
        &self,
        server: &ConnectionAddr,
    ) -> Result<(Box<dyn ByteStream>, Peer, Duration), NodeError> {
        let stream = match &self.connector {
            Some(connector) => {
                let connector = Arc::clone(connector);
                let address = server.to_string();
                let stream =
                    self.access.network.executor.isolate(async move { connector.connect(&address).await });
                stream.await.map(|stream| (stream, Peer::default()))
            }
            None => self.access.open(&self.target, server).await,
        };
        let explain = |error| tls_error(&error).unwrap_or_else(|| redis_error::explain(&error, false));
        let (stream, peer) = stream.map_err(RedisError::from).map_err(explain)?;
        // With RESP3, release notices arrive on the same connection.
        let settings = self.access.login(&self.target, server).await?.set_protocol(ProtocolVersion::RESP3);
        // The client library logs in, and gives the stream back.
        let mut lent = LentStream::new(stream);
        let clock = &self.access.network.clock;
        let sent = clock.now();
        let login = lent.log_in(server, &settings, AsyncConnectionConfig::new()).await.map(drop);
        login.map_err(|error| tls_error(&error).unwrap_or_else(|| login_error(&error)))?;
        let kept = || NodeError::Unreachable("the client library has kept the connection".to_owned());
        Ok((lent.take_back().ok_or_else(kept)?, peer, clock.now().since(sent)))
    }

    /// Whether connecting can involve a name lookup, TLS or a credentials provider.
    pub(super) fn has_slow_steps(&self) -> bool {
        let is_direct = match self.target.first().addr() {
            ConnectionAddr::Tcp(host, _) => host.parse::<std::net::IpAddr>().is_ok(),
            address => !matches!(address, ConnectionAddr::TcpTls { .. }),
        };
        self.group.is_some() || self.access.credentials.is_some() || self.connector.is_none() && !is_direct
    }
}

/// Converts a login error. An "unknown command" message is replaced, because a server that lacks `HELLO`
/// quotes its arguments, which include the password.
fn login_error(error: &RedisError) -> NodeError {
    let unknown = error.to_string().to_ascii_lowercase().contains("unknown command");
    match unknown || error.kind() == redis::ErrorKind::RESP3NotSupported {
        true => NodeError::Unsupported("unknown command in the handshake (HELLO 3 or SELECT)".to_owned()),
        false if error.to_string().contains("no permissions") => NodeError::Denied(error.to_string()),
        false => redis_error::explain(error, false),
    }
}
