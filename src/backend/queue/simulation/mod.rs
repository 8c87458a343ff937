//! Random runs of the driver against a simulated service, in virtual time. Processes pause and crash, clocks
//! drift, requests are lost or late, and watches fail to fire.
//!
//! `process` simulates a client's process and its clock, `service` the queue and the network, and `checker`
//! looks for violations.
//!
//! A seed determines a run. `REDFENCE_SIM_SEEDS` sets the number of runs, and `REDFENCE_SIM_SEED` runs and
//! prints a single one.

#![allow(clippy::disallowed_methods, reason = "virtual time of a paused runtime, and drawn chance")]

mod checker;
mod process;
mod service;
mod sync;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Span;

use self::checker::Checker;
use self::process::{Process, RunState};
use self::service::{Cluster, Network, SimulatedService};
use self::sync::lock;
use super::{Queue, Settings};
use crate::backend::{AcquireOptions, LatestError, Wait};
use crate::lease::clock::Clock as _;
use crate::lease::{Capabilities, Command};
use crate::proto::memory::{Guarded, Operation, Read, Written};
use crate::proto::mutant::Mutants;
use crate::proto::redlock::AutoExtend;
use crate::proto::{Drift, Ttl};

/// Faults are injected during this first part of a run.
const FAULT_PERIOD: Duration = Duration::from_secs(60);

/// After the faults, every worker must finish within this many TTLs.
const MAX_TTLS_TO_FINISH: u32 = 200;

/// A fault that is injected at a random time.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The service processes no requests for this long.
    Outage(Duration),
    /// The process with this index is paused for this long.
    Pause(usize, Duration),
    /// The process with this index crashes.
    Crash(usize),
    /// The first queue entry is deleted, as by an operator.
    EntryRemoval,
}

/// The parameters and faults of a run, derived from its seed.
#[derive(Clone, Debug)]
struct Scenario {
    seed: u64,
    ttl: Duration,
    node_timeout: Duration,
    network: Network,
    /// The clock drift of each process, in microseconds per second.
    drifts_ppm: Vec<i64>,
    workers: usize,
    updates: u64,
    faults: Vec<(Duration, Fault)>,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let ttl = Duration::from_millis(rng.u64(1_000..=10_000));
        let latency = Duration::from_millis(rng.u64(1..=40));
        let mut rate = |max| if rng.bool() { rng.u32(0..=max) } else { 0 };
        let lost_requests = rate(60);
        let lost_replies = rate(60);
        let late_requests = rate(60);
        let missed_watches = rate(300);
        let network = Network { latency, lost_requests, lost_replies, late_requests, missed_watches };
        // Within the bound of `Drift::default`.
        let drifts_ppm: Vec<i64> = (0..rng.usize(2..=4)).map(|_| rng.i64(-159_000..=159_000)).collect();
        let span = |rng: &mut Rng| ttl.mul_f64(rng.f64() * 2.5);
        let fault = |rng: &mut Rng| match rng.u8(0..10) {
            0..=2 => Fault::Outage(span(rng)),
            3..=7 => Fault::Pause(rng.usize(..drifts_ppm.len()), span(rng)),
            8 => Fault::Crash(rng.usize(1..drifts_ppm.len())),
            _ => Fault::EntryRemoval,
        };
        let mut faults: Vec<_> =
            (0..rng.usize(0..=12)).map(|_| (FAULT_PERIOD.mul_f64(rng.f64()), fault(&mut rng))).collect();
        faults.sort_by_key(|(at, _)| *at);
        let node_timeout = (latency * 3).max(ttl.mul_f64(rng.f64() / 3.0));
        let workers = rng.usize(1..=3);
        let updates = rng.u64(3..=12);
        Self { seed, ttl, node_timeout, network, drifts_ppm, workers, updates, faults }
    }

    fn removes_entries(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::EntryRemoval))
    }
}

/// The state that all processes share, including the value that they increment.
#[derive(Debug)]
struct World {
    scenario: Scenario,
    cluster: Arc<Cluster>,
    checker: Arc<Checker>,
    value: Mutex<Guarded<u64>>,
}

/// The result of one run.
struct Outcome {
    violations: Vec<String>,
    coverage_marks: BTreeMap<&'static str, u64>,
    grants: usize,
    replayed: usize,
    log: String,
}

