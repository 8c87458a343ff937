//! A cluster of embedded nodes on loopback, with fault injection, for experiments without servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use super::clock::steady_clock;
use super::{EmbeddedNode, NodeHandle, NodeOptions};
use crate::proto::values::tally::MAX_NODES;

/// Redis nodes inside this process, each on a free port. They stop, and lose their data, when the last clone
/// is dropped.
#[derive(Clone, Debug)]
pub struct EmbeddedCluster {
    nodes: Arc<[ClusterNode]>,
}

#[derive(Debug)]
struct ClusterNode {
    node: EmbeddedNode,
    url: String,
    address: String,
    /// The offset of the node's clock, in milliseconds.
    offset: Arc<AtomicI64>,
    /// `None` between `take_away` and `bring_back`.
    listening: Mutex<Option<NodeHandle>>,
}

impl EmbeddedCluster {
    /// Starts `count` new nodes.
    ///
    /// # Errors
    /// If `count` is zero or too large, or if no loopback port can be opened.
    pub async fn start(count: usize) -> Result<Self, std::io::Error> {
        if !(1..=MAX_NODES).contains(&count) {
            let message = format!("{count} nodes: a cluster has 1 to {MAX_NODES}");
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, message));
        }
        let mut nodes = Vec::with_capacity(count);
        for _ in 0..count {
            nodes.push(ClusterNode::start().await?);
        }
        Ok(Self { nodes: nodes.into() })
    }

    /// The URLs of the nodes.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|member| member.url.clone()).collect()
    }

    /// Closes all connections of a node, and refuses new ones. The node keeps its data.
    pub async fn take_away(&self, node: usize) {
        if let Some(handle) = self.nodes[node].listening.lock().await.take() {
            handle.shutdown().await;
        }
    }

    /// Lets a node accept connections again after [`take_away`](Self::take_away).
    pub async fn bring_back(&self, node: usize) -> Result<(), std::io::Error> {
        let member = &self.nodes[node];
        let mut listening = member.listening.lock().await;
        if listening.is_none() {
            *listening = Some(member.listen_again().await?);
        }
        Ok(())
    }

    /// Restarts a node with all its data.
    pub fn restart(&self, node: usize) -> Result<(), std::io::Error> {
        self.nodes[node].node.restart()
    }

    /// Restarts a node without its data.
    pub fn wipe(&self, node: usize) -> Result<(), std::io::Error> {
        self.nodes[node].node.wipe()
    }

    /// Moves a node's clock.
    pub fn jump(&self, node: usize, millis: i64) {
        self.nodes[node].offset.fetch_add(millis, Ordering::Relaxed);
    }
}

impl ClusterNode {
    /// Listens on the previous port. It retries, because an unrelated outgoing connection may briefly use
    /// that port.
    async fn listen_again(&self) -> std::io::Result<NodeHandle> {
        let mut tries = 100;
        loop {
            match self.node.listen(&self.address).await {
                Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && tries > 0 => tries -= 1,
                done => return done,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn start() -> Result<Self, std::io::Error> {
        let offset = Arc::new(AtomicI64::new(0));
        let steady_clock = steady_clock();
        let clock_offset = Arc::clone(&offset);
        let clock = move || steady_clock().saturating_add_signed(clock_offset.load(Ordering::Relaxed));
        let node = EmbeddedNode::new(&NodeOptions::new().clock(clock))?;
        let handle = node.listen("127.0.0.1:0").await?;
        let url = handle.url();
        let address = handle.address().to_string();
        Ok(Self { node, url, address, offset, listening: Mutex::new(Some(handle)) })
    }
}
