//! Noticing from ordinary replies that a rejoin is needed.

use crate::{NodeId, NodeSet, Quorum, Reply};

/// Whether the replies to one round show that nodes must rejoin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Signs {
    empty: NodeSet,
    epoch: Option<u64>,
    apart: bool,
    was_empty: bool,
}

impl Signs {
    /// Notes one reply. Returns whether its node has no vote, or is in another epoch than the previous one.
    pub fn note(&mut self, node: NodeId, reply: Reply) -> bool {
        match reply {
            Reply::Empty => {
                self.empty.insert(node);
                self.was_empty = true;
                true
            }
            Reply::Mine(stand) => {
                self.empty.remove(node);
                let apart = self.epoch.is_some_and(|epoch| epoch != stand.epoch);
                self.apart |= apart;
                self.epoch = Some(stand.epoch);
                apart
            }
            _ => false,
        }
    }

    /// Whether any reply so far has shown that a rejoin is needed.
    pub const fn need_a_join(self) -> bool {
        self.apart || self.was_empty
    }

    /// Whether no attempt can win before nodes have joined.
    pub const fn forbid_a_win(self, quorum: Quorum) -> bool {
        self.apart || quorum.is_blocked_by(self.empty.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Stand;

    #[test]
    fn signs_of_a_join_are_empty_nodes_and_two_epochs() {
        let signs = |replies: &[Reply]| {
            let mut signs = Signs::default();
            let called =
                replies.iter().enumerate().map(|(node, reply)| signs.note(NodeId::new(node), *reply));
            (called.collect::<Vec<_>>().contains(&true), signs.forbid_a_win(Quorum::of(3)))
        };
        let mine = |epoch| Reply::Mine(Stand { number: 1, epoch });
        assert_eq!(signs(&[mine(1), mine(1), Reply::Taken { number: 1 }]), (false, false));
        assert_eq!(signs(&[mine(1), mine(1), Reply::Empty]), (true, false));
        assert_eq!(signs(&[mine(1), Reply::Empty, Reply::Empty]), (true, true));
        assert_eq!(signs(&[mine(1), mine(2), Reply::Unknown]), (true, true));
        // A change of epoch is reported once, and not with every later reply.
        let mut signs = Signs::default();
        let node = NodeId::new(0);
        let called = [mine(1), mine(2), mine(2), Reply::Extended].map(|reply| signs.note(node, reply));
        assert_eq!(called, [false, true, false, false]);
    }
}
