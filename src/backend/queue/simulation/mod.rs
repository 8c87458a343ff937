//! Random runs of the driver against a simulated service, in virtual time. Processes pause and crash, clocks
//! drift, requests are lost or late, and watches fail to fire.
//!
//! `process` simulates a client's process and its clock, `service` the queue and the network, and `checker`
//! looks for violations.
//!
//! A seed determines a run. `REDFENCE_SIM_SEEDS` sets the number of runs, and `REDFENCE_SIM_SEED` runs and
//! prints a single one.

#![allow(clippy::disallowed_methods, reason = "virtual time of a paused runtime, and drawn chance")]

mod judge;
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

use self::judge::Observer;
use self::process::{Pace, Process};
use self::service::{Cluster, Network, Simulated};
use self::sync::lock;
use super::{Queue, Settings};
use crate::backend::{AcquireOptions, LatestError, Wait};
use crate::lease::clock::Clock as _;
use crate::lease::{Capabilities, Command};
use crate::proto::memory::{Guarded, Operation, Read, Written};
use crate::proto::mutant::Mutants;
use crate::proto::session::AutoExtend;
use crate::proto::{Drift, Ttl};

/// Faults are injected during this first part of a run.
const HEAL: Duration = Duration::from_secs(60);

/// After the faults, every worker must finish within this many TTLs.
const PATIENCE: u32 = 200;

/// A fault that is injected at a random time.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The service processes no requests for this long.
    Away(Duration),
    /// The process with this index is paused for this long.
    Stand(usize, Duration),
    /// The process with this index crashes.
    Death(usize),
    /// The first queue entry is deleted, as by an operator.
    Removal,
}

/// The parameters and faults of a run, derived from its seed.
#[derive(Clone, Debug)]
struct Drawn {
    seed: u64,
    ttl: Duration,
    node_timeout: Duration,
    network: Network,
    /// The clock drift of each process, in microseconds per second.
    gains: Vec<i64>,
    workers: usize,
    updates: u64,
    faults: Vec<(Duration, Fault)>,
}

impl Drawn {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let ttl = Duration::from_millis(rng.u64(1_000..=10_000));
        let latency = Duration::from_millis(rng.u64(1..=40));
        let mut share = |most| if rng.bool() { rng.u32(0..=most) } else { 0 };
        let (lost, unheard, late, missed) = (share(60), share(60), share(60), share(300));
        let network = Network { latency, lost, unheard, late, missed };
        // Within the bound of `Drift::default`.
        let gains: Vec<i64> = (0..rng.usize(2..=4)).map(|_| rng.i64(-9_900..=9_900)).collect();
        let span = |rng: &mut Rng| ttl.mul_f64(rng.f64() * 2.5);
        let fault = |rng: &mut Rng| match rng.u8(0..10) {
            0..=2 => Fault::Away(span(rng)),
            3..=7 => Fault::Stand(rng.usize(..gains.len()), span(rng)),
            8 => Fault::Death(rng.usize(1..gains.len())),
            _ => Fault::Removal,
        };
        let mut faults: Vec<_> =
            (0..rng.usize(0..=12)).map(|_| (HEAL.mul_f64(rng.f64()), fault(&mut rng))).collect();
        faults.sort_by_key(|(at, _)| *at);
        let node_timeout = (latency * 3).max(ttl.mul_f64(rng.f64() / 3.0));
        let (workers, updates) = (rng.usize(1..=3), rng.u64(3..=12));
        Self { seed, ttl, node_timeout, network, gains, workers, updates, faults }
    }

    fn removes_places(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::Removal))
    }
}

/// The state that all processes share, including the value that they increment.
#[derive(Debug)]
struct Stage {
    drawn: Drawn,
    cluster: Arc<Cluster>,
    observer: Arc<Observer>,
    value: Mutex<Guarded<u64>>,
}

/// The result of one run.
struct Outcome {
    wrong: Vec<String>,
    marks: BTreeMap<&'static str, u64>,
    won: usize,
    replayed: usize,
    log: String,
}

/// Runs one worker of a process until all its updates have succeeded.
async fn work<const SESSIONS: bool>(
    stage: Arc<Stage>,
    process: Process,
    locks: Arc<Queue<Simulated<SESSIONS>>>,
    worker: u64,
) {
    for update in 0..stage.drawn.updates {
        let operation = Operation(u128::from(worker << 32 | update));
        while !try_update(&stage, &process, &locks, operation).await {
            let pause = process.draw(|rng| rng.u64(1..=200));
            process.sleep(Duration::from_millis(pause)).await;
        }
    }
}

