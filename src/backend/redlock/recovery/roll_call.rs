//! Sends the requests of a [roll call](crate::proto::rejoin::Rejoin::calls_roll).

use std::sync::Arc;

use futures_util::future::join_all;

use crate::backend::redlock::nodes::Cluster;
use crate::lease::report::NodeError;
use crate::proto::NodeId;
use crate::proto::rejoin::{RollCall, Subscribers};

pub(super) async fn call_roll(cluster: &Cluster, id: NodeId) -> Subscribers {
    let node = &cluster.nodes[id.index()];
    let own = Arc::clone(node);
    subscribers(cluster.with_timeout(node, async move { own.call_roll().await }).await.flatten())
}

/// Asks the nodes that the roll call names for their subscribers by name.
pub(super) async fn recount(cluster: &Cluster, roll_call: &mut RollCall) {
    let counting = roll_call.to_recount(cluster.quorum).iter().map(|id| async move {
        let node = &cluster.nodes[id.index()];
        let own = Arc::clone(node);
        (id, cluster.with_timeout(node, async move { own.count_holders().await }).await.flatten())
    });
    for (id, answer) in join_all(counting).await {
        roll_call.recount(id, subscribers(answer));
    }
}

fn subscribers(answer: Result<u64, NodeError>) -> Subscribers {
    match answer {
        Ok(count) => Subscribers::Counted(count),
        Err(error) if error.is_permanent() => Subscribers::Refused,
        Err(_) => Subscribers::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_would_recur_is_a_refusal() {
        assert_eq!(subscribers(Err(NodeError::Denied("NOPERM".into()))), Subscribers::Refused);
        assert_eq!(subscribers(Err(NodeError::Unsupported("unknown command".into()))), Subscribers::Refused);
        assert_eq!(subscribers(Err(NodeError::Other("BUSY".into()))), Subscribers::Unknown);
        assert_eq!(subscribers(Err(NodeError::NoAnswer("timed out".into()))), Subscribers::Unknown);
    }
}
