//! The lock node of `--data-dir`, which is reloaded from its log after a write to that log has failed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use redfence::lock::{ConnectFuture, Connector};
use redfence::node::{EmbeddedNode, NodeOptions};
use redfence::sync::Mutex;
use redfence_server::serve::DeferringNode;

use crate::embedded;
use crate::output::note;

const RELOAD_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct DurableNode {
    /// The node, or why there is none at present.
    current: Mutex<Result<EmbeddedNode, String>>,
}

impl DurableNode {
    pub(super) fn start(options: NodeOptions) -> io::Result<Arc<Self>> {
        let node = EmbeddedNode::new(&options)?;
        let durable = Arc::new(Self { current: Mutex::new(Ok(node.clone())) });
        tokio::spawn(Arc::clone(&durable).reload_after_failures(node, options));
        Ok(durable)
    }

    /// A failed node has changes in memory that are not in its log, so only a reload is safe. For clients
    /// this is a restart, in which the node loses nothing that it has acknowledged.
    async fn reload_after_failures(self: Arc<Self>, mut node: EmbeddedNode, options: NodeOptions) {
        loop {
            self.set(Err(format!("the lock log cannot be written: {}", node.failed().await)));
            drop(node);
            node = loop {
                tokio::time::sleep(RELOAD_PAUSE).await;
                match tokio::task::block_in_place(|| EmbeddedNode::new(&options)) {
                    Ok(node) => break node,
                    Err(error) => self.set(Err(format!("the lock log cannot be reloaded: {error}"))),
                }
            };
            self.set(Ok(node.clone()));
            note!("reloaded the lock log");
        }
    }

    /// The connector of the server's own lock client, whose short leases the node need not sync (`R34`).
    pub(super) fn for_server(self: &Arc<Self>) -> Arc<dyn Connector> {
        Arc::new(ServerConnector(Arc::clone(self)))
    }

    fn get(&self) -> io::Result<EmbeddedNode> {
        self.current.lock().clone().map_err(io::Error::other)
    }

    fn set(&self, node: Result<EmbeddedNode, String>) {
        *self.current.lock() = node;
    }
}

impl Connector for DurableNode {
    fn connect<'a>(&'a self, _: &'a str) -> ConnectFuture<'a> {
        Box::pin(async { self.get().map(embedded::connect) })
    }
}

impl DeferringNode for DurableNode {
    /// A node that was reloaded since the grant has synced it on opening its log.
    fn sync_grants(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { self.get()?.sync_grants().await })
    }
}

#[derive(Debug)]
struct ServerConnector(Arc<DurableNode>);

impl Connector for ServerConnector {
    fn connect<'a>(&'a self, _: &'a str) -> ConnectFuture<'a> {
        Box::pin(async { Ok(embedded::connect(self.0.get()?.for_server())) })
    }
}
