//! Runs many seeds in parallel, and sums their results.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::io::{IsTerminal, Write as _};
use std::num::NonZero;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use redfence_proto::mutant::Mutants;
use redfence_testing::marks::Mark;

use crate::swarm::Run;
use crate::swarm::config::{RunConfig, Strategy};
use crate::timeline::MUTUAL_EXCLUSION;
use crate::{progress, slow_nodes};

/// Entries of the log that a failure prints.
const REPORTED_ENTRIES: usize = 60;

pub(crate) struct Sweep {
    strategy: Strategy,
    seeds: Range<u64>,
    fail_fast: bool,
    prints_status: bool,
    mutants: Mutants,
}

/// The summed results of a sweep.
#[derive(Default)]
pub(crate) struct Summary {
    strategy: Option<Strategy>,
    pub(crate) seeds: u64,
    simulated: Duration,
    wall_time: Duration,
    /// The duration, and the seed of that run.
    slowest_recovery: (Duration, u64),
    pub(crate) updates: u64,
    locks_won: u64,
    pub(crate) rounds_by_owner_won: u64,
    pub(crate) leases_revoked: u64,
    pub(crate) entries_copied: u64,
    pub(crate) requests_batched: u64,
    replies_checked: u64,
    inputs_replayed: u64,
    faults: BTreeMap<Mark, u64>,
    /// For each coverage mark, the number of runs that reached it.
    pub(crate) marks: BTreeMap<Mark, u64>,
    /// The number of runs with a tolerated violation, by property and reason.
    tolerated_runs: BTreeMap<(&'static str, &'static str), u64>,
    /// The number of runs in which such a violation would have been tolerated.
    tolerable_runs: BTreeMap<(&'static str, &'static str), u64>,
    /// For each set of violated assumptions: the number of runs, and how many of them lost updates.
    runs_by_assumptions: BTreeMap<String, (u64, u64)>,
    /// The number of runs that lost updates.
    pub(crate) losing_runs: u64,
    pub(crate) lost_updates: i64,
    pub(crate) progress: progress::Totals,
    /// The report of each failed seed.
    pub(crate) failures: BTreeMap<u64, String>,
}

impl Sweep {
    pub(crate) fn new(strategy: Strategy, seeds: Range<u64>) -> Self {
        Self { strategy, seeds, fail_fast: false, prints_status: false, mutants: Mutants::NONE }
    }

    pub(crate) fn with_mutants(mut self, mutants: Mutants) -> Self {
        self.mutants = mutants;
        self
    }

    pub(crate) fn fail_fast(mut self) -> Self {
        self.fail_fast = true;
        self
    }

    /// Prints a status line every 100 seeds.
    pub(crate) fn with_status_lines(mut self) -> Self {
        self.prints_status = true;
        self
    }

    pub(crate) fn run(self) -> Summary {
        let started_at = now();
        let next = AtomicU64::new(self.seeds.start);
        let summary = Mutex::new(Summary { strategy: Some(self.strategy), ..Summary::default() });
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= self.seeds.end {
                            return;
                        }
                        let failed = self.run_seed(seed, &summary);
                        if failed.is_some() && self.fail_fast {
                            next.store(self.seeds.end, Ordering::Relaxed);
                        }
                        if self.prints_status {
                            lock(&summary).print_status(started_at, &self.seeds);
                        }
                        if let Some(replay) = failed.filter(|_| self.prints_status) {
                            eprintln!("failed; {replay}");
                        }
                    }
                });
            }
        });
        let mut summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
        summary.wall_time = started_at.elapsed();
        summary
    }

    /// Runs one seed. If it fails, returns the command that replays it.
    fn run_seed(&self, seed: u64, summary: &Mutex<Summary>) -> Option<String> {
        let mut config = RunConfig::new(seed, self.strategy);
        config.world.lock.mutants = self.mutants;
        // A panic, in this code or in turmoil, is reported with its seed like any other failure.
        let run = std::panic::catch_unwind(|| crate::swarm::run(&config));
        let progress_run = (self.strategy == Strategy::Fenced)
            .then(|| std::panic::catch_unwind(|| progress::run(seed, self.mutants)));
        let slow_run = (self.strategy == Strategy::Fenced)
            .then(|| std::panic::catch_unwind(|| slow_nodes::run(seed, self.mutants)));
        let mut summary = lock(summary);
        match run {
            Ok(run) => summary.add(seed, &run),
            Err(panic) => {
                let text =
                    format!("{}{config}\n{}", panic_message(&*panic), replay_command(seed, self.strategy));
                summary.failures.insert(seed, text);
            }
        }
        let failure = progress_run.and_then(|progress_run| match progress_run {
            Ok(run) => {
                summary.progress.add(&run.totals);
                (!run.errors.is_empty()).then(|| run.to_string())
            }
            Err(panic) => Some(panic_message(&*panic)),
        });
        if let Some(text) = failure {
            summary.failures.entry(seed).or_insert(text + &progress::replay_command(seed));
        }
        if let Some(text) =
            slow_run.and_then(|run| run.map_or_else(|panic| Some(panic_message(&*panic)), Result::err))
        {
            summary.failures.entry(seed).or_insert(format!("{text}\n{}", slow_nodes::replay_command(seed)));
        }
        summary.failures.get(&seed)?.lines().last().map(str::to_owned)
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    format!("panicked: {}\n", text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic"))
}

fn lock(summary: &Mutex<Summary>) -> std::sync::MutexGuard<'_, Summary> {
    summary.lock().unwrap_or_else(PoisonError::into_inner)
}

