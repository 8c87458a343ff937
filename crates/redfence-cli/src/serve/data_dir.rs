//! `--data-dir`: one durable lock node inside the server's process.

use std::path::Path;
use std::sync::Arc;

use redfence::DistributedLock;
use redfence::lock::FirstStart;
use redfence::lock::clock::Clock;
use redfence::node::{EmbeddedNode, NodeHandle, NodeOptions};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::Global;
use crate::nodes;

/// The lock, and its node, which stops when dropped.
pub(super) async fn open(
    global: &Global,
    folder: &Path,
    clock: &Arc<dyn Clock>,
) -> Result<(DistributedLock, NodeHandle), Failure> {
    let failed = |error| {
        Failure::new(Exit::Configuration, format!("--data-dir {}: {error}", folder.display()))
            .next("use a writable directory that no other server uses")
    };
    let mut builder = std::fs::DirBuilder::new();
    // The log contains owner values, and other local users can reach the node's port.
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(folder).map_err(failed)?;
    let password = format!("{:032x}", redfence::memory::new_operation().0);
    let options = NodeOptions::new().aof(folder.join("node.aof")).password(&password);
    let node = EmbeddedNode::new(&options).map_err(failed)?.listen("127.0.0.1:0").await.map_err(failed)?;
    let mut global = global.clone().without_node_files();
    (global.nodes, global.backend) = (Some(format!("redis://:{password}@{}", node.address())), None);
    global.allow_weak_quorum = true;
    let (locks, _) = nodes::lock_or_embedded(&global, None, clock).await?;
    if global.no_upgrade_nodes {
        nodes::require_current(&global, &locks).await?;
    }
    // The node syncs every change before it replies, so it may vote at once after a restart. The
    // amendment covers a node that the lock's monitor bootstrapped first.
    let first = FirstStart { floor: clock.unix_micros(), trust_restarts: true };
    locks.init(first).await?;
    locks.amend(FirstStart { floor: 0, ..first }).await?;
    Ok((locks, node))
}
