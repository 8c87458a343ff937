//! Noticing from ordinary replies that a rejoin is needed.

use crate::redlock::Reply;
use crate::{NodeId, NodeSet, Quorum, Vote};

/// Whether the replies to one round show that nodes must rejoin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Signs {
    non_voting: NodeSet,
    epoch: Option<u64>,
    epochs_differ: bool,
    saw_non_voting: bool,
}

impl Signs {
    /// Records one reply. Returns whether the node has no vote, or its epoch differs from the
    /// previous vote's.
    pub fn observe(&mut self, node: NodeId, reply: Reply) -> bool {
        match reply {
            Reply::NoVote | Reply::Held { epoch: None, .. } | Reply::Ended { epoch: None, .. } => {
                self.non_voting.insert(node);
                self.saw_non_voting = true;
                true
            }
            Reply::Vote(Vote { epoch, .. })
            | Reply::Held { epoch: Some(epoch), .. }
            | Reply::Ended { epoch: Some(epoch), .. } => {
                self.non_voting.remove(node);
                let epochs_differ = self.epoch.is_some_and(|earlier| earlier != epoch);
                self.epochs_differ |= epochs_differ;
                self.epoch = Some(epoch);
                epochs_differ
            }
            _ => false,
        }
    }

    /// Whether any reply so far has shown that a rejoin is needed.
    pub const fn need_a_join(self) -> bool {
        self.epochs_differ || self.saw_non_voting
    }

    /// Whether no attempt can win before nodes have joined.
    pub const fn forbid_a_win(self, quorum: Quorum) -> bool {
        self.epochs_differ || quorum.is_blocked_by(self.non_voting.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_non_voting_node_or_a_second_epoch_calls_for_a_rejoin() {
        let signs = |replies: &[Reply]| {
            let mut signs = Signs::default();
            let needs_rejoin =
                replies.iter().enumerate().map(|(node, reply)| signs.observe(NodeId::new(node), *reply));
            (needs_rejoin.collect::<Vec<_>>().contains(&true), signs.forbid_a_win(Quorum::of(3)))
        };
        let mine = |epoch| Reply::Vote(Vote { counter: 1, epoch });
        assert_eq!(signs(&[mine(1), mine(1), Reply::Taken { counter: 1 }]), (false, false));
        assert_eq!(signs(&[mine(1), mine(1), Reply::NoVote]), (true, false));
        assert_eq!(signs(&[mine(1), Reply::NoVote, Reply::NoVote]), (true, true));
        assert_eq!(signs(&[mine(1), mine(2), Reply::Unknown]), (true, true));
        // A change of epoch is reported once, and not with every later reply.
        let mut signs = Signs::default();
        let node = NodeId::new(0);
        let needs_rejoin =
            [mine(1), mine(2), mine(2), Reply::Extended].map(|reply| signs.observe(node, reply));
        assert_eq!(needs_rejoin, [false, true, false, false]);
    }
}
