//! Tasks that update one key under the sweep's faults, lost replies of the store, and cancellations (`R28`).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::clock::Clock;
use redfence::memory::Strategy::{self, Adaptive, Locked, Optimistic};
use redfence::memory::{Edit, SharedMemory, UpdateError};
use redfence_testing::marks::Mark;

use super::RECOVERY_LIMIT;
use super::config::{self, RunConfig};
use super::faults::FaultInjector;
use crate::checker;
use crate::world::remote_store::RemoteStore;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World};

/// Eviction faults target this lock.
const KEY: &str = "counter-0";
const TASKS: usize = 4;
const STRATEGIES: [&[Strategy]; 4] = [&[Adaptive], &[Locked], &[Optimistic], &[Adaptive, Locked, Optimistic]];

/// The stored value: the index of the call that wrote it, and each task's number of increments. The latter
/// lets a task retry safely after an unknown outcome.
type StoredValue = (usize, BTreeMap<usize, u64>);

fn decode(value: Option<&[u8]>) -> StoredValue {
    value.map(|bytes| serde_json::from_slice(bytes).expect("JSON")).unwrap_or_default()
}

fn total((_, counts): &StoredValue) -> u64 {
    counts.values().sum()
}

/// The outcome that an update reported to its caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReportedOutcome {
    Applied(u64),
    NotApplied,
    /// Includes calls that were cancelled, or whose process crashed.
    Unknown,
}

struct Workload {
    config: RunConfig,
    strategies: &'static [Strategy],
    increments: u64,
    store: RemoteStore,
    calls: Mutex<Vec<ReportedOutcome>>,
}

impl Workload {
    fn calls(&self) -> MutexGuard<'_, Vec<ReportedOutcome>> {
        self.calls.lock().expect("no panic")
    }

    fn version(&self) -> u64 {
        self.store.state().history.len() as u64
    }

    async fn task(&self, worker: &Worker, memory: &SharedMemory, task: usize, mut rng: fastrand::Rng) {
        let mut next = 1;
        while next <= self.increments {
            let timeout =
                if rng.u8(..8) == 0 { self.config.world.tick * rng.u32(1..16) } else { RECOVERY_LIMIT * 10 };
            let call = self.call(worker, memory, (task, next), rng.fork());
            next += u64::from(tokio::time::timeout(timeout, call).await == Ok(true));
        }
    }

    /// Returns whether the task's increment of this number is known to be applied.
    async fn call(
        &self,
        worker: &Worker,
        memory: &SharedMemory,
        (task, increment): (usize, u64),
        mut rng: fastrand::Rng,
    ) -> bool {
        let (call, called_at, input) = (self.calls().len(), self.version(), Cell::new((0, false)));
        self.calls().push(ReportedOutcome::Unknown);
        let think_time = (rng.u8(..8) == 0).then(|| self.config.think_time.mul_f64(rng.f64()));
        let fails = rng.u8(..32) == 0;
        let work = async |value: Option<Vec<u8>>| {
            let mut value = decode(value.as_deref());
            assert!(total(&value) >= called_at, "call {call} received a value older than itself");
            let is_new = value.1.get(&task).is_none_or(|done| *done < increment);
            input.set((total(&value), is_new));
            if let Some(think_time) = think_time {
                worker.clock.sleep(think_time).await;
            }
            worker.clock.switch.wait_until_resumed().await;
            *value.1.entry(task).or_default() += 1;
            match (fails, is_new) {
                (true, _) => Err("failed"),
                (false, true) => Ok(Edit::Set(serde_json::to_vec(&(call, value.1)).expect("JSON"))),
                (false, false) => Ok(Edit::Keep),
            }
        };
        let result = memory.update(KEY, *rng.choice(self.strategies).expect("a strategy"), &work).await;
        self.calls()[call] = match (&result, input.get()) {
            (Ok(updated), (read, is_new)) => {
                assert_eq!(updated.version, read + u64::from(is_new), "call {call}");
                if is_new { ReportedOutcome::Applied(updated.version) } else { ReportedOutcome::NotApplied }
            }
            (Err(UpdateError::Unknown { .. }), _) => ReportedOutcome::Unknown,
            (Err(_), _) => ReportedOutcome::NotApplied,
        };
        if result.is_err() {
            worker.clock.sleep(self.config.world.tick).await;
        }
        result.is_ok()
    }

    /// Returns the number of calls that were applied although their callers never learned it.
    fn assert_true_outcomes(&self) -> usize {
        let mut applied = BTreeMap::new();
        for (value, version) in self.store.state().history.iter().zip(1..) {
            let value = decode(value.as_deref());
            assert_eq!(total(&value), version, "an update was lost");
            assert_eq!(
                applied.insert(value.0, ReportedOutcome::Applied(version)),
                None,
                "a call was applied twice"
            );
        }
        for (call, reported) in
            self.calls().iter().enumerate().filter(|(_, reported)| **reported != ReportedOutcome::Unknown)
        {
            assert_eq!(
                *reported,
                applied.remove(&call).unwrap_or(ReportedOutcome::NotApplied),
                "call {call}"
            );
        }
        applied.len()
    }
}

