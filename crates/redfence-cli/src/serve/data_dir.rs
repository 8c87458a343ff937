//! `--data-dir`: one durable lock node inside the server's process, and by default its store.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use redfence::DistributedLock;
use redfence::lock::FirstStart;
use redfence::lock::clock::Clock;
use redfence::memory::StoreUrl;
use redfence::node::NodeOptions;
use redfence_proto::node::durability::Placement;

use super::args::ServeArgs;
use super::durable_node::DurableNode;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::nodes;

/// The node's name in messages. Nothing is looked up or opened at this address.
const ADDRESS: &str = "redis://data-dir:0";

/// A shared server keeps its memory under the same name.
const STORE: &str = "memory.sqlite";

pub(super) fn store(folder: &Path) -> StoreUrl {
    StoreUrl::Sqlite(Path::new(".").join(folder).join(STORE))
}

/// Whether the node defers syncs: it does in a shared server that also keeps its memory in its directory (`R34`).
pub(super) fn defers_syncs(args: &ServeArgs) -> bool {
    #[cfg(unix)]
    let directory = args.shared_server.as_deref();
    #[cfg(not(unix))]
    let directory: Option<&Path> = None;
    let own_store = directory.map(|directory| StoreUrl::Sqlite(directory.join(STORE)));
    let placement =
        Placement { has_local_clients: directory.is_some(), has_own_store: args.store == own_store };
    placement.ends_every_holder()
}

/// Starts the node. Returns the server's lock client, and the node for other programs to connect to.
pub(super) async fn open(
    global: &GlobalArgs,
    folder: &Path,
    defers_syncs: bool,
    clock: &Arc<dyn Clock>,
) -> Result<(DistributedLock, Arc<DurableNode>), Failure> {
    let failed = |error: std::io::Error| {
        let next = match error.kind() {
            ErrorKind::InvalidData => {
                "stop all clients, wait until their locks have expired, then move node.aof out of that directory; \
                 tokens continue from the clock"
            }
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some disk space",
            _ => {
                "make the directory writable, and stop or use any other server that has it; another directory has \
                  separate locks and memory"
            }
        };
        Failure::new(Exit::Configuration, format!("--data-dir {}: {error}", folder.display())).next(next)
    };
    nodes::require_fencing(global)?;
    let mut builder = std::fs::DirBuilder::new();
    // The log contains owner values.
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(folder).map_err(failed)?;
    let options = NodeOptions::new().aof(folder.join("node.aof")).defer_syncs(defers_syncs);
    let node = DurableNode::start(options).map_err(failed)?;
    let mut global = global.clone().without_node_files();
    global.nodes = Some(ADDRESS.to_owned());
    global.backend = None;
    global.allow_weak_quorum = true;
    let locks =
        nodes::client_with(&global, |builder| builder.clock(Arc::clone(clock)).connector(node.for_server()))?;
    if global.no_upgrade_nodes {
        nodes::require_current_format(&global, &locks).await?;
    }
    // A restart loses nothing that a holder or a later token depends on, so the node may vote at once. The
    // amendment covers a node that was bootstrapped without that setting.
    let bootstrap = FirstStart { floor: clock.unix_micros(), trust_restarts: true };
    locks.admin().init(bootstrap).await?;
    locks.admin().amend(FirstStart { floor: 0, ..bootstrap }).await?;
    let monitored = locks.clone();
    tokio::spawn(async move { monitored.monitor().await });
    Ok((locks, node))
}
