//! Sends a probe together with a [roll call](crate::proto::rejoin::Rejoin::calls_roll), and reads the result.

use std::sync::Arc;

use futures_util::future::join;

use crate::backend::redlock::nodes::{Cluster, Node};
use crate::lease::report::NodeError;
use crate::proto::rejoin::{History, Response};

/// A node's response, and the history that came with it.
pub(super) type Reply = Result<(Response, Option<History>), NodeError>;

/// Returns the reply to the probe, and whether a holder may be connected to the node.
///
/// Both share a round trip, so that the first use of the nodes takes no longer.
pub(super) async fn with_roll_call(
    cluster: &Cluster,
    node: &Arc<Node>,
    probing: impl Future<Output = Reply>,
) -> (Reply, bool) {
    let own = Arc::clone(node);
    let calling = cluster.with_timeout(node, async move { own.call_roll().await });
    let (reply, receivers) = join(probing, calling).await;
    let is_voter = matches!(&reply, Ok((Response::Probed(probe), _)) if probe.record.epoch.is_some());
    let may_have_holder = match receivers.flatten() {
        Ok(0) => false,
        // A voter's receivers rarely decide anything, so they are not worth a command that the ACL may deny.
        Ok(_) if is_voter => true,
        Ok(_) => !has_only_monitors(cluster, node).await,
        // A late answer could have named a holder. A node that is down, or denies the command, names none.
        Err(error) => reply.is_ok() && !error.is_refusal(),
    };
    (reply, may_have_holder)
}

/// Whether the node confirms that every receiver has subscribed to a pattern, which no holder does.
async fn has_only_monitors(cluster: &Cluster, node: &Arc<Node>) -> bool {
    let own = Arc::clone(node);
    let subscribers = cluster.with_timeout(node, async move { own.count_holders().await }).await;
    matches!(subscribers.flatten(), Ok(0))
}
