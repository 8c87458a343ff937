//! Sends a [roll call](crate::proto::rejoin::Rejoin::calls_roll), and reads the nodes' answers to it.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::backend::redlock::nodes::Cluster;
use crate::lease::report::NodeError;
use crate::proto::rejoin::Response;
use crate::proto::{NodeId, NodeSet};

/// How many clients the roll call has reached at one node. They include monitors of a pattern.
pub(super) type Receivers = Result<u64, NodeError>;

pub(super) async fn call_roll(cluster: &Cluster, id: NodeId) -> Receivers {
    let node = &cluster.nodes[id.index()];
    let own = Arc::clone(node);
    cluster.with_timeout(node, async move { own.call_roll().await }).await.flatten()
}

/// The answers to one roll call.
#[derive(Default)]
pub(super) struct RollCall {
    voters: NodeSet,
    /// The nodes at which it has, or may have, reached a client.
    reached: NodeSet,
}

impl RollCall {
    /// Takes one node's answers to the probe and to the roll call.
    pub(super) fn note(&mut self, id: NodeId, response: &Response, receivers: Receivers) {
        let probe = if let Response::Probed(probe) = response { Some(probe) } else { None };
        if probe.is_some_and(|probe| probe.record.epoch.is_some()) {
            self.voters.insert(id);
        }
        let may_have_reached = match receivers {
            Ok(count) => count > 0,
            // A late or lost answer could have named a holder. A node that is down, or refuses, names none.
            Err(error) => probe.is_some() && !error.is_refusal(),
        };
        if may_have_reached {
            self.reached.insert(id);
        }
    }

    /// Whether a holder may be connected, once every node has answered.
    pub(super) async fn may_have_holder(&self, cluster: &Cluster) -> bool {
        // No bootstrap follows, so it is not worth a command that the ACL may deny.
        if cluster.quorum.is_reached_by(self.voters.len()) {
            return !self.reached.is_empty();
        }
        let answers = join_all(self.reached.iter().map(|id| has_only_monitors(cluster, id))).await;
        answers.contains(&false)
    }
}

/// Whether the node confirms that every receiver has subscribed to a pattern, which no holder does.
async fn has_only_monitors(cluster: &Cluster, id: NodeId) -> bool {
    let node = &cluster.nodes[id.index()];
    let own = Arc::clone(node);
    let holders = cluster.with_timeout(node, async move { own.count_holders().await }).await;
    matches!(holders.flatten(), Ok(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::rejoin::Probe;

    fn has_reached(response: &Response, receivers: Receivers) -> bool {
        let mut roll_call = RollCall::default();
        roll_call.note(NodeId::new(0), response, receivers);
        !roll_call.reached.is_empty()
    }

    #[test]
    fn a_late_answer_counts_as_a_receiver_only_at_a_node_that_answered_the_probe() {
        let probed = Response::Probed(Probe::default());
        let late = || Err(NodeError::NoAnswer("timed out".into()));
        assert!(has_reached(&probed, late()));
        assert!(!has_reached(&Response::Failed, late()));
        assert!(!has_reached(&probed, Err(NodeError::Denied("publish".into()))));
        assert!(!has_reached(&probed, Ok(0)));
        assert!(has_reached(&Response::Failed, Ok(1)));
    }
}
