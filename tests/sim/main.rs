//! The deterministic simulation: the real driver and the real Redis client, on simulated hosts,
//! links and clocks.
//!
//! `world` has the hosts and the faults that can be injected, and logs every event. `swarm` derives a
//! configuration and its faults from a seed, and runs it. `checker` then checks the log against the model's
//! invariants and the executable specification. `sweep` runs many seeds and sums their results. `progress`
//! derives a second run from each seed, in which no key expires, and `slow_nodes` a third. Most other modules are
//! scripted tests, built on `harness`. `tests/README.md` explains how to run and replay seeds.

mod amendments;
mod by_owner;
mod checker;
mod deadlines;
mod election;
mod harness;
mod missing_leases;
mod mutants;
mod one_vote;
mod primitives;
mod progress;
mod recovery;
mod reports;
mod retries;
mod roll_call;
mod round_trips;
mod scripted;
mod slow_nodes;
mod swarm;
mod sweep;
mod timeline;
mod trace_export;
mod two_holders;
mod updates;
mod voided_grants;
mod waiters;
mod world;

use std::collections::BTreeMap;
use std::env;
use std::time::Duration;

use redfence_testing::marks::Mark;
use swarm::config::{ClockAccuracy, ExtensionMode, RunConfig, Strategy};
use sweep::{Sweep, report};
use world::env_number;

/// Whether this is the gate's build. Without optimization, a seed takes three times as long.
const IN_GATE: bool = option_env!("REDFENCE_GATE").is_some();

/// The number of seeds in a sweep, unless `REDFENCE_SIM_SEEDS` is set.
const DEFAULT_SEEDS: u64 = if IN_GATE { 150 } else { 20 };

/// Coverage marks that the gate's sweep may miss. `scripted` has a test for each.
const RARE_MARKS: [Mark; 1] = [Mark::QuorumGone];

/// Regression seeds, each with the bug that it found. A seed belongs here only if it fails without the fix.
const PINNED: &[(u64, &str)] = &[
    (91, "a client greeted nodes that belonged to no cluster yet, and did not ask again which one it was"),
    (149, "a request after a pause waited to close the link that its own first try held while connecting"),
    (1084, "the notice of a resent grant did not report that the lease had expired"),
    (1373, "a simulated worker exited between two attempts of its remaining waiters"),
];

fn strategy() -> Strategy {
    match env::var("REDFENCE_SIM_STRATEGY").as_deref() {
        Err(_) | Ok("fenced") => Strategy::Fenced,
        Ok("classic") => Strategy::Classic,
        Ok("none") => Strategy::None,
        Ok(other) => panic!("REDFENCE_SIM_STRATEGY={other}: it is none, classic or fenced"),
    }
}

/// Replays `REDFENCE_SIM_SEED` with `REDFENCE_SIM_STRATEGY`, and prints its last `REDFENCE_SIM_LAST` events.
/// `REDFENCE_SIM_TRACE=FILE` writes them as a trace for the explorer. The default is seed 0, without output.
#[test]
fn one_seed() {
    let requested = env_number("REDFENCE_SIM_SEED");
    let seed = requested.unwrap_or(0);
    let (run, world) = swarm::run_with_world(&RunConfig::new(seed, strategy()));
    write_trace(seed, &run, &world);
    if requested.is_some() {
        eprintln!("{}", report(seed, &run, env_number("REDFENCE_SIM_LAST").unwrap_or(200)));
    }
    assert_eq!(sweep::errors(&run), Vec::<String>::new(), "seed {seed}");
}

/// In this run, an operator breaks a conflict value while one of its leases is valid.
#[test]
fn a_break_of_a_conflict_value_ends_the_protection_of_its_owners() {
    let (run, _) = swarm::run_with_world(&RunConfig::new(8_987, Strategy::Fenced));
    assert_eq!(sweep::errors(&run), Vec::<String>::new());
}

