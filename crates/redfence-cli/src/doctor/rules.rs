//! The checks for Redis nodes. Rule numbers refer to `proto/safety.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redfence::lock::report::{NodeError, Report};
use redfence::lock::risk::{ENABLE_APPEND_ONLY, Risk};
use redfence::lock::{Availability, Inspection, Topology};
use redfence_proto::Quorum;

use super::finding::{Finding, Severity, finding};
use super::node_info::NodeInfo;
use super::test_lock::TestLockResult;
use crate::remedy;

/// The client settings that the nodes are checked against.
#[derive(Debug)]
pub(super) struct Requirements {
    pub(super) quorum: Quorum,
    pub(super) ttl: Duration,
    /// Whether other commands with these settings can use the nodes of an older release.
    pub(super) may_upgrade: bool,
}

/// Merges identical findings from several nodes into one.
#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, affected: Option<&NodeInfo>, finding: Finding) {
        let node = affected.map(|infos| infos.address.clone());
        let same = |other: &&mut Finding| other.check == finding.check && other.what == finding.what;
        match self.0.iter_mut().find(same) {
            Some(known) => known.nodes.extend(node),
            None => self.0.push(Finding { nodes: node.into_iter().collect(), ..finding }),
        }
    }
}

pub(super) fn check(
    infos: &[NodeInfo],
    test_lock: &TestLockResult,
    requirements: &Requirements,
    availability: Option<Availability>,
) -> Vec<Finding> {
    let mut findings = Findings::default();
    for node in infos {
        let rules = [check_usable, check_record_format, check_latency];
        rules
            .iter()
            .filter_map(|rule| rule(node, requirements))
            .for_each(|finding| findings.add(Some(node), finding));
        if let Some(finding) = check_voting(node, availability) {
            findings.add(Some(node), finding);
        }
        if let Ok(inspection) = &node.inspection {
            let trusts_restarts = inspection.record.terms.is_some_and(|terms| terms.trusts_restarts);
            let risks = inspection.server.iter().flat_map(|server| node.risks(server, trusts_restarts));
            risks.for_each(|risk| findings.add(Some(node), risk.into()));
            let rules = [
                check_restart_detection,
                check_index_permissions,
                check_shared_index,
                check_has_replica,
                check_persistence,
                check_memory,
                check_disk_writes,
                check_clock_rate,
                check_settings_readable,
                check_version,
            ];
            rules.iter().filter_map(|rule| rule(node)).for_each(|finding| findings.add(Some(node), finding));
        }
    }
    if !requirements.quorum.is_reached_by(infos.iter().filter(|node| node.inspection.is_ok()).count()) {
        for finding in findings.0.iter_mut().filter(|it| matches!(it.check, "unusable" | "unreachable")) {
            finding.why = "too few nodes can be used, so no lock can be acquired";
        }
    }
    let cluster_findings =
        [check_epochs(infos), check_clock_offsets(infos), check_cluster_size(requirements.quorum)];
    cluster_findings.into_iter().flatten().for_each(|finding| findings.add(None, finding));
    // A bootstrap needs all nodes, so the failed nodes already explain why the others do not vote.
    let voters = infos
        .iter()
        .filter(|node| node.inspection.as_ref().is_ok_and(|inspection| inspection.record.epoch.is_some()));
    if !requirements.quorum.is_reached_by(voters.count()) && infos.iter().any(|node| node.inspection.is_err())
    {
        findings.0.retain(|finding| !matches!(finding.check, "empty" | "joining"));
    }
    let known: BTreeSet<_> = findings.0.iter().flat_map(|finding| finding.nodes.clone()).collect();
    // Report a server that is listed twice under only one of its addresses.
    let is_duplicate = |error: &NodeError| matches!(error, NodeError::SameServer(_));
    let has_duplicates = infos.iter().any(|node| node.inspection.as_ref().is_err_and(is_duplicate));
    let is_reported =
        |address: &String, error| known.contains(address) || (has_duplicates && is_duplicate(error));
    for (address, error) in test_lock.refusals.iter().filter(|(address, error)| !is_reported(address, error))
    {
        let node = infos.iter().find(|node| node.address == *address);
        findings.add(node, refused(error.to_string()));
    }
    findings.0.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings.0
}