/// Runs one worker of a process until all its updates have succeeded.
async fn work<const SESSIONS: bool>(
    world: Arc<World>,
    process: Process,
    locks: Arc<Queue<SimulatedService<SESSIONS>>>,
    worker: u64,
) {
    for update in 0..world.scenario.updates {
        let operation_id = Operation(u128::from(worker << 32 | update));
        while !try_update(&world, &process, &locks, operation_id).await {
            let pause = process.draw(|rng| rng.u64(1..=200));
            process.sleep(Duration::from_millis(pause)).await;
        }
    }
}

/// Acquires the lock, increments the value, and releases. Returns whether the write was applied.
async fn try_update<const SESSIONS: bool>(
    world: &World,
    process: &Process,
    locks: &Queue<SimulatedService<SESSIONS>>,
    operation_id: Operation,
) -> bool {
    let ttl = world.scenario.ttl;
    let (wait, extends, delay_before_read, hold_time, release_method) = process.draw(|rng| {
        let wait = match rng.u8(0..8) {
            0 => Wait::No,
            1 | 2 => Wait::AtMost(ttl.mul_f64(rng.f64() * 2.0)),
            _ => Wait::Forever,
        };
        let hold_time = ttl.mul_f64(if rng.u8(0..4) == 0 { rng.f64() * 2.0 } else { 0.01 });
        let delay_before_read = ttl.mul_f64(if rng.u8(0..8) == 0 { rng.f64() * 2.0 } else { 0.0 });
        (wait, rng.bool(), delay_before_read, hold_time, rng.u8(0..8))
    });
    let options = AcquireOptions {
        max_attempts: None,
        backoff: super::RETRY_BACKOFF,
        size: None,
        initial_ttl: None,
        lock_name: "a".to_owned(),
        ttl: Ttl::from_duration(ttl).expect("a TTL"),
        extend: extends.then_some(AutoExtend { interval: ttl / 3, max_hold: ttl * 3 }),
        deadline: None,
        latest_error: LatestError::default(),
        label: None,
        labels_attempts: false,
        role: None,
    };
    let cancel_after = process.draw(|rng| (rng.u8(0..10) == 0).then(|| ttl.mul_f64(rng.f64())));
    let acquired = tokio::select! {
        biased;
        acquired = locks.attempt(&options, wait) => acquired,
        () = process.sleep(cancel_after.unwrap_or(Duration::MAX / 4)) => {
            world.cluster.mark_coverage("caller gone");
            return false;
        }
    };
    let Ok(held) = acquired else { return false };
    let token = held.lease.token();
    let network_delay = || async {
        sleep(world.cluster.network_delay()).await;
        process.until_running().await;
    };
    process.sleep(delay_before_read).await;
    network_delay().await;
    let (sum, base) = match lock(&world.value).read(token) {
        Read::Value { value, version } => (value, version),
        Read::Missing { version } => (0, version),
        Read::Fenced { .. } => {
            world.cluster.mark_coverage("read fenced");
            return false;
        }
    };
    process.sleep(hold_time).await;
    if !held.lease.is_held() {
        // Write anyway, like a client that does not check its lease. Fencing must keep that safe.
        world.cluster.mark_coverage("lease lost");
    }
    network_delay().await;
    let written = lock(&world.value).write(sum + 1, token, None, operation_id);
    let is_done = match written {
        Written::Applied { version } => {
            world.checker.wrote(base, version - 1);
            true
        }
        _ => {
            world.cluster.mark_coverage("write fenced");
            false
        }
    };
    match release_method {
        // Closing the command channel releases the lock.
        0 => drop(held),
        1 if !SESSIONS => _ = held.commands.send(Box::new(Command::Keep)),
        _ => {
            let (done, released) = oneshot::channel();
            let _ = held.commands.send(Box::new(Command::Release { done, span: Span::none() }));
            // Fails if the lock was lost and the driver has ended.
            let _ = released.await;
        }
    }
    is_done
}

