//! Probes both servers when a node's name has moved, and lets [`Destination`] decide which one to use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::node::Node;
use crate::backend::connect::MovePolicy;
use crate::backend::redlock::transport::Connection;
use crate::backend::redlock::wire::handshake::{self, Greeting};
use crate::proto::rejoin::Destination;

impl Node {
    /// Sentinel and Cluster name their primary themselves.
    pub(super) fn check_moves(self: &Arc<Self>, connection: &Connection) {
        if self.link.dialer().group.is_none() {
            connection.peer().set_policy(Policy { node: Arc::downgrade(self), has_warned: false.into() });
        }
    }

    async fn destination(&self) -> Destination {
        let peek = |connection| async move { handshake::peek(&connection, &self.common.layout).await };
        let is_taken =
            |server: &String| self.common.identities.node_of(server).is_some_and(|node| node != self.id);
        match self.link.with_new_connection(peek).await {
            Some(Ok(Greeting { life: Some(server), .. })) if is_taken(&server) => Destination::OtherNode,
            Some(Ok(greeting)) => Destination::Probed(greeting.probe.record),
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
            let (destination, layout) = (node.destination().await, &node.common.layout);
            let peek = |connection, _| async move { handshake::peek(&connection, layout).await };
            let present = match node.link.current() {
                Some(_) => node.link.with_connection(peek).await.ok(),
                None => None,
            };
            let follows = destination.is_followed(node.common.quorum, present.map(|seen| seen.probe.record));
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