fn refused(what: String) -> Finding {
    let why = "a test lock was acquired without this node";
    finding(
        Severity::Problem,
        "refused",
        what,
        why,
        "do what the message says, then run redfence doctor again",
    )
}

fn check_usable(node: &NodeInfo, _: &Requirements) -> Option<Finding> {
    let error = node.inspection.as_ref().err()?;
    if *error == NodeError::Replaced {
        let why = "this list of nodes is out of date or has led to a wrong server, so this client tolerates fewer failures (R22)";
        return Some(finding(Severity::Problem, "replaced", error.to_string(), why, remedy::CURRENT_LIST));
    }
    let why = "it does not vote, so fewer further failures are tolerated";
    let next = match error.is_permanent() {
        true => "do what the message says",
        false => "start the node, and check that no firewall blocks it",
    };
    let check = if error.is_permanent() { "unusable" } else { "unreachable" };
    Some(finding(Severity::Problem, check, error.to_string(), why, next))
}

fn check_record_format(node: &NodeInfo, requirements: &Requirements) -> Option<Finding> {
    let what = "written by a release before 0.4.0, so no test lock was acquired";
    let (severity, why, next) = match requirements.may_upgrade {
        true => (
            Severity::Warning,
            "the first write of this release converts the node. \
             After the conversion, tokens continue and held locks stay taken, but older clients can no longer acquire or extend a lock",
            "stop the older clients and run redfence join; --no-upgrade-nodes prevents the conversion until then",
        ),
        false => (
            Severity::Problem,
            "--no-upgrade-nodes forbids the conversion, so this client cannot use the node",
            remedy::ALLOW_UPGRADE,
        ),
    };
    node.inspection.as_ref().ok()?.older_format.then(|| finding(severity, "older-format", what, why, next))
}

fn check_latency(node: &NodeInfo, requirements: &Requirements) -> Option<Finding> {
    let round_trip = node.round_trip()?;
    // The TTL must leave time for a probe, a grant, a confirm round, and the retry of a lost extension.
    (round_trip * 10 > requirements.ttl).then(|| {
        let what = format!("a round trip takes {round_trip:.1?}, and the TTL is {:?}", requirements.ttl);
        let why = "node latency is subtracted from the validity of a lock (R3)";
        finding(Severity::Warning, "slow", what, why, "use a longer TTL, or find out why the node is slow")
    })
}

fn check_voting(node: &NodeInfo, availability: Option<Availability>) -> Option<Finding> {
    let inspection = node.inspection.as_ref().ok()?;
    let has_rejoined = inspection.record.epoch.is_some();
    let what = remedy::describe_unavailable_node(has_rejoined, inspection.rejoin_in?, availability);
    let (check, why) = match has_rejoined {
        true => (
            "quarantine",
            "a majority restarted together, and may have forgotten locks that are still held (R15)",
        ),
        false => (
            if inspection.rejoining { "joining" } else { "empty" },
            "it is new, has restarted or has lost its data, and must not issue a token twice (R10)",
        ),
    };
    Some(finding(Severity::Warning, check, what, why, remedy::next_step(availability)))
}

/// Whether every node answers, and none has a trace of an earlier client.
pub(super) fn are_new(report: &Report<Result<Inspection, NodeError>>) -> bool {
    let is_new = |node: &Inspection| {
        node.record.epoch.is_none()
            && node.record.high.is_none()
            && node.rejoin_in == Some(Duration::ZERO)
            && !node.rejoining
    };
    report.iter().all(|node| node.answer.as_ref().is_ok_and(is_new))
        && !remedy::is_blocked(report.availability())
}

