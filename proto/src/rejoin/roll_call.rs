//! Decides from the nodes' answers to a [roll call](super::Rejoin::calls_roll) whether a holder may be connected.

use super::Response;
use crate::{NodeId, NodeSet, Quorum};

/// A node's answer to a request that counts subscribers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Subscribers {
    /// The node has counted this many.
    Counted(u64),
    /// The answer is late or lost, or an error that may pass, such as `BUSY`.
    Unknown,
    /// The node does not run the command, as when its ACL denies it.
    Refused,
}

/// The answers to one roll call.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub struct RollCall {
    voters: NodeSet,
    /// The nodes at which it has, or may have, reached a holder.
    reached: NodeSet,
}

impl RollCall {
    /// Takes one node's answers to the probe and to the roll call. The receivers include monitors of a pattern.
    pub fn note(&mut self, node: NodeId, response: &Response, receivers: Subscribers) {
        let probe = if let Response::Probed(probe) = response { Some(probe) } else { None };
        if probe.is_some_and(|probe| probe.record.epoch.is_some()) {
            self.voters.insert(node);
        }
        let may_have_reached = match receivers {
            Subscribers::Counted(count) => count > 0,
            // The answer could have named a holder, unless the node is down.
            Subscribers::Unknown => probe.is_some(),
            Subscribers::Refused => false,
        };
        if may_have_reached {
            self.reached.insert(node);
        }
    }

    /// The nodes to ask for their subscribers by name, once all have answered. No holder subscribes to a pattern.
    pub fn to_recount(&self, quorum: Quorum) -> NodeSet {
        // No bootstrap follows, so it is not worth a command that the ACL may deny.
        if quorum.is_reached_by(self.voters.len()) {
            return NodeSet::EMPTY;
        }
        self.reached
    }

    /// Takes one node's count of its subscribers by name. Only a count of zero rules out a holder.
    pub fn recount(&mut self, node: NodeId, by_name: Subscribers) {
        if by_name == Subscribers::Counted(0) {
            self.reached.remove(node);
        }
    }

    pub(super) fn may_have_holder(&self) -> bool {
        !self.reached.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::Subscribers::{Counted, Refused, Unknown};
    use super::*;
    use crate::rejoin::Probe;

    const NODE: NodeId = NodeId::new(0);

    fn answered(response: &Response, receivers: Subscribers) -> RollCall {
        let mut roll_call = RollCall::default();
        roll_call.note(NODE, response, receivers);
        roll_call
    }

    #[test]
    fn a_late_answer_counts_as_a_holder_only_at_a_node_that_answered_the_probe() {
        let probed = Response::Probed(Probe::default());
        assert!(answered(&probed, Unknown).may_have_holder());
        assert!(!answered(&Response::Failed, Unknown).may_have_holder());
        assert!(!answered(&probed, Refused).may_have_holder());
        assert!(!answered(&probed, Counted(0)).may_have_holder());
        assert!(answered(&Response::Failed, Counted(1)).may_have_holder());
    }

    #[test]
    fn only_a_recount_of_zero_rules_out_a_holder() {
        for by_name in [Counted(0), Counted(1), Unknown, Refused] {
            let mut roll_call = answered(&Response::Probed(Probe::default()), Counted(1));
            roll_call.recount(NODE, by_name);
            assert_eq!(roll_call.may_have_holder(), by_name != Counted(0), "{by_name:?}");
        }
    }

    #[test]
    fn nodes_recount_only_if_no_quorum_votes() {
        let mut voter = Probe::default();
        voter.record.epoch = Some(1);
        let voter = Response::Probed(voter);
        let mut roll_call = answered(&voter, Counted(1));
        assert_eq!(roll_call.to_recount(Quorum::of(3)), NodeSet::from_iter([NODE]));
        roll_call.note(NodeId::new(1), &voter, Counted(0));
        assert_eq!(roll_call.to_recount(Quorum::of(3)), NodeSet::EMPTY);
    }
}