async fn inject_faults(world: Arc<World>, processes: Vec<Process>) {
    let begun = Instant::now();
    let mut recoveries = JoinSet::new();
    for (at, fault) in &world.scenario.faults {
        tokio::time::sleep_until(begun + *at).await;
        match *fault {
            Fault::Outage(span) => {
                world.cluster.mark_coverage("service away");
                world.cluster.set_available(false);
                let cluster = Arc::clone(&world.cluster);
                recoveries.spawn(async move {
                    sleep(span).await;
                    cluster.set_available(true);
                });
            }
            Fault::Pause(index, span) => {
                world.cluster.mark_coverage("process stood still");
                let process = processes[index].clone();
                process.set(RunState::Paused);
                recoveries.spawn(async move {
                    sleep(span).await;
                    process.set(RunState::Running);
                });
            }
            Fault::Crash(index) => {
                world.cluster.mark_coverage("process died");
                world.checker.died(&processes[index]);
                processes[index].set(RunState::Dead);
            }
            Fault::EntryRemoval => {
                let first = world.cluster.with_queue(|queue| {
                    let first = queue.places().first().map(|entry| entry.who)?;
                    Some(queue.remove(first))
                });
                first.into_iter().for_each(|_| world.cluster.mark_coverage("place removed"));
            }
        }
    }
    recoveries.join_all().await;
    tokio::time::sleep_until(begun + FAULT_PERIOD).await;
    world.cluster.heal();
}

async fn run<const SESSIONS: bool>(scenario: Scenario, mutants: Mutants) -> Outcome {
    let begun = Instant::now();
    let ttl = scenario.ttl;
    let cluster = Cluster::new(scenario.network, ttl, scenario.seed ^ 1);
    let checker = Arc::new(Checker::new(begun));
    let process = |(index, drift_ppm): (usize, &i64)| {
        Process::new(index, begun, *drift_ppm, scenario.seed.wrapping_mul(31) + index as u64)
    };
    let processes: Vec<Process> = scenario.drifts_ppm.iter().enumerate().map(process).collect();
    let world = Arc::new(World {
        cluster: Arc::clone(&cluster),
        checker: Arc::clone(&checker),
        value: Mutex::default(),
        scenario,
    });
    let mut workers = JoinSet::new();
    let mut queues = Vec::new();
    for (index, process) in processes.iter().enumerate() {
        let settings = Settings {
            drift: Drift::default(),
            prefix: String::new(),
            clock: Arc::new(process.clone()),
            entropy: Arc::new(process.clone()),
            capabilities: Capabilities {
                fair: true,
                native_token: true,
                fixed_ttl: true,
                extend_by_owner: false,
                min_ttl: Duration::from_millis(1),
            },
            recorder: Some(Arc::clone(&checker) as _),
            mutants,
        };
        let node_timeout = world.scenario.node_timeout;
        let service = SimulatedService::<SESSIONS> {
            cluster: Arc::clone(&cluster),
            process: process.clone(),
            node_timeout,
        };
        let locks = Arc::new(Queue::new(service, settings));
        if SESSIONS {
            tokio::spawn(Arc::clone(&cluster).keep_session_alive(process.clone()));
        }
        for worker in 0..world.scenario.workers {
            let name = (index * 16 + worker) as u64;
            let work = work(Arc::clone(&world), process.clone(), Arc::clone(&locks), name);
            let process = process.clone();
            workers.spawn(async move {
                // A worker whose process is dead will do nothing more.
                tokio::select! {
                    () = work => {}
                    () = async { while !process.is_dead() { sleep(ttl).await } } => {}
                }
            });
        }
        queues.push((process.clone(), locks));
    }
    inject_faults(Arc::clone(&world), processes.clone()).await;
    let mut violations = Vec::new();
    let all_done = async { while workers.join_next().await.is_some_and(|done| done.is_ok()) {} };
    if timeout(ttl * MAX_TTLS_TO_FINISH, all_done).await.is_err() || !workers.is_empty() {
        violations.push("a worker never came to an end, or panicked".to_owned());
    }
    for (process, locks) in &queues {
        if !process.is_dead() && timeout(ttl * 20, locks.drain()).await.is_err() {
            violations.push("an acquisition is cleared up for ever".to_owned());
        }
    }
    // With sessions, a live process must have removed its entries by now. All others expire with their TTL.
    let remaining_entries = |process: &Process| {
        cluster.with_queue(|queue| queue.places().iter().filter(|entry| process.owns(entry.who)).count())
    };
    let leaked: usize =
        processes.iter().filter(|process| SESSIONS && !process.is_dead()).map(remaining_entries).sum();
    sleep(ttl * 2).await;
    if leaked + processes.iter().map(remaining_entries).sum::<usize>() > 0 {
        violations.push("a place was left behind".to_owned());
    }
    let (sum, writes) = match lock(&world.value).read(None) {
        Read::Value { value, version } => (value, version),
        other => panic!("{other:?}"),
    };
    if sum != writes {
        violations.push(format!("the sum is {sum} after {writes} updates"));
    }
    violations.extend(checker.violations(&processes, world.scenario.removes_entries()));
    let grants = checker.history(&processes).acquisitions.len();
    Outcome {
        violations,
        coverage_marks: cluster.coverage_marks(),
        grants,
        replayed: checker.replayed(),
        log: checker.to_string(),
    }
}

