//! How a node is reached: TCP, TLS, a Unix socket, or whatever a [`Connector`] opens.

use std::sync::Arc;

use redis::{AsyncConnectionConfig, ConnectionAddr, ProtocolVersion, RedisError};

use crate::backend::connector::{ByteStream, Connector};
use crate::backend::redis_error;
use crate::backend::topology::{Access, Group, Lent, Server, Target, tls_error};
use crate::lease::report::NodeError;

/// Opens connections to one node.
pub(crate) struct Dialer {
    pub(crate) target: Target,
    pub(crate) group: Option<Arc<Group>>,
    pub(crate) connector: Option<Arc<dyn Connector>>,
    pub(crate) access: Access,
}

impl Dialer {
    /// The server that is the node now.
    pub(crate) async fn locate(&self) -> Result<Server, NodeError> {
        match &self.group {
            Some(group) => group.locate().await,
            None => Ok(Server::at(self.target.first().addr().clone())),
        }
    }

    /// Opens a stream, and logs in there.
    pub(crate) async fn dial(&self, server: &ConnectionAddr) -> Result<Box<dyn ByteStream>, NodeError> {
        let stream = match &self.connector {
            Some(connector) => connector.connect(&server.to_string()).await,
            None => self.access.open(&self.target, server).await,
        };
        let explain = |error| tls_error(&error).unwrap_or_else(|| redis_error::explain(&error, false));
        let stream = stream.map_err(RedisError::from).map_err(explain)?;
        // RESP3: releases are heard on the same connection.
        let mut settings = self.target.first().redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        if let Some(provider) = &self.access.credentials {
            let failed = |error| NodeError::Unreachable(format!("cannot get credentials: {error}"));
            settings = provider.credentials(&server.to_string()).await.map_err(failed)?.apply(settings);
        }
        // The client library logs in, and gives the stream back.
        let mut lent = Lent::new(stream);
        let login = lent.log_in(server, &settings, AsyncConnectionConfig::new()).await.map(drop);
        login.map_err(|error| tls_error(&error).unwrap_or_else(|| login_error(&error)))?;
        let kept = || NodeError::Unreachable("the client library has kept the connection".to_owned());
        lent.take_back().ok_or_else(kept)
    }

    /// What else a connection timeout can mean.
    pub(crate) fn timeout_hint(&self) -> String {
        let encrypts = matches!(self.target.first().addr(), ConnectionAddr::TcpTls { .. });
        // A server without TLS waits for the end of what it takes for a command.
        let tls = encrypts.then_some("; if it does not use TLS, write redis:// instead of rediss://");
        let provider = self.access.credentials.as_ref().map(|_| " (including the time to get credentials)");
        provider.into_iter().chain(tls).collect()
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