/// Exports the first lock whose history violates a property, or else `counter-0`.
fn write_trace(seed: u64, run: &swarm::Run, world: &world::World) {
    let Some(file) = env::var_os("REDFENCE_SIM_TRACE") else { return };
    let histories = checker::history::histories(&run.entries, world);
    let broken =
        histories.iter().find(|(_, history)| !redfence_proto::redlock::invariants::judge(history).is_empty());
    let lock_name = broken.map_or("counter-0", |(lock_name, _)| lock_name.as_str());
    let lock = run.config.world.lock;
    let options = trace_export::ExportOptions {
        scenario: format!("simulation-{}-{seed}", run.config.strategy),
        description: format!("{lock_name} in the run drawn from seed {seed}"),
        assumptions: vec![
            ("strategy", run.config.strategy.to_string()),
            ("time", format!("TTL {:?}, drift {:?}", lock.ttl, lock.drift)),
            ("clocks", format!("{:?}", run.config.clocks)),
        ],
        lock_name,
        max_entries: env_number("REDFENCE_SIM_LAST").unwrap_or(2_000),
    };
    let trace = trace_export::trace(&run.entries, world, &options);
    let text = serde_json::to_string_pretty(&trace).expect("a trace can be written");
    std::fs::write(&file, text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
}

#[test]
fn seeds_that_once_failed() {
    for (seed, bug) in PINNED {
        // Some seeds show their bug only with a simpler configuration.
        for config in [RunConfig::basic, RunConfig::extended, RunConfig::new] {
            let run = swarm::run(&config(*seed, Strategy::Fenced));
            assert!(sweep::errors(&run).is_empty(), "{bug}\n{}", report(*seed, &run, 60));
        }
    }
}

/// In every run, no update is lost or applied twice, no token repeats, and all workers finish after the
/// faults end. `REDFENCE_SIM_SEEDS` sets the number of seeds, and `REDFENCE_SIM_FROM` the first.
#[test]
fn a_sweep_finds_nothing_wrong_and_reaches_every_coverage_mark() {
    let from = env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let requested: Option<u64> = env_number("REDFENCE_SIM_SEEDS");
    let sweep = Sweep::new(Strategy::Fenced, from..from + requested.unwrap_or(DEFAULT_SEEDS));
    let summary = if requested.is_some() { sweep.with_status_lines() } else { sweep }.run();
    eprintln!("{summary}");
    summary.assert_clean();
    if !IN_GATE && requested.is_none() {
        return; // Too few seeds to reach every mark.
    }
    let mechanism_counts = [
        summary.rounds_by_owner_won,
        summary.leases_revoked,
        summary.entries_copied,
        summary.requests_batched,
    ];
    assert!(!mechanism_counts.contains(&0), "a mechanism never ran");
    assert!(summary.progress.episodes.keys().eq(&progress::Episode::ALL), "an episode never ran");
    let mut missing = summary.missing_marks();
    if requested.is_none() {
        missing.retain(|mark| !RARE_MARKS.contains(mark));
    }
    assert!(missing.is_empty(), "never met: {missing:?}");
}

/// The control for the sweep: the same faults, with a store that checks no tokens.
#[test]
fn without_a_fence_the_same_faults_lose_updates() {
    let seeds = env_number("REDFENCE_SIM_CONTRAST").unwrap_or(60);
    let classic = Sweep::new(Strategy::Classic, 0..seeds).run();
    let none = Sweep::new(Strategy::None, 0..seeds.min(60)).run();
    eprintln!("{classic}\n{none}");
    classic.assert_clean();
    assert!(
        classic.losing_runs > 0 && classic.lost_updates > 0,
        "classic Redlock lost nothing in {seeds} runs"
    );
    assert!(
        none.losing_runs > classic.losing_runs * none.seeds / classic.seeds,
        "no lock at all lost less than Redlock"
    );
}

#[test]
fn the_same_seed_is_the_same_run_to_the_last_event() {
    for seed in 0..8 {
        let run = || swarm::run(&RunConfig::new(seed, Strategy::Fenced));
        let (one, other) = (run(), run());
        let first = one.entries.iter().zip(&other.entries).find(|(one, other)| one != other);
        assert!(one.hash == other.hash && one.entries.len() == other.entries.len(), "seed {seed}: {first:?}");
    }
}

/// A long run under random faults of the links to the nodes. They do not delay writes, so the token check has
/// nothing to reject; `three_thousand_needs_fencing.rs` has partitions that do.
#[test]
fn three_thousand_updates_are_all_applied_under_random_link_faults() {
    use redfence_testing::marks::Mark;
    let mut config = RunConfig::extended(3_000, Strategy::Fenced);
    (config.world.nodes, config.world.workers, config.updates_per_worker, config.lock_count) =
        (5, 3, 1_000, 1);
    (config.world.tick, config.world.latency) = (Duration::from_millis(2), Duration::from_millis(4));
    config.world.lock.ttl = Duration::from_millis(500);
    config.world.lock.node_timeout = Duration::from_millis(120);
    config.think_time = Duration::from_millis(2);
    (config.extension_mode, config.clocks, config.max_drift_ppm, config.pause_rates) =
        (ExtensionMode::Never, ClockAccuracy::WithinDrift, 83_333, Default::default());
    (config.fault_phase, config.max_fault_duration) = (Duration::from_secs(600), Duration::from_millis(800));
    config.faults =
        BTreeMap::from([Mark::LinkCut, Mark::LinkCutOneWay, Mark::LinkHeld].map(|fault| (fault, 0.5)));
    let run = swarm::run(&config);
    let (won, partitions) = (run.findings.locks_won, run.injected.values().sum::<u64>());
    eprintln!(
        "{} updates, {won} locks won, {partitions} partitions and clocks, {:?} simulated",
        run.total, run.simulated
    );
    assert_eq!(sweep::errors(&run), Vec::<String>::new());
    assert!(run.total == 3_000 && partitions > 30, "{} updates, {partitions} partitions", run.total);
}
