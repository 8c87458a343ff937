//! `redfence doctor`: reports problems, their consequences and their fixes. It repairs nothing.
//!
//! `node_info` queries Redis nodes, `rules` checks the results, and `test_lock` acquires a lock. `members`
//! checks etcd and ZooKeeper, `postgres` PostgreSQL, `failover` Sentinel and Cluster, and `store` shared
//! memory.

mod built_in;
mod deployment;
mod failover;
mod finding;
mod members;
mod node_info;
mod node_row;
mod postgres;
mod rules;
mod store;
mod test_lock;

use std::time::Duration;

use clap::Args;
use redfence::lock::DEFAULT_TTL;
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, ModeArg};
use crate::nodes::Service;
use crate::parse::{RUN_TTL, duration, duration_text, ttl};
use crate::{nodes, output};
use deployment::Deployment;
use finding::{Finding, Severity};
use node_row::{NodeRow, millis};
use rules::Requirements;
use test_lock::TestLockResult;

const SCHEMA: &str = "redfence.doctor/1";

/// The shortest wait for the answer to a diagnostic query. `--node-timeout` can lengthen it.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  redfence doctor --ttl 30s
  redfence doctor --store redis://10.0.0.4:6379
  redfence doctor --json | jq -r '.findings[].next'

Exit codes: 0 no findings, 1 warnings, 2 problems. It acquires and releases a lock of its own, named \
redfence-doctor, and changes nothing else. It takes no lock on the nodes of an older release, which that would \
convert.")]
pub(crate) struct DoctorArgs {
    #[arg(long, value_parser = ttl, default_value = duration_text(DEFAULT_TTL), help = format!(
        "The shortest TTL that your locks use: the nodes must be fast enough for it, and it must outlast a \
         failover. Locks have the same default, except that redfence run uses {RUN_TTL}"
    ))]
    ttl: Duration,
    /// How long to watch the clocks of the nodes.
    #[arg(long, value_parser = duration, default_value = "2s", value_name = "DURATION")]
    watch: Duration,
    /// Also check this store: sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB. Without nodes, check
    /// only the store. With a PostgreSQL --backend, that database is checked unless this is in-process.
    #[arg(long, env = "REDFENCE_STORE", hide_env_values = true, value_name = "URL")]
    store: Option<String>,
    /// Prefix of the store's keys in a Redis server.
    #[arg(long, default_value = crate::store::REDIS_PREFIX, value_name = "TEXT", requires = "store")]
    redis_prefix: String,
    /// Report a problem if the Redis nodes or the PostgreSQL database were never used for locks or have lost their
    /// data, or if the store that --store names does not exist. For monitoring.
    #[arg(long)]
    pub(crate) require_existing: bool,
}

#[derive(Debug, Serialize)]
struct Diagnosis<'a> {
    schema: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    deployment: Option<Deployment>,
    nodes: Vec<NodeRow<'a>>,
    /// The total time to acquire, extend and release the test lock.
    trial_ms: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<store::Summary>,
    /// Facts that need no action.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    findings: &'a [Finding],
}