fn run_seed<const SESSIONS: bool>(seed: u64, mutants: Mutants) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(run::<SESSIONS>(Scenario::new(seed), mutants))
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// The coverage marks that the runs must reach. A fault that never happened has not been tested.
const REQUIRED_COVERAGE: [&str; 14] = [
    "answer lost",
    "caller gone",
    "lease lost",
    "place ended",
    "place removed",
    "process died",
    "process stood still",
    "read fenced",
    "request late",
    "request lost",
    "service away",
    "watch missed",
    "write fenced",
    "won",
];

fn sweep<const SESSIONS: bool>() {
    let only = env_number("REDFENCE_SIM_SEED");
    let in_gate = option_env!("REDFENCE_GATE").is_some();
    let full_count = env_number("REDFENCE_SIM_SEEDS").or(in_gate.then_some(150));
    let seeds = match only {
        Some(seed) => seed..seed + 1,
        None => 0..full_count.unwrap_or(20),
    };
    let mut coverage_marks = BTreeMap::<&str, u64>::new();
    let mut failed = Vec::new();
    let mut replayed = 0;
    for seed in seeds.clone() {
        let outcome = run_seed::<SESSIONS>(seed, Mutants::NONE);
        outcome
            .coverage_marks
            .iter()
            .for_each(|(mark, times)| *coverage_marks.entry(mark).or_default() += times);
        *coverage_marks.entry("won").or_default() += outcome.grants as u64;
        replayed += outcome.replayed;
        if only.is_some() {
            eprintln!("{:#?}\n{}", Scenario::new(seed), outcome.log);
        }
        if !outcome.violations.is_empty() {
            failed.push(format!("REDFENCE_SIM_SEED={seed}: {}", outcome.violations.join("; ")));
        }
    }
    eprintln!("{} runs, {replayed} inputs run again, {coverage_marks:?}", seeds.end - seeds.start);
    assert!(failed.is_empty(), "{} runs failed:\n{}", failed.len(), failed.join("\n"));
    let missing: Vec<&str> =
        REQUIRED_COVERAGE.into_iter().filter(|mark| !coverage_marks.contains_key(mark)).collect();
    let is_sample = only.is_some() || full_count.is_none();
    assert!(is_sample || missing.is_empty(), "never met: {missing:?}");
}

#[test]
fn leases_keep_their_promises_in_drawn_runs() {
    sweep::<false>();
}

#[test]
fn sessions_keep_their_promises_in_drawn_runs() {
    sweep::<true>();
}

#[test]
fn a_seed_reproduces_its_run() {
    for seed in 0..5 {
        assert_eq!(
            run_seed::<false>(seed, Mutants::NONE).log,
            run_seed::<false>(seed, Mutants::NONE).log,
            "{seed}"
        );
    }
}

/// Every mutant must cause a violation within 300 seeds, with leases or with sessions.
#[cfg(feature = "mutants")]
#[test]
fn random_runs_find_mutants_of_the_queue() {
    for mutant in crate::proto::mutant::Mutant::QUEUE {
        let mutants = Mutants::only(*mutant);
        let violations = |seed| {
            [run_seed::<false>(seed, mutants), run_seed::<true>(seed, mutants)]
                .map(|run| run.violations)
                .concat()
        };
        let found =
            (0..300).map(|seed| (seed, violations(seed))).find(|(_, violations)| !violations.is_empty());
        match found {
            Some((seed, violations)) => {
                eprintln!("{:<28} {:>4} seeds  {}", mutant.name(), seed + 1, violations[0])
            }
            None => panic!("{} is not found in 300 seeds", mutant.name()),
        }
    }
}
