//! Whether leases outlast a failover of a Sentinel group or a cluster.

use std::time::Duration;

use redfence::lock::Topology;
use redfence_proto::{Drift, Ttl};

use super::finding::{Finding, Severity, finding};
use super::node_info::NodeInfo;

/// An allowance for the election, the promotion and reconnecting, after the crash has been detected.
const PROMOTION_TIME: Duration = Duration::from_secs(2);

pub(super) fn check(node: &NodeInfo, ttl: Duration) -> Vec<Finding> {
    let unreachable = node.sentinels.iter().filter_map(|sentinel| {
        let what = format!(
            "the Sentinel {} does not answer: {}",
            sentinel.address,
            sentinel.down_after.as_ref().err()?
        );
        let why = "without a majority of the Sentinels there is no failover, and no lock is granted (R19)";
        Some(finding(
            Severity::Warning,
            "sentinel",
            what,
            why,
            "repair that Sentinel, or remove it from the URL",
        ))
    });
    unreachable
        .chain(check_detection_time(node, ttl))
        .map(|found| Finding { nodes: vec![node.address.clone()], ..found })
        .collect()
}

fn check_detection_time(node: &NodeInfo, ttl: Duration) -> Option<Finding> {
    let (setting, time, command) = match node.primary()?.topology {
        Topology::Sentinel => (
            "down-after-milliseconds",
            node.sentinels.iter().filter_map(|sentinel| sentinel.down_after.clone().ok()).max()?,
            "on every Sentinel: SENTINEL SET NAME",
        ),
        Topology::Cluster => (
            "cluster-node-timeout",
            Duration::from_millis(node.setting("cluster-node-timeout")?.parse().ok()?),
            "on every server: CONFIG SET",
        ),
        _ => return None,
    };
    // A lease is extended after a third of its validity, so only the other two thirds are certain to remain.
    let drift = Drift::default();
    let needed = drift.ttl_left((time + PROMOTION_TIME) * 3 / 2);
    let validity = ttl.saturating_sub(drift.margin(Ttl::from_duration(ttl).unwrap_or(Ttl::MAX)));
    (ttl < needed && node.replicas() != Some(0)).then(|| {
        let what = format!("{setting} is {time:?}, so a TTL of {ttl:?} is too short; a lease needs at least {needed:.1?}");
        let why = "when the primary crashes, held locks can expire before it is replaced, and their jobs are stopped";
        let longer = format!("use a TTL of at least {}s", needed.as_millis().div_ceil(1_000));
        // The longest detection time, in whole seconds, that this TTL outlasts.
        let next = match (validity * 2 / 3).saturating_sub(PROMOTION_TIME).as_secs() {
            0 => longer,
            seconds => format!("{longer}, or {command} {setting} {}", seconds * 1_000),
        };
        finding(Severity::Warning, "failover-time", what, why, next)
    })
}
