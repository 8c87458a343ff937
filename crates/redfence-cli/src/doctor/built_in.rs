//! The lock node inside the server of `--shared`. It speaks the Redis protocol, but has no settings.

use super::finding::{Finding, Severity, finding};
use super::node_info::NodeInfo;
use crate::global::GlobalArgs;

pub(super) const NOTE: &str = "this is the built-in node of --shared: it evicts nothing, and logs each grant \
    before it replies (see docs/one-machine.md)";

/// With `REDFENCE_NODES` or `REDFENCE_BACKEND`, `--shared` uses those instead.
pub(super) fn is_used(global: &GlobalArgs, nodes: &[NodeInfo]) -> bool {
    global.shared.is_some() && matches!(nodes, [node] if node.address.ends_with("/node.socket"))
}

/// False for findings about a Redis configuration or another machine's clock.
pub(super) fn applies(finding: &Finding) -> bool {
    !matches!(finding.check, "settings" | "clock-rate")
}

pub(super) fn check_version(global: &GlobalArgs) -> Option<Finding> {
    let (what, next) = global.outdated_server.as_ref()?.rsplit_once("; ")?;
    let why = "it lacks the changes of this release";
    Some(finding(Severity::Warning, "server-version", what, why, next))
}
