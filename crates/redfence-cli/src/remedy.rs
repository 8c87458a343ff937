//! The next steps that error messages suggest, shared so that every command gives the same advice.

use std::time::Duration;

use redfence::lock::report::{NodeAnswer, NodeError, Report};
use redfence::lock::{Availability, JoinOutcome};

/// For nodes of an older release that this client may not convert.
pub(crate) const ALLOW_UPGRADE: &str = "stop the clients older than 0.4.0, then run redfence join without \
    --no-upgrade-nodes, REDFENCE_NO_UPGRADE_NODES and that key in the configuration file";

/// For a store with an unfinished import.
pub(crate) const FINISH_IMPORT: &str = "wait for that import or repeat it, which overwrites later changes of its keys; \
    to keep the store as it is, run redfence memory abandon-import";

/// For advice that selects another store.
pub(crate) const MOVE_DATA: &str =
    "a new store is empty, so stop the writers, and move the data with redfence memory export and import";

/// For a single Redis server, which the user must allow explicitly.
pub(crate) const ONE_NODE: &str = "to use one Redis server, set REDFENCE_ALLOW_WEAK_QUORUM=1 or pass \
    --allow-weak-quorum; locks are then unavailable while it is down";

/// For a list that names a replaced node.
pub(crate) const CURRENT_LIST: &str = "give this client the current list of nodes, which names the successor of the replaced node; \
     if the list is current, check where its names lead, and run redfence join --timeout 2m (see docs/connections.md)";

/// The advice for the first of these errors that a rejoin cannot fix, if any.
pub(crate) fn of_errors<'a>(errors: impl IntoIterator<Item = &'a NodeError>) -> Option<&'static str> {
    errors.into_iter().find_map(|error| match error {
        NodeError::OlderFormat(_) => Some(ALLOW_UPGRADE),
        NodeError::Replaced => Some(CURRENT_LIST),
        _ => None,
    })
}

/// Like [`of_errors`], for the errors in a request's report.
pub(crate) fn of_report(report: &Report) -> Option<&'static str> {
    of_errors(report.iter().filter_map(|node| match &node.answer {
        NodeAnswer::Failed(error) => Some(error),
        _ => None,
    }))
}

/// The advice for restoring the nodes' votes.
pub(crate) fn next_step(availability: Option<Availability>) -> &'static str {
    match availability {
        Some(Availability::Blocked(JoinOutcome::CountersLost { .. })) => {
            "run redfence init only if the other clients have the same list, since a wrong one ends their locks: a \
             majority of these nodes lost its data, so waiting does not help"
        }
        Some(Availability::Blocked(JoinOutcome::Unanswered { .. })) => {
            "start the unreachable nodes; if a minority is stopped for good, run redfence init --without HOST:PORT"
        }
        Some(Availability::Blocked(_)) => "run redfence join, which shows why the nodes cannot rejoin",
        Some(Availability::Recovering(left)) if !left.is_zero() => {
            "run redfence join, which returns when the quarantine has ended"
        }
        _ => "run redfence join, which waits until every node votes",
    }
}

/// Whether the nodes cannot rejoin without an operator.
pub(crate) fn is_blocked(availability: Option<Availability>) -> bool {
    matches!(availability, Some(Availability::Blocked(_)))
}

/// Describes a node that grants no locks. `quarantine` is what it has left, or will have after its rejoin.
pub(crate) fn describe_unavailable_node(
    has_rejoined: bool,
    quarantine: Duration,
    availability: Option<Availability>,
) -> String {
    match quarantine.as_millis().div_ceil(1_000) {
        seconds if has_rejoined => {
            format!("in quarantine for {seconds} s, so it extends locks but grants none")
        }
        _ if is_blocked(availability) => "not voting, and cannot rejoin".to_owned(),
        0 => "not voting, and can rejoin now".to_owned(),
        seconds => format!("not voting, and can rejoin now, followed by a quarantine of {seconds} s"),
    }
}
