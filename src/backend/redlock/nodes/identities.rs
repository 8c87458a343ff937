//! Carries out the decisions of [`Servers`]: a server that two addresses reach has one vote (`R29`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::node::Node;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::handshake;
use crate::lease::report::NodeError;
use crate::proto::NodeId;
use crate::proto::mutant::Mutants;
use crate::proto::servers::{Departures, Identity, Servers};
use crate::sync::Mutex;

/// [`Servers`], with copies of the numbers that rounds read without its lock.
pub(crate) struct Identities {
    servers: Mutex<Servers<String>>,
    departures: AtomicU64,
    required: Vec<AtomicU64>,
    addresses: Vec<String>,
}

impl Identities {
    pub(crate) fn new(addresses: Vec<String>, mutants: Mutants) -> Self {
        Self {
            servers: Mutex::new(Servers::new(addresses.len(), mutants)),
            departures: AtomicU64::new(0),
            required: addresses.iter().map(|_| AtomicU64::new(0)).collect(),
            addresses,
        }
    }

    pub(crate) fn departures(&self) -> Departures {
        Departures(self.departures.load(Ordering::SeqCst))
    }

    /// Fails unless the node counts in a round that began after these departures.
    pub(crate) fn check_round(&self, node: NodeId, round: Departures) -> Result<(), NodeError> {
        match round.include(Departures(self.required[node.index()].load(Ordering::SeqCst))) {
            true => Ok(()),
            false => Err(NodeError::Other("its server may already have answered for another node".into())),
        }
    }

    pub(super) fn node_of(&self, incarnation: &String) -> Option<NodeId> {
        self.servers.lock().node_of(incarnation)
    }

    pub(super) fn is_disputed(&self, node: NodeId) -> bool {
        self.servers.lock().is_disputed(node)
    }

    /// Why a connection with this identity cannot be used.
    pub(super) fn error(&self, identity: Identity) -> NodeError {
        NodeError::SameServer(identity.other().map(|other| self.addresses[other.index()].clone()))
    }
}

impl Node {
    /// Notes the incarnation that a handshake on this connection has shown.
    pub(super) fn identify(
        &self,
        connection: &Connection,
        incarnation: Option<String>,
    ) -> Result<Identity, NodeError> {
        let Identities { servers, departures, required, .. } = &self.common.identities;
        // Locked first, so that the handshake of a newer connection cannot overtake this one.
        let mut servers = servers.lock();
        if connection.has_ended() && self.link.current().is_some() {
            return Err(NodeError::NoAnswer("the connection was replaced during its handshake".into()));
        }
        let identity = servers.identify(self.id, incarnation);
        required[self.id.index()].store(servers.required(self.id).0, Ordering::SeqCst);
        connection.set_identity(identity);
        departures.store(servers.departures().0, Ordering::SeqCst);
        Ok(identity)
    }

    /// Whether replies on this connection are known to count. Classic mode has no handshakes.
    pub(super) fn counts(&self, connection: &Connection) -> bool {
        !self.common.layout.is_fenced || connection.counts()
    }

    /// Fails unless they count. If the connection has had no handshake, performs one that writes nothing.
    pub(crate) async fn check_server(self: &Arc<Self>, connection: &Connection) -> Result<(), Fault> {
        if !self.counts(connection) && connection.identity() == Identity::Unknown {
            self.observe(connection, &Box::pin(handshake::peek(connection, &self.common.layout)).await?)?;
        }
        match self.counts(connection) {
            true => Ok(()),
            false => Err(self.common.identities.error(connection.identity()).into()),
        }
    }
}
