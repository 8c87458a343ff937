//! The checks for Redis nodes. Rule numbers refer to `docs/safety.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redfence::lock::report::{NodeError, Report};
use redfence::lock::risk::Risk;
use redfence::lock::{Availability, Inspection, Topology};
use redfence_proto::Quorum;

use super::facts::Facts;
use super::finding::{Finding, Severity, finding};
use super::trial::Trial;
use crate::remedy;

/// The client settings that the nodes are checked against.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) quorum: Quorum,
    pub(super) ttl: Duration,
    /// Whether other commands with these settings can use the nodes of an older release.
    pub(super) may_upgrade: bool,
}

/// Merges identical findings from several nodes into one.
#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, at: Option<&Facts>, finding: Finding) {
        let node = at.map(|facts| facts.address.clone());
        let same = |other: &&mut Finding| other.check == finding.check && other.what == finding.what;
        match self.0.iter_mut().find(same) {
            Some(known) => known.nodes.extend(node),
            None => self.0.push(Finding { nodes: node.into_iter().collect(), ..finding }),
        }
    }
}

pub(super) fn judge(
    facts: &[Facts],
    trial: &Trial,
    wanted: &Wanted,
    availability: Option<Availability>,
) -> Vec<Finding> {
    let mut findings = Findings::default();
    for node in facts {
        let rules = [usable, format, speed];
        rules
            .iter()
            .filter_map(|rule| rule(node, wanted))
            .for_each(|finding| findings.add(Some(node), finding));
        if let Some(finding) = votes(node, availability) {
            findings.add(Some(node), finding);
        }
        if let Ok(seen) = &node.seen {
            let trusts_restarts = seen.record.terms.is_some_and(|terms| terms.trusts_restarts);
            let risks = seen.server.iter().flat_map(|server| node.risks(server, trusts_restarts));
            risks.for_each(|risk| findings.add(Some(node), risk.into()));
            let rules = [
                restarts_seen,
                index,
                shared_index,
                no_replica,
                volatile,
                memory,
                snapshots,
                clock_rate,
                settings,
                version,
            ];
            rules.iter().filter_map(|rule| rule(node)).for_each(|finding| findings.add(Some(node), finding));
        }
    }
    if !wanted.quorum.is_reached_by(facts.iter().filter(|node| node.seen.is_ok()).count()) {
        for finding in findings.0.iter_mut().filter(|it| matches!(it.check, "unusable" | "unreachable")) {
            finding.why = "too few nodes can be used, so no lock can be acquired";
        }
    }
    let together = [epochs(facts), clocks(facts), size(wanted.quorum)];
    together.into_iter().flatten().for_each(|finding| findings.add(None, finding));
    // A bootstrap needs all nodes, so the failed nodes already explain why the others do not vote.
    let votes = facts.iter().filter(|node| node.seen.as_ref().is_ok_and(|seen| seen.record.epoch.is_some()));
    if !wanted.quorum.is_reached_by(votes.count()) && facts.iter().any(|node| node.seen.is_err()) {
        findings.0.retain(|finding| !matches!(finding.check, "empty" | "joining"));
    }
    let known: BTreeSet<_> = findings.0.iter().flat_map(|finding| finding.nodes.clone()).collect();
    // Report a server that is listed twice under only one of its addresses.
    let is_twin = |error: &NodeError| matches!(error, NodeError::SameServer(_));
    let twins = facts.iter().any(|node| node.seen.as_ref().is_err_and(is_twin));
    let is_told = |address: &String, error| known.contains(address) || (twins && is_twin(error));
    for (address, error) in trial.refusals.iter().filter(|(address, error)| !is_told(address, error)) {
        let node = facts.iter().find(|node| node.address == *address);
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

fn usable(node: &Facts, _: &Wanted) -> Option<Finding> {
    let error = node.seen.as_ref().err()?;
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

fn format(node: &Facts, wanted: &Wanted) -> Option<Finding> {
    let what = "written by a release before 0.4.0, so no test lock was acquired";
    let (severity, why, next) = match wanted.may_upgrade {
        true => (
            Severity::Warning,
            "the first write of this release converts the node, or fails while a client of 0.3.0 holds a lock. \
             After the conversion, tokens continue and held locks stay taken, but older clients can no longer acquire or extend a lock",
            "stop the older clients and run redfence join; --no-upgrade-nodes prevents the conversion until then",
        ),
        false => (
            Severity::Problem,
            "--no-upgrade-nodes forbids the conversion, so this client cannot use the node",
            remedy::ALLOW_UPGRADE,
        ),
    };
    node.seen.as_ref().ok()?.older_format.then(|| finding(severity, "older-format", what, why, next))
}

fn speed(node: &Facts, wanted: &Wanted) -> Option<Finding> {
    let round_trip = node.round_trip()?;
    // The TTL must leave time for a probe, a grant, a confirm round, and the retry of a lost extension.
    (round_trip * 10 > wanted.ttl).then(|| {
        let what = format!("a round trip takes {round_trip:.1?}, and the TTL is {:?}", wanted.ttl);
        let why = "node latency is subtracted from the validity of a lock (R3)";
        finding(Severity::Warning, "slow", what, why, "use a longer TTL, or find out why the node is slow")
    })
}

fn votes(node: &Facts, availability: Option<Availability>) -> Option<Finding> {
    let seen = node.seen.as_ref().ok()?;
    let has_rejoined = seen.record.epoch.is_some();
    let what = remedy::no_grants(has_rejoined, seen.rejoin_in?, availability);
    let (check, why) = match has_rejoined {
        true => (
            "quarantine",
            "a majority restarted together, and may have forgotten locks that are still held (R15)",
        ),
        false => (
            if seen.rejoining { "joining" } else { "empty" },
            "it is new, has restarted or has lost its data, and must not issue a token twice (R10)",
        ),
    };
    Some(finding(Severity::Warning, check, what, why, remedy::next(availability)))
}

/// Whether every node answers, and none has a trace of an earlier client.
pub(super) fn are_new(seen: &Report<Result<Inspection, NodeError>>) -> bool {
    let is_new = |node: &Inspection| {
        node.record.epoch.is_none()
            && node.record.high.is_none()
            && node.rejoin_in == Some(Duration::ZERO)
            && !node.rejoining
    };
    seen.iter().all(|node| node.answer.as_ref().is_ok_and(is_new)) && !remedy::is_blocked(seen.availability())
}

/// Reports that no quorum votes, unless the nodes are merely new.
pub(super) fn outage(seen: &Report<Result<Inspection, NodeError>>) -> Option<Finding> {
    let nodes = || seen.iter().filter_map(|node| node.answer.as_ref().ok());
    let used = nodes().any(|node| node.record.high.is_some() || node.rejoin_in > Some(Duration::ZERO));
    // Nodes that are down have findings of their own.
    let explained = !Quorum::of(seen.len()).is_reached_by(nodes().count());
    let what = format!("no quorum votes: {}", seen.advice().filter(|_| used && !explained)?);
    let next = remedy::next(seen.availability());
    Some(finding(Severity::Problem, "quorum", what, "no lock can be acquired now", next))
}

fn restarts_seen(node: &Facts) -> Option<Finding> {
    let why = "after a restart it votes even if it lost data, so a token can repeat (R10); a single \
               node keeps its tokens above its clock instead, if scripts may call TIME";
    let next = "grant INFO to this user: ACL SETUSER NAME +info";
    let unseen = !node.seen.as_ref().ok()?.restarts_seen;
    unseen.then(|| {
        finding(Severity::Warning, "restarts", "its restarts cannot be seen: INFO is denied", why, next)
    })
}

fn index(node: &Facts) -> Option<Finding> {
    (!node.denied.is_empty()).then(|| {
        let what = format!("it cannot keep the index of leases: this user may not run {}", node.denied.join(", "));
        let why = "held locks are then not copied to a node that restarts, which stays in quarantine for their TTL \
                   instead (R15)";
        let next = "grant the sorted-set commands: ACL SETUSER NAME +zadd +zrem +zrank +zrange";
        finding(Severity::Warning, "index", what, why, next)
    })
}

fn shared_index(node: &Facts) -> Option<Finding> {
    node.has_foreign_lock.then(|| {
        let what = "its index lists locks that this user may not read";
        let why = "a rejoin by this user cannot copy them. If one is held, the restarted node grants nothing for the \
                   longest TTL ever used on these nodes (R15)";
        let next = "give each application its own --namespace, or let this user read and write every lock";
        finding(Severity::Warning, "shared-index", what, why, next)
    })
}

fn no_replica(node: &Facts) -> Option<Finding> {
    let is_group = node.primary()?.topology != Topology::Standalone;
    (is_group && node.replicas()? == 0).then(|| {
        let why = "no failover is possible, and a restart interrupts locking";
        finding(Severity::Warning, "no-replica", "its primary has no replica", why, "attach a replica")
    })
}

fn volatile(node: &Facts) -> Option<Finding> {
    let is_group = node.primary()?.topology != Topology::Standalone;
    (is_group && node.field("aof_enabled")? == "0").then(|| {
        let why = "a primary that restarts before a failover comes back without its leases, and its replicas follow it";
        finding(Severity::Warning, "persistence", "its primary has no append-only file", why, "set appendonly yes on every server")
    })
}

fn memory(node: &Facts) -> Option<Finding> {
    let (used, limit) = (node.number("used_memory")?, node.number("maxmemory")?);
    let full = node.eviction_policy()? == "noeviction" && limit > 0 && used >= limit / 10 * 9;
    full.then(|| {
        let why = "a full node refuses to lock";
        let next = "give it more memory (CONFIG SET maxmemory), or use the node for locks alone";
        finding(Severity::Warning, "memory", "more than 90 % of its memory is used", why, next)
    })
}

fn snapshots(node: &Facts) -> Option<Finding> {
    let snapshots = node.field("rdb_last_bgsave_status")? == "err"
        && node.setting("save").is_none_or(|save| !save.is_empty())
        && node.setting("stop-writes-on-bgsave-error").is_none_or(|stops| stops == "yes");
    let log = node.field("aof_last_write_status").is_some_and(|status| status == "err");
    (snapshots || log).then(|| {
        let next = "see its log: most often the disk is full, or the directory is not writable";
        finding(Severity::Problem, "disk", "cannot write to its disk", "it refuses to lock meanwhile", next)
    })
}

fn clock_rate(node: &Facts) -> Option<Finding> {
    let clock = node.clock?;
    Risk::of_clock(clock.faster, clock.error).map(Finding::from)
}

fn settings(node: &Facts) -> Option<Finding> {
    // Persistence matters only to a node that votes at once after a restart.
    let trusts = node.seen.as_ref().ok()?.record.terms.is_some_and(|terms| terms.trusts_restarts);
    (node.config.is_none() && (trusts || node.eviction_policy().is_none())).then(|| {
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

fn version(node: &Facts) -> Option<Finding> {
    let version = node.field("redis_version")?;
    let major: u32 = version.split('.').next()?.parse().ok()?;
    (major < 6).then(|| {
        let why = "redfence needs RESP3, which requires Redis 6 or later";
        finding(Severity::Problem, "version", format!("is Redis {version}"), why, "upgrade the server")
    })
}

fn epochs(facts: &[Facts]) -> Option<Finding> {
    let epochs: BTreeMap<_, _> = facts
        .iter()
        .filter_map(|node| Some((node.seen.as_ref().ok()?.record.epoch?, &node.address)))
        .collect();
    (epochs.len() > 1).then(|| {
        let what = format!("the nodes are in {} epochs", epochs.len());
        let why = "only nodes of one epoch make a quorum for a token (R8)";
        finding(Severity::Warning, "epochs", what, why, "run redfence join")
    })
}

/// The tolerated offset from the median clock. A time service may correct an offset in a single step.
const SKEW: f64 = 1.0;

fn clocks(facts: &[Facts]) -> Option<Finding> {
    let mut ahead: Vec<_> =
        facts.iter().filter_map(|node| Some((node.clock?.ahead, &node.address))).collect();
    ahead.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    let median = ahead.get(ahead.len() / 2)?.0;
    let off: Vec<_> = ahead.iter().filter(|(ahead, _)| (ahead - median).abs() > SKEW).collect();
    if off.is_empty() {
        return None;
    }
    let named: Vec<_> =
        off.iter().map(|(ahead, node)| format!("{node} by {:.1} s", ahead - median)).collect();
    let what = format!("clocks differ from that of most nodes: {}", named.join(", "));
    let why = "when such a clock is stepped, locks expire early or late (see docs/limitations.md)";
    let next =
        "let the time service slew the clock, by at most 0.5% (chrony: maxslewrate 1000), and not step it";
    Some(finding(Severity::Warning, "clocks", what, why, next))
}

/// A single Redis server needs `--allow-weak-quorum`, so it was chosen deliberately.
fn size(quorum: Quorum) -> Option<Finding> {
    let nodes = quorum.nodes();
    nodes.is_multiple_of(2).then(|| {
        let what = format!("{nodes} node(s) tolerate {} failure(s)", quorum.spare());
        let why = "an even number of nodes tolerates no more failures than one node fewer would (R1)";
        finding(Severity::Warning, "size", what, why, "use three or five nodes")
    })
}
