//! Warns when a rejoin gives a seat to a server that did not have it.

use std::collections::BTreeMap;

use crate::backend::redlock::nodes::Cluster;
use crate::proto::rejoin::Probe;
use crate::proto::{NodeId, NodeSet};

/// For each node, its latest state without a vote, and the seat in which it last voted.
#[derive(Default)]
pub(super) struct Newcomers(BTreeMap<NodeId, SeatHistory>);

#[derive(Default)]
struct SeatHistory {
    was_empty: bool,
    former_seat: Option<usize>,
    seat: Option<usize>,
}

impl Newcomers {
    pub(super) fn note(&mut self, node: NodeId, Probe { record, seating, .. }: &Probe) {
        let history = self.0.entry(node).or_default();
        let seat = seating.as_ref().map(|seating| seating.seat);
        match record.epoch {
            Some(_) => history.seat = seat,
            None => {
                // A node of an interrupted bootstrap has a counter, so it is no newcomer.
                history.was_empty = record.high.is_none();
                history.former_seat = seat;
            }
        }
    }

    pub(super) fn log(&mut self, admitted: NodeSet, cluster: &Cluster) {
        for node in admitted.iter() {
            let server = match self.0.remove(&node) {
                Some(SeatHistory { was_empty: true, .. }) => "an empty server",
                Some(SeatHistory { former_seat: Some(former), seat: Some(seat), .. }) if former != seat => {
                    "a different server"
                }
                _ => continue,
            };
            tracing::warn!(
                node = %cluster.nodes[node.index()].address,
                "{server} took this node's seat and now votes; unless the node was replaced or restarted \
                 without its data, check where its address leads"
            );
        }
    }
}
