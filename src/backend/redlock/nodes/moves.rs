//! Probes both servers when a node's name has moved, and lets [`Destination`] decide which one to use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::{BoxFuture, OptionFuture};

use super::node::Node;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::handshake::{self, HandshakeReply};
use crate::net::connect::MovePolicy;
use crate::proto::rejoin::Destination;

impl Node {
    /// Makes the connection probe the new server before it follows a host name that has moved. Sentinel and
    /// Cluster nodes are exempt, because their members say which server is the primary.
    pub(super) fn check_moves(self: &Arc<Self>, connection: &Connection) {
        if self.link.dialer().group.is_none() {
            connection.peer().set_policy(Policy { node: Arc::downgrade(self), has_warned: false.into() });
        }
    }

    async fn destination(&self) -> Destination {
        let peek = |connection| async move { handshake::peek(&connection, &self.context.layout).await };
        let is_taken =
            |server: &String| self.context.identities.node_of(server).is_some_and(|node| node != self.id);
        match self.link.with_new_connection(peek).await {
            Some(Ok(HandshakeReply { incarnation: Some(server), .. })) if is_taken(&server) => {
                Destination::OtherNode
            }
            Some(Ok(handshake)) => Destination::Probed(handshake.probe.record),
            Some(Err(_)) | None => Destination::Unreachable,
        }
    }
}

#[derive(Debug)]
struct Policy {
    node: Weak<Node>,
    has_warned: AtomicBool,
}

impl MovePolicy for Policy {
    fn follows(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some(node) = self.node.upgrade() else { return true };
            let destination = node.destination().await;
            let layout = &node.context.layout;
            let peek = |connection, _| async move { handshake::peek(&connection, layout).await };
            let is_own = node.link.current().is_some() && !node.context.identities.is_disputed(node.id);
            let present = match OptionFuture::from(is_own.then(|| node.link.with_connection(peek))).await {
                Some(Err(Fault::Redis(error))) if error.code() == Some("BUSY") => return false,
                peeked => peeked.and_then(Result::ok),
            };
            let follows = destination.is_followed(node.context.quorum, present.map(|seen| seen.probe.record));
            if !follows && !self.has_warned.swap(true, Ordering::Relaxed) {
                let server = match destination {
                    Destination::Unreachable => "a server that cannot be used",
                    Destination::OtherNode => "another node",
                    Destination::Probed(_) => "an empty server",
                };
                tracing::warn!(
                    node = %node.address,
                    "this node's name now leads to {server}; keeping the connection to the server that votes"
                );
            }
            follows
        })
    }
}
