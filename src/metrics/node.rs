//! Nodes, and services with a queue: each service is one node.

use std::time::Duration;

use super::table::{CLOCK_SKEW, JOINS, NODE_ERRORS, NODE_REQUEST_DURATION, NODE_VOTES, QUORUM_MARGIN};
use crate::proto::rejoin::JoinOutcome;
use crate::proto::values::tally::MAX_NODES;
use crate::proto::{NodeId, NodeSet, Quorum};
use crate::sync::Mutex;

/// The values of the label `node`: positions in the list of nodes, from 0, as in the log.
const NODE_LABELS: [&str; MAX_NODES] =
    ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"];

fn node_label(node: NodeId) -> &'static str {
    NODE_LABELS[node.index()]
}

/// A node has answered a request.
pub(crate) fn answered(backend: &'static str, node: NodeId, after: Duration) {
    NODE_REQUEST_DURATION.record(after.as_secs_f64(), &[backend, node_label(node)], None);
}

/// A node has not answered a request, or has answered with an error.
pub(crate) fn failed(backend: &'static str, node: NodeId, error: &'static str) {
    NODE_ERRORS.count(&[backend, node_label(node), error], None);
}

/// The wall clock of a node is so many seconds ahead of ours.
pub(crate) fn skewed(node: NodeId, ahead: f64) {
    CLOCK_SKEW.set(ahead, &[node_label(node)], None);
}

/// A join of nodes has ended.
pub(crate) fn joined(outcome: JoinOutcome) {
    let outcome = match outcome {
        JoinOutcome::NotNeeded => "not_needed",
        JoinOutcome::Joined { .. } => "joined",
        JoinOutcome::Started { .. } => "started",
        JoinOutcome::Unanswered { .. } => "unanswered",
        JoinOutcome::Stopped { .. } => "stopped",
        JoinOutcome::CountersLost { .. } => "numbers_lost",
        JoinOutcome::OtherSize { .. } => "other_size",
        JoinOutcome::OtherCluster { .. } | JoinOutcome::Replaced { .. } => "other_cluster",
        JoinOutcome::Exhausted => "exhausted",
        _ => "other",
    };
    JOINS.count(&[outcome], None);
}

/// Which nodes of one lock client vote, according to their latest replies.
#[derive(Debug)]
pub(crate) struct Votes {
    quorum: Quorum,
    nodes: Mutex<Nodes>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Nodes {
    replied: NodeSet,
    /// Includes the nodes that have not replied yet.
    voting: NodeSet,
}

impl Votes {
    pub(crate) fn new(quorum: Quorum) -> Self {
        Self { quorum, nodes: Mutex::new(Nodes { replied: NodeSet::EMPTY, voting: quorum.all() }) }
    }

    /// Records whether a node votes.
    pub(crate) fn note(&self, node: NodeId, votes: bool) {
        let mut nodes = self.nodes.lock();
        let before = *nodes;
        nodes.replied.insert(node);
        if votes {
            nodes.voting.insert(node);
        } else {
            nodes.voting.remove(node);
        }
        // Set the gauges under the mutex, so that they show the latest change.
        if *nodes != before {
            NODE_VOTES.set(f64::from(u8::from(votes)), &[node_label(node)], None);
            QUORUM_MARGIN.set(nodes.voting.len() as f64 - self.quorum.needed() as f64, &[], None);
        }
    }
}
