//! The table of nodes in the report.

use std::time::Duration;

use redfence::lock::Topology;
use serde::Serialize;

use super::members::Member;
use super::node_info::NodeInfo;

/// One row of the report. A value that could not be determined is `None`.
#[derive(Debug, Serialize)]
pub(super) struct NodeRow<'a> {
    pub(super) node: &'a str,
    /// The server behind a Sentinel group or a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) primary: Option<&'a str>,
    pub(super) server: Option<String>,
    /// The median round-trip time.
    pub(super) round_trip_ms: Option<f64>,
    /// The offset from this machine's clock.
    pub(super) clock_ahead_ms: Option<f64>,
    pub(super) persistence: Option<String>,
    pub(super) votes: Option<bool>,
}

impl<'a> NodeRow<'a> {
    pub(super) fn of(node_info: &'a NodeInfo) -> Self {
        Self {
            node: &node_info.address,
            primary: node_info
                .primary()
                .filter(|server| server.topology != Topology::Standalone)
                .map(|server| &*server.address),
            server: node_info.server(),
            round_trip_ms: node_info.round_trip().map(millis),
            // Adding zero turns -0 into 0.
            clock_ahead_ms: node_info.clock.as_ref().map(|clock| (clock.offset * 1e4).round() / 10.0 + 0.0),
            persistence: node_info.persistence(),
            votes: node_info
                .inspection
                .as_ref()
                .ok()
                .map(|inspection| inspection.record.epoch.is_some() && inspection.rejoin_in.is_none()),
        }
    }

    pub(super) fn of_member(member: &'a Member) -> Self {
        let status = member.status.as_ref().ok();
        Self {
            node: &member.address,
            primary: None,
            server: status.map(|status| status.server.clone()),
            round_trip_ms: status.map(|_| millis(member.round_trip)),
            clock_ahead_ms: None,
            persistence: None,
            votes: status.and_then(|status| status.has_leader),
        }
    }
}

pub(super) fn millis(length: Duration) -> f64 {
    (length.as_secs_f64() * 1e5).round() / 100.0
}