#[expect(clippy::disallowed_methods, reason = "how long a sweep takes is printed, and decides nothing")]
fn now() -> Instant {
    Instant::now()
}

/// The errors of a run, except for the violations that its faults make tolerable.
pub(crate) fn errors(run: &Run) -> Vec<String> {
    let tolerated = run.config.tolerated_violations();
    let broken =
        run.findings.violations.iter().filter(|violation| !tolerated.contains_key(violation.property()));
    let broken = broken.map(|violation| format!("{}: {violation}", violation.property()));
    let of_leases = run.findings.unprotected_leases.iter().chain(&run.findings.false_losses);
    let of_leases = of_leases.filter(|_| !tolerated.contains_key(MUTUAL_EXCLUSION));
    broken.chain(of_leases.chain(&run.findings.problems).cloned()).collect()
}

/// The shell command that replays this run.
pub(crate) fn replay_command(seed: u64, strategy: Strategy) -> String {
    let strategy = match strategy {
        Strategy::Fenced => String::new(),
        other => format!(" REDFENCE_SIM_STRATEGY={other}"),
    };
    format!("replay: REDFENCE_SIM_SEED={seed}{strategy} cargo test --test sim -- one_seed --nocapture")
}

/// A run's configuration, last events, errors and replay command.
pub(crate) fn report(seed: u64, run: &Run, last: usize) -> String {
    let mut text = format!("seed {seed}, event hash {:016x}\n{}\n", run.hash, run.config);
    let _ = writeln!(
        text,
        "{} of {} updates in {:?} simulated, {:?} after the heal; excused: {:?}; broken: {:?}",
        run.total,
        run.config.expected_total(),
        run.simulated,
        run.recovery,
        run.config.tolerated_violations(),
        run.findings.by_property(),
    );
    let entries = &run.entries[run.entries.len().saturating_sub(last)..];
    for entry in entries {
        let _ = writeln!(text, "{entry}");
    }
    for error in errors(run) {
        let _ = writeln!(text, "WRONG: {error}");
    }
    text + &replay_command(seed, run.config.strategy)
}

impl Summary {
    fn add(&mut self, seed: u64, run: &Run) {
        let findings = &run.findings;
        self.seeds += 1;
        self.simulated += run.simulated;
        self.slowest_recovery = self.slowest_recovery.max((run.recovery, seed));
        self.updates += run.config.expected_total();
        self.locks_won += findings.locks_won;
        self.entries_copied += findings.entries_copied;
        self.requests_batched += findings.requests_batched;
        self.rounds_by_owner_won += findings.rounds_by_owner_won;
        self.leases_revoked += findings.leases_revoked;
        self.replies_checked += findings.replies_checked;
        self.inputs_replayed += findings.inputs_replayed;
        for (fault, count) in &run.injected {
            *self.faults.entry(*fault).or_default() += count;
        }
        for mark in &findings.marks {
            *self.marks.entry(*mark).or_default() += 1;
        }
        let broken = findings.by_property();
        for (property, reason) in run.config.tolerated_violations() {
            *self.tolerable_runs.entry((property, reason)).or_default() += 1;
            *self.tolerated_runs.entry((property, reason)).or_default() +=
                u64::from(broken.contains_key(property));
        }
        let counts = self.runs_by_assumptions.entry(run.config.violated_assumptions()).or_default();
        counts.0 += 1;
        if run.lost_updates() != 0 {
            counts.1 += 1;
            self.losing_runs += 1;
            self.lost_updates += run.lost_updates();
        }
        if !errors(run).is_empty() {
            self.failures.insert(seed, report(seed, run, REPORTED_ENTRIES));
        }
    }

