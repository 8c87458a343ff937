//! The second run of every seed, whose TTLs are so long that no key expires.
//!
//! `episodes` injects faults, `moves` copies servers, and `property` checks progress once the faults have
//! stopped. `minority` then checks it with nodes that stay down. The checker finally verifies the log. Clocks are exact and no client dies, so it tolerates nothing.

mod deployment;
mod episodes;
mod minority;
mod moves;
mod property;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use redfence_proto::mutant::Mutants;

use crate::checker;
use deployment::Deployment;
pub(crate) use episodes::Episode;

/// A finished run.
pub(crate) struct Run {
    pub(crate) errors: Vec<String>,
    pub(crate) totals: Totals,
    pub(crate) hash: u64,
    /// The settings and the end of the log.
    tail: String,
}

/// The statistics of one or more runs.
#[derive(Default)]
pub(crate) struct Totals {
    pub(crate) episodes: BTreeMap<Episode, u64>,
    /// Released locks that were granted again.
    granted: u64,
    /// Locks that stayed blocked because a release never reached the copy of a server.
    unreleased: u64,
    /// The longest time from the end of the faults to a change of epoch.
    last_epoch: Duration,
    /// The longest wait for a released lock.
    last_grant: Duration,
    /// Runs in which a minority stayed down.
    pub(crate) minorities: u64,
    /// The longest time for which a free lock then had waiters, in turns.
    longest_vacancy: f64,
}

pub(crate) fn run(seed: u64, mutants: Mutants) -> Run {
    let mut deployment = Deployment::new(seed, mutants);
    let mut totals = Totals::default();
    let episodes = Episode::draw(seed, &mut deployment.rng);
    for episode in &episodes {
        *totals.episodes.entry(*episode).or_default() += 1;
        episode.run(&mut deployment);
    }
    let mut stalls = property::check(&mut deployment, &mut totals);
    if stalls.is_empty() {
        stalls.extend(minority::check(&mut deployment, &mut totals));
    }
    let world = &deployment.harness.world;
    let (hash, tail) = (world.log.hash(), format!("{:?}\n{episodes:?}\n{}", world.config, world.tail()));
    let mut errors = checker::check(&world.log.take(), world).errors();
    errors.extend(stalls);
    Run { errors, totals, hash, tail }
}

/// The command that repeats a run.
pub(crate) fn replay_command(seed: u64) -> String {
    format!("replay: REDFENCE_SIM_SEED={seed} cargo test --test sim -- one_progress_run --nocapture")
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.tail)?;
        self.errors.iter().try_for_each(|error| writeln!(f, "WRONG: {error}"))
    }
}

impl Totals {
    pub(crate) fn add(&mut self, other: &Self) {
        for (episode, count) in &other.episodes {
            *self.episodes.entry(*episode).or_default() += count;
        }
        self.unreleased += other.unreleased;
        self.granted += other.granted;
        self.last_epoch = self.last_epoch.max(other.last_epoch);
        self.last_grant = self.last_grant.max(other.last_grant);
        self.minorities += other.minorities;
        self.longest_vacancy = self.longest_vacancy.max(other.longest_vacancy);
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { episodes, granted, unreleased, last_epoch, last_grant, minorities, longest_vacancy } =
            self;
        writeln!(f, "  progress runs: {episodes:?}")?;
        writeln!(f, "    epochs settled within {last_epoch:.1?}")?;
        writeln!(
            f,
            "    with a minority down in {minorities} runs, a free lock had waiters for at most {longest_vacancy:.1} turns"
        )?;
        writeln!(
            f,
            "    {granted} released locks were granted within {last_grant:.1?}; {unreleased} were released only at an original"
        )
    }
}

/// Replays `REDFENCE_SIM_SEED` and prints its last `REDFENCE_SIM_LAST` events.
#[test]
fn one_progress_run() {
    let requested = crate::env_number("REDFENCE_SIM_SEED");
    let run = run(requested.unwrap_or(0), Mutants::NONE);
    if requested.is_some() {
        eprintln!("{run}{}", run.totals);
    }
    assert_eq!(run.errors, Vec::<String>::new());
}

#[test]
fn rare_progress_runs() {
    for seed in episodes::RARE_SEEDS {
        assert_eq!(run(seed, Mutants::NONE).errors, Vec::<String>::new(), "{}", replay_command(seed));
    }
}

#[test]
fn the_originals_of_a_moved_cluster_grant_nothing_to_a_stale_host() {
    let run = run(7, Mutants::NONE);
    assert!(run.totals.episodes.contains_key(&Episode::StaleHost));
    assert_eq!(run.errors, Vec::<String>::new(), "{}", replay_command(7));
}

#[test]
fn a_seed_determines_its_progress_run() {
    for seed in 0..3 {
        assert_eq!(run(seed, Mutants::NONE).hash, run(seed, Mutants::NONE).hash, "seed {seed}");
    }
}

/// Takes `REDFENCE_SIM_FROM` and `REDFENCE_SIM_SEEDS`, as the whole sweep does.
#[test]
#[ignore = "a part of the sweep; run it alone to cover more seeds"]
fn only_progress_runs() {
    let from = crate::env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = from..from + crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(crate::DEFAULT_SEEDS);
    let (mut totals, mut failed) = (Totals::default(), Vec::new());
    for seed in seeds {
        let run = run(seed, Mutants::NONE);
        totals.add(&run.totals);
        if let Some(error) = run.errors.first() {
            eprintln!("seed {seed}, {:?}: {error}", run.totals.episodes.keys());
            failed.push(seed);
        }
    }
    eprintln!("{totals}");
    assert!(failed.is_empty(), "seeds that failed: {failed:?}\n{}", replay_command(failed[0]));
}
