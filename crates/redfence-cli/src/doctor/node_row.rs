//! The table of nodes in the report.

use std::time::Duration;

use redfence::lock::Topology;
use serde::Serialize;

use super::facts::Facts;
use super::members::Member;

/// One row of the report. A value that could not be determined is `None`.
#[derive(Debug, Serialize)]
pub(super) struct NodeLine<'a> {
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

impl<'a> NodeLine<'a> {
    pub(super) fn of(facts: &'a Facts) -> Self {
        Self {
            node: &facts.address,
            primary: facts
                .primary()
                .filter(|server| server.topology != Topology::Standalone)
                .map(|server| &*server.address),
            server: facts.server(),
            round_trip_ms: facts.round_trip().map(millis),
            // Adding zero turns -0 into 0.
            clock_ahead_ms: facts.clock.as_ref().map(|clock| (clock.ahead * 1e4).round() / 10.0 + 0.0),
            persistence: facts.persistence(),
            votes: facts
                .seen
                .as_ref()
                .ok()
                .map(|seen| seen.record.epoch.is_some() && seen.rejoin_in.is_none()),
        }
    }

    pub(super) fn of_member(member: &'a Member) -> Self {
        let said = member.said.as_ref().ok();
        Self {
            node: &member.address,
            primary: None,
            server: said.map(|said| said.server.clone()),
            round_trip_ms: said.map(|_| millis(member.round_trip)),
            clock_ahead_ms: None,
            persistence: None,
            votes: said.and_then(|said| said.led),
        }
    }
}

pub(super) fn millis(span: Duration) -> f64 {
    (span.as_secs_f64() * 1e5).round() / 100.0
}
