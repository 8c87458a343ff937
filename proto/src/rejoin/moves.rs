//! Whether a client leaves a working connection when the node's host name resolves to another server.
//!
//! Either choice is safe, because a connection can break or stay open at any time (`R22`). But following a
//! wrong name is costly: an empty server would take the seat from a healthy voter, and a majority of them
//! would lose its locks.

use crate::Quorum;
use crate::values::Record;

/// The server to which a node's name has moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// The server has not answered a probe.
    Unreachable,
    /// The client already uses it as another node.
    OtherNode,
    /// The server returned this node record.
    Probed(Record),
}

impl Destination {
    /// Whether to reconnect. `present` is the record of the connected server, if that still answers and is
    /// not [disputed](crate::connection::servers::Servers::is_disputed).
    pub fn is_followed(self, quorum: Quorum, present: Option<Record>) -> bool {
        // With a single node, always follow the name: no other node could report the replacement.
        quorum.nodes() == 1
            || present.is_none_or(|record| record.epoch.is_none())
            || matches!(self, Self::Probed(Record { terms: Some(_), .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::Terms;

    #[test]
    fn a_voter_is_left_only_for_a_server_that_has_been_admitted() {
        let empty = Record { epoch: None, joining: None, high: None, terms: None };
        let terms = Some(Terms { cluster: 1, nodes: 3, longest: 1, trusts_restarts: false });
        let (copy, voter) = (Record { terms, ..empty }, Record { terms, epoch: Some(1), ..empty });
        for wrong in [Destination::Unreachable, Destination::OtherNode, Destination::Probed(empty)] {
            let cases = [(3, Some(voter)), (3, Some(copy)), (3, None), (1, Some(voter))];
            let followed = cases.map(|(nodes, present)| wrong.is_followed(Quorum::of(nodes), present));
            assert_eq!(followed, [false, true, true, true], "{wrong:?}");
        }
        for record in [copy, voter] {
            assert!(Destination::Probed(record).is_followed(Quorum::of(3), Some(voter)));
        }
    }
}