/// Reports that no quorum votes, unless the nodes are merely new.
pub(super) fn outage(report: &Report<Result<Inspection, NodeError>>) -> Option<Finding> {
    let nodes = || report.iter().filter_map(|node| node.answer.as_ref().ok());
    let used = nodes().any(|node| node.record.high.is_some() || node.rejoin_in > Some(Duration::ZERO));
    // Nodes that are down have findings of their own.
    let explained = !Quorum::of(report.len()).is_reached_by(nodes().count());
    if !used || explained {
        return None;
    }
    let what = format!("no quorum votes: {}", report.advice()?);
    let next = remedy::next_step(report.availability());
    Some(finding(Severity::Problem, "quorum", what, "no lock can be acquired now", next))
}

fn check_restart_detection(node: &NodeInfo) -> Option<Finding> {
    let why = "after a restart it votes even if it lost data, so a token can repeat (R10); a single \
               node keeps its tokens above its clock instead, if scripts may call TIME";
    let next = "grant INFO to this user, in the provider's console or with: ACL SETUSER NAME +info";
    let is_undetectable = !node.inspection.as_ref().ok()?.restarts_seen;
    is_undetectable.then(|| {
        finding(Severity::Warning, "restarts", "its restarts cannot be seen: INFO is denied", why, next)
    })
}

fn check_index_permissions(node: &NodeInfo) -> Option<Finding> {
    (!node.denied.is_empty()).then(|| {
        let what = format!("it cannot keep the index of leases: this user may not run {}", node.denied.join(", "));
        let why = "held locks are then not copied to a node that restarts, which stays in quarantine for their TTL \
                   instead (R15)";
        let next = "grant the sorted-set commands, in the provider's console or with: ACL SETUSER NAME +zadd +zrem +zrank +zrange";
        finding(Severity::Warning, "index", what, why, next)
    })
}

fn check_shared_index(node: &NodeInfo) -> Option<Finding> {
    node.has_foreign_lock.then(|| {
        let what = "its index lists locks that this user may not read";
        let why = "a rejoin by this user cannot copy them. If one is held, the restarted node grants nothing for the \
                   longest TTL ever used on these nodes (R15)";
        let next = "let this user read and write every lock, or give each application its own --namespace, with its \
                    clients stopped, as under \"Namespaces\" in docs/deployments.md";
        finding(Severity::Warning, "shared-index", what, why, next)
    })
}

fn check_has_replica(node: &NodeInfo) -> Option<Finding> {
    let is_group = node.primary()?.topology != Topology::Standalone;
    (is_group && node.replicas()? == 0).then(|| {
        let why = "no failover is possible, and a restart interrupts locking";
        let next = "attach an empty server as a replica; that erases whatever data the new server has";
        finding(Severity::Warning, "no-replica", "its primary has no replica", why, next)
    })
}

fn check_persistence(node: &NodeInfo) -> Option<Finding> {
    let is_group = node.primary()?.topology != Topology::Standalone;
    (is_group && node.field("aof_enabled")? == "0").then(|| {
        let why = "a primary that restarts before a failover comes back without its leases, and its replicas follow it";
        let next = format!(
            "unless the provider always fails over instead of restarting, on every server of the group, {ENABLE_APPEND_ONLY}"
        );
        finding(Severity::Warning, "persistence", "its primary has no append-only file", why, next)
    })
}

fn check_memory(node: &NodeInfo) -> Option<Finding> {
    let used = node.number("used_memory")?;
    let limit = node.number("maxmemory")?;
    let full = node.eviction_policy()? == "noeviction" && limit > 0 && used >= limit / 10 * 9;
    full.then(|| {
        let why = "a full node refuses to lock";
        let next = "give it more memory without a restart, with CONFIG SET maxmemory and CONFIG REWRITE or in the provider's \
                    console, or move its other data elsewhere";
        finding(Severity::Warning, "memory", "more than 90 % of its memory is used", why, next)
    })
}

