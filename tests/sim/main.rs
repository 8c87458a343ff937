//! The deterministic simulation: the real driver and the real Redis client, on simulated hosts,
//! links and clocks.
//!
//! `world` is what can be made to fail, and keeps a log of everything; it knows nothing of chance
//! or of right and wrong. `swarm` draws a whole run from one seed and does it. `judge` looks at the
//! log afterwards: the same rules that judge the model, and whether the machine and the nodes did
//! what `proto` says. `sweep` does many seeds and adds up. `scripted` has runs that are written.
//! `progress` draws a second run from each seed, in which no key expires.
//! `docs/testing.md` explains how to run and to replay.

mod by_owner;
mod counterexamples;
mod deadlines;
mod election;
mod judge;
mod missing_leases;
mod mutants;
mod one_vote;
mod primitives;
mod progress;
mod recovery;
mod reports;
mod retries;
mod round_trips;
mod scripted;
mod stage;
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
use std::str::FromStr;
use std::time::Duration;

use redfence_testing::marks::Mark;
use swarm::draw::{Clocks, Drawn, Holding, Strategy};
use sweep::{Sweep, report};

/// Seeds of the sweep that every test run does.
const QUICK: u64 = 150;

/// Met in few of some hundred runs; `scripted` has a run for each.
const RARE: [Mark; 1] = [Mark::QuorumGone];

/// Seeds that once failed, each with what was found; without the fix they fail still, or they are
/// not here. Run for ever.
const PINNED: &[(u64, &str)] = &[
    (91, "a client greeted nodes that belonged to no cluster yet, and did not ask again which one it was"),
    (149, "a request after a pause waited to close the link that its own first try held while connecting"),
    (1084, "the notice of a resent grant did not report that the lease had expired"),
    (1373, "a simulated worker exited between two attempts of its remaining waiters"),
];

fn number<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

fn strategy() -> Strategy {
    match env::var("REDFENCE_SIM_STRATEGY").as_deref() {
        Err(_) | Ok("fenced") => Strategy::Fenced,
        Ok("classic") => Strategy::Classic,
        Ok("none") => Strategy::None,
        Ok(other) => panic!("REDFENCE_SIM_STRATEGY={other}: it is none, classic or fenced"),
    }
}

/// Replays one run and prints its end: `REDFENCE_SIM_SEED`, and if wanted `REDFENCE_SIM_STRATEGY`
/// and `REDFENCE_SIM_LAST` events. `REDFENCE_SIM_TRACE=FILE` writes these events as a trace for the
/// explorer. Without a seed it has nothing to replay, and does the first one.
#[test]
fn one_seed() {
    let asked = number("REDFENCE_SIM_SEED");
    let seed = asked.unwrap_or(0);
    let (run, world) = swarm::run_with_world(&Drawn::new(seed, strategy()));
    write_trace(seed, &run, &world);
    if asked.is_some() {
        eprintln!("{}", report(seed, &run, number("REDFENCE_SIM_LAST").unwrap_or(200)));
    }
    assert_eq!(sweep::unexcused(&run), Vec::<String>::new(), "seed {seed}");
}

