//! `redfence simulate`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::experiment::run_with_progress;
use super::sweep;
use crate::args::{FaultArg, SimulateArgs};
use crate::clock::random_seed;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::nodes::{self, Service};
use crate::output;
use crate::output::note;
use crate::telemetry;
use crate::workload::{Experiment, ExperimentError, Fault, Strategy, Summary};

pub(crate) async fn run(global: &GlobalArgs, args: SimulateArgs) -> Result<Exit, Failure> {
    global.reject_mode("choose the mode with --strategy classic or fenced")?;
    if global.json && args.csv {
        let what = "--json and --csv cannot be used together";
        return Err(Failure::new(Exit::Usage, what).next("omit one of them"));
    }
    telemetry::serve_metrics(global)?;
    if args.sweep {
        return sweep::run(global, args).await;
    }
    let strategy = args.strategy.0;
    let (nodes, cluster) = match members(global, strategy)? {
        Some(members) => (members, None),
        None => nodes::urls_or_embedded(global).await?,
    };
    let mut experiment = Experiment::new(strategy, nodes);
    experiment.workers = args.workers;
    experiment.ops = args.ops;
    experiment.runs = args.runs;
    experiment.memory = args.memory.parse().map_err(|_| ExperimentError::UnknownMemory)?;
    experiment.faults = faults(&args.fault, cluster.is_some());
    // etcd and ZooKeeper raise a TTL that is shorter than a few seconds.
    let min =
        if cluster.is_some() || strategy.is_on_nodes() { Duration::ZERO } else { Duration::from_secs(4) };
    let default = experiment.faults.iter().map(|fault| fault.default_ttl().max(min)).max();
    experiment.ttl = args.ttl.or(default).unwrap_or(experiment.ttl);
    experiment.prefix = global.prefix.clone();
    experiment.allow_weak_quorum = global.allow_weak_quorum;
    experiment.seed = args.seed.unwrap_or_else(random_seed);
    note!(
        "{}: {} workers, {} increments each, {} run(s), seed {}",
        experiment.strategy,
        experiment.workers,
        experiment.ops,
        experiment.runs,
        experiment.seed
    );
    for fault in &experiment.faults {
        note!("  {fault}: {}", fault.help());
    }
    let summary = run_with_progress(&experiment, cluster.as_ref()).await?;
    drop(cluster);
    match (global.json, args.csv) {
        (true, _) => output::json(&summary)?,
        (_, true) => print_csv(&summary),
        _ => print(&summary),
    }
    Ok(if summary.kept_its_promise() { Exit::Ok } else { Exit::LostUpdates })
}

/// The members of etcd or the servers of ZooKeeper, for the strategies that need them.
fn members(global: &GlobalArgs, strategy: Strategy) -> Result<Option<Vec<String>>, Failure> {
    if !matches!(strategy, Strategy::Etcd | Strategy::ZooKeeper) {
        return Ok(None);
    }
    let given = global.backend.as_deref().filter(|backend| crate::parse::postgres_url(backend).is_none());
    let given = given.map(Service::parse).transpose()?;
    match (strategy, given) {
        (Strategy::Etcd, Some(Service::Etcd(members))) => Ok(Some(members)),
        (Strategy::ZooKeeper, Some(Service::ZooKeeper(connect))) => Ok(Some(vec![connect])),
        _ => {
            let what =
                format!("--strategy {strategy} needs the address of its servers: --backend {strategy}://..");
            let next = format!("add --backend {strategy}://HOST:PORT,HOST:PORT,..");
            Err(Failure::new(Exit::Usage, what).next(next))
        }
    }
}

/// Deduplicates the faults, and expands `mix` to those of its faults that these nodes allow.
fn faults(given: &[FaultArg], is_embedded: bool) -> Vec<Fault> {
    let mix = Fault::all().iter().filter(|fault| **fault <= Fault::Delay);
    let mut faults = BTreeSet::new();
    for given in given {
        match given {
            FaultArg::One(fault) => drop(faults.insert(*fault)),
            FaultArg::Mix => {
                faults.extend(mix.clone().filter(|fault| is_embedded || !fault.needs_embedded_nodes()))
            }
        }
    }
    faults.into_iter().collect()
}

/// No value contains a comma or a quote, so none needs escaping.
fn print_csv(summary: &Summary) {
    output::line(
        "run,strategy,fault,workers,ops_per_worker,expected,final,lost,wall_ms,acquisitions,retries,conflicts,\
         fenced_rejections",
    );
    let Summary { strategy, workers, ops_per_worker, expected, .. } = summary;
    let fault = summary.fault.as_deref().unwrap_or_default().replace(',', "+");
    for (number, run) in summary.runs.iter().enumerate() {
        let number = number + 1;
        let lost = run.lost;
        let wall_ms = run.wall_ms;
        let acquisitions = run.acquisitions;
        output::line(format_args!(
            "{number},{strategy},{fault},{workers},{ops_per_worker},{expected},{},{lost},{wall_ms},{acquisitions},{},{},{}",
            run.final_value, run.retries, run.conflicts, run.fenced_rejections
        ));
    }
}

fn print(summary: &Summary) {
    let mut table =
        output::table(&["run", "final", "lost", "time", "acquisitions", "retries", "conflicts", "rejected"]);
    for (number, run) in summary.runs.iter().enumerate() {
        table.add_row([
            (number + 1).to_string(),
            run.final_value.to_string(),
            run.lost.to_string(),
            format!("{} ms", run.wall_ms),
            run.acquisitions.to_string(),
            run.retries.to_string(),
            run.conflicts.to_string(),
            run.fenced_rejections.to_string(),
        ]);
    }
    output::line(table);
    if summary.fault.is_some() {
        output::line(format_args!("faults injected: {}", injected(summary)));
    }
    output::line(format_args!(
        "{}: expected {}, mean final {}, mean lost {} ({} %), {} increments/s, acquired in {} us (p50), {} us (p99)",
        summary.strategy,
        summary.expected,
        summary.mean_final,
        summary.mean_lost,
        summary.mean_lost_pct,
        summary.ops_per_s,
        summary.acquire_us.p50,
        summary.acquire_us.p99
    ));
}

/// How often each fault was injected, over all runs.
fn injected(summary: &Summary) -> String {
    let mut counts = BTreeMap::new();
    for (fault, times) in summary.runs.iter().flat_map(|run| &run.faults_injected) {
        *counts.entry(fault).or_insert(0) += times;
    }
    let each: Vec<_> = counts.into_iter().map(|(fault, times)| format!("{fault} {times}x")).collect();
    match each.is_empty() {
        true => "none: the run was too short; use more --ops".to_owned(),
        false => each.join(", "),
    }
}