/// Returns the final count, and the number of calls that were applied without a known outcome.
fn run(config: &RunConfig, strategies: &'static [Strategy], increments: u64) -> (u64, usize) {
    let store = RemoteStore::new(config.world.tick, config.world.seed);
    let workload =
        Arc::new(Workload { config: config.clone(), strategies, increments, store, calls: Mutex::default() });
    let shared = Arc::clone(&workload);
    let job: Job = Arc::new(move |mut worker| {
        let workload = Arc::clone(&shared);
        Box::pin(async move {
            let Host::Worker(process) = worker.host else { unreachable!("only workers run jobs") };
            // In a mix, the first process updates as 0.4.0 does: its tasks share no queue.
            let count = if strategies.len() > 1 && process == 0 { TASKS } else { 1 };
            let memories: Vec<_> =
                (0..count).map(|_| workload.store.memory(&worker.locks, &worker.clock)).collect();
            let (first, mut rng) = (usize::from(process) * TASKS, worker.rng.fork());
            let task =
                |task: usize| workload.task(&worker, &memories[task % count], first + task, rng.fork());
            join_all((0..TASKS).map(task)).await;
            // The host stays up for its releases.
            std::future::pending().await
        })
    });
    let expected = increments * (config.world.workers * TASKS) as u64;
    let set_loss = |loss| {
        let state = &mut *workload.store.state();
        state.loss = loss;
        state.priority = if loss > 0.0 { 0.2 } else { 0.0 };
    };
    let errors = run_under_faults(config, &job, set_loss, || workload.version(), expected);
    assert_eq!((workload.version(), errors), (expected, Vec::new()), "{strategies:?}\n{config}");
    (workload.version(), workload.assert_true_outcomes())
}

/// Runs a job under the faults, and then without them until its `progress` is as expected or stops. Returns the
/// checker's findings.
pub(super) fn run_under_faults(
    config: &RunConfig,
    job: &Job,
    set_loss: impl Fn(f64),
    progress: impl Fn() -> u64,
    expected: u64,
) -> Vec<String> {
    let mut world = World::new(config.world, job);
    let mut injector = FaultInjector::new(config, &world);
    set_loss(0.05);
    world.run_until(config.fault_phase, |world| {
        injector.tick(world);
        progress() >= expected
    });
    injector.heal(&mut world);
    set_loss(0.0);
    let mut before = u64::MAX;
    while std::mem::replace(&mut before, progress()) != before && before < expected {
        world.run_until(RECOVERY_LIMIT * 2 + config.max_fault_duration * 8, |_| progress() >= expected);
    }
    world.run_until(config.world.tick * 100, |_| false);

    let (findings, tolerated) = (checker::check(&world.log.take(), &world), config.tolerated_violations());
    let violations = findings.violations.iter().filter(|found| !tolerated.contains_key(found.property()));
    violations.map(ToString::to_string).chain(findings.problems).collect()
}

/// Runs one seed for every 10 of the main sweep. `REDFENCE_SIM_FROM=N REDFENCE_SIM_SEEDS=1` replays one.
#[test]
fn a_sweep_finds_nothing_wrong_with_updates() {
    let from = crate::env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(crate::DEFAULT_SEEDS).div_ceil(10);
    let mut unknown = 0;
    for seed in from..from + seeds {
        let run_seed =
            || run(&RunConfig::new(seed, config::Strategy::Fenced), STRATEGIES[seed as usize % 4], 10);
        unknown += std::panic::catch_unwind(run_seed).unwrap_or_else(|_| panic!("seed {seed}")).1;
    }
    assert!(seeds < 10 || unknown > 0, "no write was cancelled");
}

#[test]
fn three_thousand_updates_are_all_applied_with_each_strategy_and_a_mix() {
    let mut config = RunConfig::extended(3_000, config::Strategy::Fenced);
    let ms = Duration::from_millis;
    (config.world.nodes, config.world.workers, config.world.tick, config.world.latency) =
        (5, 3, ms(4), ms(8));
    (config.world.lock.ttl, config.world.lock.node_timeout, config.think_time) = (ms(500), ms(120), ms(8));
    (config.fault_phase, config.max_fault_duration, config.pause_rates) =
        (Duration::from_secs(600), ms(800), Default::default());
    config.faults = [Mark::LinkCut, Mark::LinkCutOneWay, Mark::LinkHeld].map(|fault| (fault, 0.5)).into();
    for strategies in STRATEGIES {
        let (count, unknown) = run(&config, strategies, 250);
        assert!(count == 3_000 && unknown > 0, "{strategies:?}: {count}, {unknown} unknown");
    }
}
