//! Access to Redis nodes for diagnostic tools, such as `redfence doctor`.

use std::time::Duration;

use super::admin::Admin;
use crate::backend::ByteStream;
use crate::backend::topology::SentinelReport;
use crate::lease::report::NodeError;
use crate::proto::NodeId;

impl Admin<'_> {
    /// Opens a separate connection to the server behind a Redis node, with the lock's credentials and
    /// certificates. It is logged in and speaks RESP3. The caller bounds the time.
    ///
    /// # Errors
    /// Why the server cannot be reached, or [`NodeError::Unsupported`] if there is no such Redis node.
    pub async fn connect_to(self, node: NodeId) -> Result<Box<dyn ByteStream>, NodeError> {
        self.locks.inner.backend.connect_to(node).await
    }

    /// Asks each Sentinel in a node's URL. The result is empty for other nodes and back ends.
    pub async fn sentinels(self, node: NodeId, timeout: Duration) -> Vec<SentinelReport> {
        self.locks.inner.backend.sentinels(node, timeout).await
    }
}
