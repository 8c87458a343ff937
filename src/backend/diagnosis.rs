//! What diagnostic tools can ask of Redis nodes, through the lock's own credentials and TLS settings.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::topology::SentinelReport;
use super::{Backend, ByteStream};
use crate::lease::Cause;
use crate::lease::report::NodeError;
use crate::proto::{NodeId, Owner};

impl Backend {
    /// Why a lease that was held `window` ago is gone. `None` on Redis, which logs the cause once the nodes answer.
    pub(crate) fn explain_loss(&self, resource: &str, owner: Owner, window: Duration) -> Option<Cause> {
        let Some(redlock) = self.as_redlock() else { return Some(Cause::Removed) };
        redlock.cluster.explain_loss(resource, owner, window);
        None
    }

    pub(crate) fn connect_to(&self, node: NodeId) -> BoxFuture<'_, Result<Box<dyn ByteStream>, NodeError>> {
        Box::pin(async move {
            let node = self.as_redlock().and_then(|redlock| redlock.cluster.nodes.get(node.index()));
            let node =
                node.ok_or_else(|| NodeError::Unsupported("there is no such Redis node".to_owned()))?;
            let dialer = node.link.dialer();
            Ok(dialer.dial(&dialer.locate().await?.address).await?.0)
        })
    }

    pub(crate) fn sentinels(&self, node: NodeId, timeout: Duration) -> BoxFuture<'_, Vec<SentinelReport>> {
        Box::pin(async move {
            let node = self.as_redlock().and_then(|redlock| redlock.cluster.nodes.get(node.index()));
            match node.and_then(|node| node.link.dialer().group.as_ref()) {
                Some(group) => SentinelReport::of(group, timeout).await,
                None => Vec::new(),
            }
        })
    }
}