/// The trace of a run in which a property is broken shows the resource concerned.
fn write_trace(seed: u64, run: &swarm::Run, world: &world::World) {
    let Some(file) = env::var_os("REDFENCE_SIM_TRACE") else { return };
    let histories = judge::history::histories(&run.entries, world);
    let broken = histories.iter().find(|(_, history)| !redfence_proto::invariants::judge(history).is_empty());
    let resource = broken.map_or("counter-0", |(resource, _)| resource.as_str());
    let lock = run.drawn.shape.lock;
    let about = trace_export::About {
        scenario: format!("simulation-{}-{seed}", run.drawn.strategy),
        shows: format!("{resource} in the run drawn from seed {seed}"),
        assumptions: vec![
            ("strategy", run.drawn.strategy.to_string()),
            ("time", format!("TTL {:?}, drift {:?}", lock.ttl, lock.drift)),
            ("clocks", format!("{:?}", run.drawn.clocks)),
        ],
        resource,
        last: number("REDFENCE_SIM_LAST").unwrap_or(2_000),
    };
    let trace = trace_export::trace(&run.entries, world, &about);
    let text = serde_json::to_string_pretty(&trace).expect("a trace can be written");
    std::fs::write(&file, text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
}

#[test]
fn seeds_that_once_failed() {
    for (seed, found) in PINNED {
        // Some failed before more was drawn from a seed.
        for drawn in [Drawn::narrow, Drawn::wide, Drawn::new] {
            let run = swarm::run(&drawn(*seed, Strategy::Fenced));
            assert!(sweep::unexcused(&run).is_empty(), "{found}\n{}", report(*seed, &run, 60));
        }
    }
}

/// No update is lost or doubled, no token repeats, all make progress after the heal, in any run;
/// and everything worth meeting was met. `REDFENCE_SIM_SEEDS` makes it longer, `REDFENCE_SIM_FROM`
/// begins elsewhere.
#[test]
fn a_sweep_finds_nothing_wrong_and_meets_every_mark() {
    let from = number("REDFENCE_SIM_FROM").unwrap_or(0);
    let asked: Option<u64> = number("REDFENCE_SIM_SEEDS");
    let sweep = Sweep::new(Strategy::Fenced, from..from + asked.unwrap_or(QUICK));
    let summary = if asked.is_some() { sweep.with_progress() } else { sweep }.run();
    eprintln!("{summary}");
    summary.assert_clean();
    let ran = [summary.promises, summary.revoked, summary.copied, summary.batched];
    assert!(!ran.contains(&0), "a mechanism never ran");
    assert!(summary.progress.episodes.keys().eq(&progress::Episode::ALL), "an episode never ran");
    let mut missing = summary.missing();
    if asked.is_none() {
        missing.retain(|mark| !RARE.contains(mark));
    }
    assert!(missing.is_empty(), "never met: {missing:?}");
}

/// The same faults, with nothing at the memory that checks a token: this is what the fence is for.
#[test]
fn without_a_fence_the_same_faults_lose_updates() {
    let seeds = number("REDFENCE_SIM_CONTRAST").unwrap_or(60);
    let classic = Sweep::new(Strategy::Classic, 0..seeds).run();
    let none = Sweep::new(Strategy::None, 0..seeds.min(60)).run();
    eprintln!("{classic}\n{none}");
    classic.assert_clean();
    assert!(classic.losing_runs > 0 && classic.lost > 0, "classic Redlock lost nothing in {seeds} runs");
    assert!(
        none.losing_runs > classic.losing_runs * none.seeds / classic.seeds,
        "no lock at all lost less than Redlock"
    );
}

#[test]
fn the_same_seed_is_the_same_run_to_the_last_event() {
    for seed in 0..8 {
        let run = || swarm::run(&Drawn::new(seed, Strategy::Fenced));
        let (one, other) = (run(), run());
        let first = one.entries.iter().zip(&other.entries).find(|(one, other)| one != other);
        assert!(one.hash == other.hash && one.entries.len() == other.entries.len(), "seed {seed}: {first:?}");
    }
}

/// Three workers, a thousand updates each, under injected partitions: exactly 3000.
#[test]
fn three_thousand_updates_under_partitions_are_three_thousand() {
    use redfence_testing::marks::Mark;
    let mut drawn = Drawn::wide(3_000, Strategy::Fenced);
    (drawn.shape.nodes, drawn.shape.workers, drawn.ops, drawn.resources) = (5, 3, 1_000, 1);
    (drawn.shape.tick, drawn.shape.latency) = (Duration::from_millis(2), Duration::from_millis(4));
    drawn.shape.lock.ttl = Duration::from_millis(500);
    drawn.shape.lock.node_timeout = Duration::from_millis(120);
    drawn.thinking = Duration::from_millis(2);
    (drawn.holding, drawn.clocks, drawn.ppm, drawn.odds) =
        (Holding::Plain, Clocks::WithinDrift, 4_000, Default::default());
    (drawn.trouble, drawn.longest) = (Duration::from_secs(600), Duration::from_millis(800));
    drawn.faults =
        BTreeMap::from([Mark::LinkCut, Mark::LinkCutOneWay, Mark::LinkHeld].map(|fault| (fault, 0.5)));
    let run = swarm::run(&drawn);
    let (won, cuts) = (run.findings.won, run.made.values().sum::<u64>());
    eprintln!(
        "{} updates, {won} locks won, {cuts} partitions and clocks, {:?} simulated",
        run.total, run.simulated
    );
    assert_eq!(sweep::unexcused(&run), Vec::<String>::new());
    assert!(run.total == 3_000 && cuts > 30, "{} updates, {cuts} partitions", run.total);
}