/// Acquires the lock, increments the value, and releases. Returns whether the write was applied.
async fn try_update<const SESSIONS: bool>(
    stage: &Stage,
    process: &Process,
    locks: &Queue<Simulated<SESSIONS>>,
    operation: Operation,
) -> bool {
    let ttl = stage.drawn.ttl;
    let (wait, extends, dawdles, holds, ends) = process.draw(|rng| {
        let wait = match rng.u8(0..8) {
            0 => Wait::No,
            1 | 2 => Wait::AtMost(ttl.mul_f64(rng.f64() * 2.0)),
            _ => Wait::ForEver,
        };
        let holds = ttl.mul_f64(if rng.u8(0..4) == 0 { rng.f64() * 2.0 } else { 0.01 });
        let dawdles = ttl.mul_f64(if rng.u8(0..8) == 0 { rng.f64() * 2.0 } else { 0.0 });
        (wait, rng.bool(), dawdles, holds, rng.u8(0..8))
    });
    let options = AcquireOptions {
        max_attempts: None,
        backoff: super::RETRY,
        size: None,
        initial_ttl: None,
        resource: "a".to_owned(),
        ttl: Ttl::from_duration(ttl).expect("a TTL"),
        extend: extends.then_some(AutoExtend { interval: ttl / 3, max_hold: ttl * 3 }),
        deadline: None,
        latest_error: LatestError::default(),
        label: None,
        role: None,
    };
    let gives_up = process.draw(|rng| (rng.u8(0..10) == 0).then(|| ttl.mul_f64(rng.f64())));
    let acquired = tokio::select! {
        biased;
        acquired = locks.attempt(&options, wait) => acquired,
        () = process.sleep(gives_up.unwrap_or(Duration::MAX / 4)) => {
            stage.cluster.mark("caller gone");
            return false;
        }
    };
    let Ok(held) = acquired else { return false };
    let token = held.lease.token();
    let way = || async {
        sleep(stage.cluster.way()).await;
        process.runs().await;
    };
    process.sleep(dawdles).await;
    way().await;
    let (sum, base) = match lock(&stage.value).read(token) {
        Read::Value { value, version } => (value, version),
        Read::Missing { version } => (0, version),
        Read::Fenced { .. } => {
            stage.cluster.mark("read fenced");
            return false;
        }
    };
    process.sleep(holds).await;
    if !held.lease.is_held() {
        // Write anyway, like a client that does not check its lease. Fencing must keep that safe.
        stage.cluster.mark("lease lost");
    }
    way().await;
    let written = lock(&stage.value).write(sum + 1, token, None, operation);
    let is_done = match written {
        Written::Applied { version } => {
            stage.observer.wrote(base, version - 1);
            true
        }
        _ => {
            stage.cluster.mark("write fenced");
            false
        }
    };
    match ends {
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

async fn suffer(stage: Arc<Stage>, processes: Vec<Process>) {
    let (begun, mut standing) = (Instant::now(), JoinSet::new());
    for (at, fault) in &stage.drawn.faults {
        tokio::time::sleep_until(begun + *at).await;
        match *fault {
            Fault::Away(span) => {
                stage.cluster.mark("service away");
                stage.cluster.set_up(false);
                let cluster = Arc::clone(&stage.cluster);
                standing.spawn(async move {
                    sleep(span).await;
                    cluster.set_up(true);
                });
            }
            Fault::Stand(number, span) => {
                stage.cluster.mark("process stood still");
                let process = processes[number].clone();
                process.set(Pace::Stands);
                standing.spawn(async move {
                    sleep(span).await;
                    process.set(Pace::Runs);
                });
            }
            Fault::Death(number) => {
                stage.cluster.mark("process died");
                stage.observer.died(&processes[number]);
                processes[number].set(Pace::Dead);
            }
            Fault::Removal => {
                let first = stage.cluster.with(|queue| {
                    let first = queue.places().first().map(|place| place.who)?;
                    Some(queue.remove(first))
                });
                first.into_iter().for_each(|_| stage.cluster.mark("place removed"));
            }
        }
    }
    standing.join_all().await;
    tokio::time::sleep_until(begun + HEAL).await;
    stage.cluster.heal();
}

async fn run<const SESSIONS: bool>(drawn: Drawn, mutants: Mutants) -> Outcome {
    let (begun, ttl) = (Instant::now(), drawn.ttl);
    let cluster = Cluster::new(drawn.network, ttl, drawn.seed ^ 1);
    let observer = Arc::new(Observer::new(begun));
    let process = |(number, gain): (usize, &i64)| {
        Process::new(number, begun, *gain, drawn.seed.wrapping_mul(31) + number as u64)
    };
    let processes: Vec<Process> = drawn.gains.iter().enumerate().map(process).collect();
    let stage = Arc::new(Stage {
        cluster: Arc::clone(&cluster),
        observer: Arc::clone(&observer),
        value: Mutex::default(),
        drawn,
    });
    let (mut workers, mut queues) = (JoinSet::new(), Vec::new());
    for (number, process) in processes.iter().enumerate() {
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
            recorder: Some(Arc::clone(&observer) as _),
            mutants,
        };
        let node_timeout = stage.drawn.node_timeout;
        let service =
            Simulated::<SESSIONS> { cluster: Arc::clone(&cluster), process: process.clone(), node_timeout };
        let locks = Arc::new(Queue::new(service, settings));
        if SESSIONS {
            tokio::spawn(Arc::clone(&cluster).keep_session(process.clone()));
        }
        for worker in 0..stage.drawn.workers {
            let name = (number * 16 + worker) as u64;
            let work = work(Arc::clone(&stage), process.clone(), Arc::clone(&locks), name);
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
    suffer(Arc::clone(&stage), processes.clone()).await;
    let mut wrong = Vec::new();
    let all_done = async { while workers.join_next().await.is_some_and(|done| done.is_ok()) {} };
    if timeout(ttl * PATIENCE, all_done).await.is_err() || !workers.is_empty() {
        wrong.push("a worker never came to an end, or panicked".to_owned());
    }
    for (process, locks) in &queues {
        if !process.is_dead() && timeout(ttl * 20, locks.drain()).await.is_err() {
            wrong.push("an acquisition is cleared up for ever".to_owned());
        }
    }
    // With sessions, a live process must have removed its entries by now. All others expire with their TTL.
    let left = |process: &Process| {
        cluster.with(|queue| queue.places().iter().filter(|place| process.has_drawn(place.who)).count())
    };
    let places: usize = processes.iter().filter(|process| SESSIONS && !process.is_dead()).map(left).sum();
    sleep(ttl * 2).await;
    if places + processes.iter().map(left).sum::<usize>() > 0 {
        wrong.push("a place was left behind".to_owned());
    }
    let (sum, writes) = match lock(&stage.value).read(None) {
        Read::Value { value, version } => (value, version),
        other => panic!("{other:?}"),
    };
    if sum != writes {
        wrong.push(format!("the sum is {sum} after {writes} updates"));
    }
    wrong.extend(observer.findings(&processes, stage.drawn.removes_places()));
    let won = observer.history(&processes).acquisitions.len();
    Outcome { wrong, marks: cluster.marks(), won, replayed: observer.replayed(), log: observer.to_string() }
}

fn one<const SESSIONS: bool>(seed: u64, mutants: Mutants) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(run::<SESSIONS>(Drawn::new(seed), mutants))
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// The coverage marks that the runs must reach. A fault that never happened has not been tested.
const MARKS: [&str; 14] = [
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
    let only = number("REDFENCE_SIM_SEED");
    let seeds = match only {
        Some(seed) => seed..seed + 1,
        None => 0..number("REDFENCE_SIM_SEEDS").unwrap_or(150),
    };
    let (mut marks, mut failed, mut replayed) = (BTreeMap::<&str, u64>::new(), Vec::new(), 0);
    for seed in seeds.clone() {
        let outcome = one::<SESSIONS>(seed, Mutants::NONE);
        outcome.marks.iter().for_each(|(mark, times)| *marks.entry(mark).or_default() += times);
        *marks.entry("won").or_default() += outcome.won as u64;
        replayed += outcome.replayed;
        if only.is_some() {
            eprintln!("{:#?}\n{}", Drawn::new(seed), outcome.log);
        }
        if !outcome.wrong.is_empty() {
            failed.push(format!("REDFENCE_SIM_SEED={seed}: {}", outcome.wrong.join("; ")));
        }
    }
    eprintln!("{} runs, {replayed} inputs run again, {marks:?}", seeds.end - seeds.start);
    assert!(failed.is_empty(), "{} runs failed:\n{}", failed.len(), failed.join("\n"));
    let missing: Vec<&str> = MARKS.into_iter().filter(|mark| !marks.contains_key(mark)).collect();
    assert!(only.is_some() || missing.is_empty(), "never met: {missing:?}");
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
fn a_seed_is_always_the_same_run() {
    for seed in 0..5 {
        assert_eq!(one::<false>(seed, Mutants::NONE).log, one::<false>(seed, Mutants::NONE).log, "{seed}");
    }
}

/// Every mutant must cause a violation within 300 seeds, with leases or with sessions.
#[cfg(feature = "mutants")]
#[test]
fn drawn_runs_find_mutants_of_the_queue() {
    for mutant in crate::proto::mutant::Mutant::QUEUE {
        let mutants = Mutants::only(*mutant);
        let wrong =
            |seed| [one::<false>(seed, mutants), one::<true>(seed, mutants)].map(|run| run.wrong).concat();
        let found = (0..300).map(|seed| (seed, wrong(seed))).find(|(_, wrong)| !wrong.is_empty());
        match found {
            Some((seed, wrong)) => eprintln!("{:<28} {:>4} seeds  {}", mutant.name(), seed + 1, wrong[0]),
            None => panic!("{} is not found in 300 seeds", mutant.name()),
        }
    }
}