    fn print_status(&self, started_at: Instant, seeds: &Range<u64>) {
        if !self.seeds.is_multiple_of(100) {
            return;
        }
        let (hours, rate) =
            (self.simulated.as_secs_f64() / 3600.0, self.seeds as f64 / started_at.elapsed().as_secs_f64());
        let faults: u64 = self.faults.values().sum();
        let mut err = std::io::stderr();
        let (begin, end) = if err.is_terminal() { ("\r", "") } else { ("", "\n") };
        let _ = write!(
            err,
            "{begin}{} of {} seeds, {hours:.2} simulated hours, {faults} faults, {rate:.1} seeds/s, {} failed{end}",
            self.seeds,
            seeds.end - seeds.start,
            self.failures.len()
        );
    }

    /// The coverage marks that no run has reached.
    pub(crate) fn missing_marks(&self) -> BTreeSet<Mark> {
        Mark::ALL.iter().copied().filter(|mark| !self.marks.contains_key(mark)).collect()
    }

    pub(crate) fn assert_clean(&self) {
        for text in self.failures.values() {
            eprintln!("{text}\n");
        }
        let seeds: Vec<_> = self.failures.keys().collect();
        assert!(seeds.is_empty(), "seeds that failed: {seeds:?}");
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated.as_secs_f64() / 3600.0;
        let rate = self.seeds as f64 / self.wall_time.as_secs_f64();
        let strategy = self.strategy.map_or_else(String::new, |strategy| strategy.to_string());
        writeln!(
            f,
            "{strategy}: {} seeds in {:.1?} ({rate:.1}/s), {hours:.2} simulated hours",
            self.seeds, self.wall_time
        )?;
        writeln!(
            f,
            "  {} updates, {} locks won, {} answers of nodes as the reference gives them, {} inputs run again",
            self.updates, self.locks_won, self.replies_checked, self.inputs_replayed
        )?;
        writeln!(
            f,
            "  {} stateless rounds won, {} leases revoked for good, {} entries copied, {} requests batched",
            self.rounds_by_owner_won, self.leases_revoked, self.entries_copied, self.requests_batched
        )?;
        let (slowest, seed) = self.slowest_recovery;
        writeln!(f, "  slowest recovery after the heal: {slowest:.1?} (seed {seed})")?;
        let faults: Vec<_> = self.faults.iter().map(|(fault, count)| format!("{fault} {count}")).collect();
        writeln!(f, "  {} faults: {}", self.faults.values().sum::<u64>(), faults.join(", "))?;
        let marks: Vec<_> = self.marks.iter().map(|(mark, count)| format!("{mark} {count}")).collect();
        writeln!(f, "  marks, in how many runs: {}", marks.join(", "))?;
        let missing: Vec<_> = self.missing_marks().into_iter().map(Mark::name).collect();
        writeln!(
            f,
            "  never met: {}",
            if missing.is_empty() { "none".to_owned() } else { missing.join(", ") }
        )?;
        for ((property, reason), runs) in &self.tolerated_runs {
            let total = self.tolerable_runs.get(&(*property, *reason)).copied().unwrap_or_default();
            writeln!(
                f,
                "  {property} broken in {runs} of {total} runs that leave its assumptions ({reason})"
            )?;
        }
        writeln!(f, "  {} runs lost updates: {} in all", self.losing_runs, self.lost_updates)?;
        for (violated_assumptions, (runs, losing)) in &self.runs_by_assumptions {
            writeln!(f, "    {losing} of {runs} with {violated_assumptions}")?;
        }
        if self.strategy == Some(Strategy::Fenced) {
            self.progress.fmt(f)?;
        }
        write!(f, "  failures: {}", self.failures.len())
    }
}