pub(crate) async fn run(global: &GlobalArgs, args: DoctorArgs) -> Result<Exit, Failure> {
    let has_locks = global.nodes.is_some() || global.backend.is_some();
    let store_url = args.store.as_deref().filter(|url| !url.is_empty());
    let (store, store_findings) = match store_url.filter(|url| !has_locks || *url != "in-process") {
        Some(url) => store::check(global, url, &args.redis_prefix, args.require_existing).await?,
        None => (None, Vec::new()),
    };
    if store_url.is_some() && !has_locks {
        let findings = &store_findings;
        return report(
            global,
            &Diagnosis {
                schema: SCHEMA,
                deployment: None,
                nodes: Vec::new(),
                trial_ms: None,
                store,
                notes: Vec::new(),
                findings,
            },
        );
    }
    // Redis nodes record the longest TTL granted, which sets the length of a quarantine.
    let ttl = if global.backend.is_some() { args.ttl } else { args.ttl.min(global.node_timeout * 2) };
    // A join would hide the problems to diagnose, and a conversion would stop older clients.
    let locks = nodes::client_with(global, |builder| builder.auto_join(false).upgrade_nodes(false).ttl(ttl))?;
    if let Some(server) = postgres::inspect(&locks).await {
        let missing = (args.require_existing && server.is_new())
            .then(|| finding::missing("this database has no lock tables"));
        // A test lock would create the missing tables.
        let test_lock =
            if missing.is_some() { TestLockResult::default() } else { test_lock::run(&locks, ttl).await };
        locks.drain(nodes::drain_timeout(global)).await;
        let (store, store_findings) = match store_url.is_none() && server.replication().is_some() {
            true => store::check_default(global).await?,
            false => (store, store_findings),
        };
        let findings =
            &[Vec::from_iter(missing), test_lock.add_failure(server.findings()), store_findings].concat();
        let deployment = server.replication().map(Deployment::of_postgres);
        let nodes = vec![server.row()];
        let trial_ms = test_lock.elapsed.map(millis);
        let notes = server.note().into_iter().collect();
        return report(
            global,
            &Diagnosis { schema: SCHEMA, deployment, nodes, trial_ms, store, notes, findings },
        );
    }
    locks.admin().connect(locks.quorum().all()).await;
    let inspections = locks.inspect(test_lock::NAME).await?;
    let outage = rules::outage(&inspections);
    let availability = inspections.availability();
    let are_new = rules::are_new(&inspections);
    let timeout = global.node_timeout.max(MIN_TIMEOUT);
    let is_current = inspections.count(|node| node.as_ref().is_ok_and(|node| node.older_format)) == 0;
    let index = node_info::index_key(global)?;
    let collecting = node_info::collect(inspections, &locks, index.as_deref(), args.watch, timeout);
    let node_infos =
        output::with_wait_notice("probing the nodes and measuring their clocks", collecting).await;
    let test_lock = if is_current { test_lock::run(&locks, ttl).await } else { TestLockResult::default() };
    locks.drain(nodes::drain_timeout(global)).await;
    let may_upgrade = !global.no_upgrade_nodes || global.mode() == ModeArg::Classic;
    let requirements = Requirements { quorum: locks.quorum(), ttl: args.ttl, may_upgrade };
    let members = match &global.backend {
        Some(backend) => members::collect(&locks, &Service::parse(backend)?, timeout).await,
        None => Vec::new(),
    };
    let mut findings = match members.is_empty() {
        true => rules::check(&node_infos, &test_lock, &requirements, availability),
        false => members::check(&members),
    };
    findings.extend(outage);
    findings.extend(node_infos.iter().flat_map(|node| failover::check(node, args.ttl)));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let mut findings = test_lock.add_failure(findings);
    let mut notes = Vec::new();
    if are_new {
        findings.retain(|finding| finding.check != "empty");
    }
    if are_new && args.require_existing {
        findings.insert(0, finding::missing("the nodes are new, or have all lost their data"));
    } else if are_new {
        notes.push(
            "the nodes are new, so no test lock was acquired; the first client or redfence join starts them"
                .to_owned(),
        );
    }
    let is_built_in = built_in::is_used(global, &node_infos);
    if is_built_in {
        findings.retain(built_in::applies);
        notes.push(built_in::NOTE.to_owned());
        if store.is_none() {
            notes.extend(store::note_on_shared(global, &args.redis_prefix).await);
        }
    }
    findings.extend(store_findings);
    findings.extend(built_in::check_version(global));
    let rows = if members.is_empty() {
        node_infos.iter().map(NodeRow::of).collect()
    } else {
        members.iter().map(NodeRow::of_member).collect()
    };
    let diagnosis = Diagnosis {
        schema: SCHEMA,
        deployment: if is_built_in { None } else { Deployment::of(locks.backend_name(), &node_infos) },
        store,
        nodes: rows,
        trial_ms: test_lock.elapsed.map(millis),
        notes,
        findings: &findings,
    };
    report(global, &diagnosis)
}

fn report(global: &GlobalArgs, diagnosis: &Diagnosis<'_>) -> Result<Exit, Failure> {
    match global.json {
        true => output::json(diagnosis)?,
        false => print(diagnosis),
    }
    Ok(match diagnosis.findings.iter().map(|finding| finding.severity).max() {
        None => Exit::Ok,
        Some(Severity::Problem) => Exit::Command(2),
        Some(Severity::Unknown | Severity::Warning) => Exit::Command(1),
    })
}

fn print(diagnosis: &Diagnosis<'_>) {
    let mut table = output::table(&["node", "server", "persistence", "round trip", "clock ahead", "votes"]);
    table.set_content_arrangement(comfy_table::ContentArrangement::Disabled);
    for node in &diagnosis.nodes {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let votes = node.votes.map(|votes| if votes { "yes" } else { "no" }.to_owned());
        table.add_row([
            node.primary.map_or(node.node.to_owned(), |primary| format!("{} ({primary})", node.node)),
            or_dash(node.server.clone()),
            or_dash(node.persistence.clone()),
            or_dash(node.round_trip_ms.map(|time| format!("{time} ms"))),
            or_dash(node.clock_ahead_ms.map(|time| format!("{time} ms"))),
            or_dash(votes),
        ]);
    }
    if !diagnosis.nodes.is_empty() {
        output::line(table);
    }
    if let Some(deployment) = diagnosis.deployment {
        output::line(deployment);
    }
    if let Some(store) = &diagnosis.store {
        output::line(format_args!("store: {}", store.name));
        for note in &store.notes {
            output::line(format_args!("  {note}"));
        }
    }
    if let Some(elapsed) = diagnosis.trial_ms {
        output::line(format_args!("a lock was acquired, extended and released in {elapsed} ms"));
    }
    for note in &diagnosis.notes {
        output::line(format_args!("note: {note}"));
    }
    for finding in diagnosis.findings {
        let Finding { severity, nodes, what, why, next, .. } = finding;
        let at = if nodes.is_empty() { String::new() } else { format!("{}: ", nodes.join(", ")) };
        output::line(format_args!("\n{severity}: {at}{what}\n  why: {why}\n  next: {next}"));
    }
    if diagnosis.findings.is_empty() {
        output::line("no problems found");
    } else if diagnosis.findings.iter().any(|finding| finding.why.contains(" (R")) {
        output::line("\nR1 and so on are the rules in proto/safety.md");
    }
}
