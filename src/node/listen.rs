//! A node on a TCP address.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::EmbeddedNode;

/// A node that listens on a TCP address; see [`EmbeddedNode::listen`].
///
/// Dropping it closes the listener and every connection. The [`EmbeddedNode`] keeps the data, and can listen
/// again.
#[derive(Debug)]
pub struct NodeHandle {
    node: EmbeddedNode,
    address: SocketAddr,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl EmbeddedNode {
    /// Listens on a TCP address; port 0 chooses a free port. The node runs on the current Tokio
    /// runtime.
    pub async fn listen(&self, address: impl ToSocketAddrs) -> io::Result<NodeHandle> {
        NodeHandle::spawn(self.clone(), TcpListener::bind(address).await?)
    }
}

impl NodeHandle {
    /// Neither generic nor `async`, so that the server is compiled once, in this crate.
    fn spawn(node: EmbeddedNode, listener: TcpListener) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let stop = node.stop.child_token();
        let tasks = TaskTracker::new();
        tasks.spawn(accept(node.clone(), listener, stop.clone(), tasks.clone()));
        tasks.close();
        Ok(Self { node, address, stop, tasks })
    }

    /// The listening address, with the chosen port if port 0 was requested.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address as a `redis://` URL.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// The node itself.
    pub const fn node(&self) -> &EmbeddedNode {
        &self.node
    }

    /// Waits until the node no longer listens and every connection has ended. That happens after a shutdown,
    /// or when a write to its append-only file has failed.
    pub async fn stopped(&self) {
        self.tasks.wait().await;
    }

    /// Closes the address and every connection, and waits until that is done.
    pub async fn shutdown(self) {
        self.stop.cancel();
        self.stopped().await;
    }
}

impl Drop for NodeHandle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

async fn accept(node: EmbeddedNode, listener: TcpListener, stop: CancellationToken, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                tasks.spawn(serve_connection(node.clone(), stream, peer, stop.clone()));
            }
            Err(error) => {
                // The usual cause is a lack of file descriptors, so retry when a connection may have closed.
                tracing::warn!(%error, "node: a connection could not be accepted");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve_connection(node: EmbeddedNode, stream: TcpStream, peer: SocketAddr, stop: CancellationToken) {
    // Nagle's algorithm would delay replies. Failing to disable it costs only speed.
    let _ = stream.set_nodelay(true);
    if let Err(error) = super::serve::serve(&node, stream, &stop).await {
        tracing::debug!(%peer, %error, "node: connection ended");
    }
}