fn check_disk_writes(node: &NodeInfo) -> Option<Finding> {
    let snapshots = node.field("rdb_last_bgsave_status")? == "err"
        && node.setting("save").is_none_or(|save| !save.is_empty())
        && node.setting("stop-writes-on-bgsave-error").is_none_or(|stops| stops == "yes");
    let log = node.field("aof_last_write_status").is_some_and(|status| status == "err");
    (snapshots || log).then(|| {
        let next = "see its log: most often the disk is full, or the directory is not writable";
        finding(Severity::Problem, "disk", "cannot write to its disk", "it refuses to lock meanwhile", next)
    })
}

fn check_clock_rate(node: &NodeInfo) -> Option<Finding> {
    let clock = node.clock?;
    Risk::of_clock(clock.drift, clock.error).map(Finding::from)
}

fn check_settings_readable(node: &NodeInfo) -> Option<Finding> {
    // Persistence matters only to a node that votes at once after a restart.
    let trusts_restarts =
        node.inspection.as_ref().ok()?.record.terms.is_some_and(|terms| terms.trusts_restarts);
    (node.config.is_none() && (trusts_restarts || node.eviction_policy().is_none())).then(|| {
        let what = "eviction and persistence are unknown: CONFIG GET is denied";
        let why = "an evicting node can lose locks";
        finding(
            Severity::Unknown,
            "settings",
            what,
            why,
            "check maxmemory-policy manually, or grant +config|get",
        )
    })
}

fn check_version(node: &NodeInfo) -> Option<Finding> {
    let version = node.field("redis_version")?;
    let major: u32 = version.split('.').next()?.parse().ok()?;
    (major < 6).then(|| {
        let why = "redfence needs RESP3, which requires Redis 6 or later";
        finding(Severity::Problem, "version", format!("is Redis {version}"), why, "upgrade the server")
    })
}

fn check_epochs(infos: &[NodeInfo]) -> Option<Finding> {
    let epochs: BTreeMap<_, _> = infos
        .iter()
        .filter_map(|node| Some((node.inspection.as_ref().ok()?.record.epoch?, &node.address)))
        .collect();
    (epochs.len() > 1).then(|| {
        let what = format!("the nodes are in {} epochs", epochs.len());
        let why = "only nodes of one epoch make a quorum for a token (R8)";
        finding(Severity::Warning, "epochs", what, why, "run redfence join")
    })
}

/// The tolerated offset from the median clock. A time service may correct an offset in a single step.
const MAX_OFFSET_SECONDS: f64 = 1.0;

fn check_clock_offsets(infos: &[NodeInfo]) -> Option<Finding> {
    let mut offset: Vec<_> =
        infos.iter().filter_map(|node| Some((node.clock?.offset, &node.address))).collect();
    offset.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    let median = offset.get(offset.len() / 2)?.0;
    let outliers: Vec<_> =
        offset.iter().filter(|(offset, _)| (offset - median).abs() > MAX_OFFSET_SECONDS).collect();
    if outliers.is_empty() {
        return None;
    }
    let named: Vec<_> =
        outliers.iter().map(|(offset, node)| format!("{node} by {:.1} s", offset - median)).collect();
    let what = format!("clocks differ from that of most nodes: {}", named.join(", "));
    let why = "when such a clock is stepped, locks expire early or late (see docs/limitations.md)";
    let next = "let the time service slew the clock, and not step it";
    Some(finding(Severity::Warning, "clocks", what, why, next))
}

/// A single Redis server needs `--allow-weak-quorum`, so it was chosen deliberately.
fn check_cluster_size(quorum: Quorum) -> Option<Finding> {
    let nodes = quorum.nodes();
    nodes.is_multiple_of(2).then(|| {
        let what = format!("{nodes} node(s) tolerate {} failure(s)", quorum.spare());
        let why = "an even number of nodes tolerates no more failures than one node fewer would (R1)";
        finding(Severity::Warning, "size", what, why, "use three or five nodes")
    })
}
