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

use super::SETTLE;
use super::draw::{self, Drawn};
use super::faults::Trouble;
use crate::judge;
use crate::world::store::RemoteStore;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World};

/// The faults that evict a key choose this one.
const KEY: &str = "counter-0";
const TASKS: usize = 4;
const STRATEGIES: [&[Strategy]; 4] = [&[Adaptive], &[Locked], &[Optimistic], &[Adaptive, Locked, Optimistic]];

/// The call that wrote it, and the increments of each task. A task that does not know an outcome calls again.
type Value = (usize, BTreeMap<usize, u64>);

fn decode(value: Option<&[u8]>) -> Value {
    value.map(|bytes| serde_json::from_slice(bytes).expect("JSON")).unwrap_or_default()
}

fn total((_, counts): &Value) -> u64 {
    counts.values().sum()
}

/// What a call has told its caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Told {
    Applied(u64),
    NotApplied,
    /// Also after a cancellation or a crash.
    Unknown,
}

struct Workload {
    drawn: Drawn,
    strategies: &'static [Strategy],
    increments: u64,
    store: RemoteStore,
    calls: Mutex<Vec<Told>>,
}

impl Workload {
    fn calls(&self) -> MutexGuard<'_, Vec<Told>> {
        self.calls.lock().expect("no panic")
    }

    fn version(&self) -> u64 {
        self.store.state().history.len() as u64
    }

    async fn task(&self, worker: &Worker, memory: &SharedMemory, task: usize, mut dice: fastrand::Rng) {
        let mut next = 1;
        while next <= self.increments {
            let patience =
                if dice.u8(..8) == 0 { self.drawn.shape.tick * dice.u32(1..16) } else { SETTLE * 10 };
            let call = self.call(worker, memory, (task, next), dice.fork());
            next += u64::from(tokio::time::timeout(patience, call).await == Ok(true));
        }
    }

    /// Returns whether the task's increment of this number is known to be applied.
    async fn call(
        &self,
        worker: &Worker,
        memory: &SharedMemory,
        (task, number): (usize, u64),
        mut dice: fastrand::Rng,
    ) -> bool {
        let (call, called_at, input) = (self.calls().len(), self.version(), Cell::new((0, false)));
        self.calls().push(Told::Unknown);
        let thinking = (dice.u8(..8) == 0).then(|| self.drawn.thinking.mul_f64(dice.f64()));
        let fails = dice.u8(..32) == 0;
        let work = async |value: Option<Vec<u8>>| {
            let mut value = decode(value.as_deref());
            assert!(total(&value) >= called_at, "call {call} received a value older than itself");
            let is_new = value.1.get(&task).is_none_or(|done| *done < number);
            input.set((total(&value), is_new));
            if let Some(thinking) = thinking {
                worker.clock.sleep(thinking).await;
            }
            worker.clock.switch.pass().await;
            *value.1.entry(task).or_default() += 1;
            match (fails, is_new) {
                (true, _) => Err("failed"),
                (false, true) => Ok(Edit::Set(serde_json::to_vec(&(call, value.1)).expect("JSON"))),
                (false, false) => Ok(Edit::Keep),
            }
        };
        let result = memory.update(KEY, *dice.choice(self.strategies).expect("a strategy"), &work).await;
        self.calls()[call] = match (&result, input.get()) {
            (Ok(updated), (read, is_new)) => {
                assert_eq!(updated.version, read + u64::from(is_new), "call {call}");
                if is_new { Told::Applied(updated.version) } else { Told::NotApplied }
            }
            (Err(UpdateError::Unknown { .. }), _) => Told::Unknown,
            (Err(_), _) => Told::NotApplied,
        };
        if result.is_err() {
            worker.clock.sleep(self.drawn.shape.tick).await;
        }
        result.is_ok()
    }

    /// Returns the number of calls that were applied although their callers never learned it.
    fn assert_true_outcomes(&self) -> usize {
        let mut applied = BTreeMap::new();
        for (value, version) in self.store.state().history.iter().zip(1..) {
            let value = decode(value.as_deref());
            assert_eq!(total(&value), version, "an update was lost");
            assert_eq!(applied.insert(value.0, Told::Applied(version)), None, "a call was applied twice");
        }
        for (call, told) in self.calls().iter().enumerate().filter(|(_, told)| **told != Told::Unknown) {
            assert_eq!(*told, applied.remove(&call).unwrap_or(Told::NotApplied), "call {call}");
        }
        applied.len()
    }
}

/// Returns the final count, and the number of calls that were applied without a known outcome.
fn run(drawn: &Drawn, strategies: &'static [Strategy], increments: u64) -> (u64, usize) {
    let store = RemoteStore::new(drawn.shape.tick, drawn.shape.seed);
    let workload =
        Arc::new(Workload { drawn: drawn.clone(), strategies, increments, store, calls: Mutex::default() });
    let shared = Arc::clone(&workload);
    let job: Job = Arc::new(move |mut worker| {
        let workload = Arc::clone(&shared);
        Box::pin(async move {
            let Host::Worker(process) = worker.host else { unreachable!("only workers run jobs") };
            // In a mix, the first process updates as 0.4.0 does: its tasks share no queue.
            let count = if strategies.len() > 1 && process == 0 { TASKS } else { 1 };
            let memories: Vec<_> =
                (0..count).map(|_| workload.store.memory(&worker.locks, &worker.clock)).collect();
            let (first, mut dice) = (usize::from(process) * TASKS, worker.dice.fork());
            let task =
                |task: usize| workload.task(&worker, &memories[task % count], first + task, dice.fork());
            join_all((0..TASKS).map(task)).await;
            // The host stays up for its releases.
            std::future::pending().await
        })
    });
    let expected = increments * (drawn.shape.workers * TASKS) as u64;
    let mut world = World::new(drawn.shape, &job);
    let mut trouble = Trouble::new(drawn, &world);
    workload.store.state().loss = 0.05;
    world.run_until(drawn.trouble, |world| {
        trouble.tick(world);
        workload.version() >= expected
    });
    trouble.heal(&mut world);
    workload.store.state().loss = 0.0;
    let mut before = u64::MAX;
    while std::mem::replace(&mut before, workload.version()) != before && before < expected {
        world.run_until(SETTLE * 2 + drawn.longest * 8, |_| workload.version() >= expected);
    }
    world.run_until(drawn.shape.tick * 100, |_| false);

    let (findings, excuses) = (judge::judge(&world.log.take(), &world), drawn.excuses());
    let violations = findings.violations.iter().filter(|found| !excuses.contains_key(found.property()));
    let wrong: Vec<_> = violations.map(ToString::to_string).chain(findings.problems).collect();
    assert_eq!((workload.version(), wrong), (expected, Vec::new()), "{strategies:?}\n{drawn}");
    (workload.version(), workload.assert_true_outcomes())
}

/// It runs one seed for every 10 of the main sweep. `REDFENCE_SIM_FROM=N REDFENCE_SIM_SEEDS=1` replays one.
#[test]
fn a_sweep_finds_nothing_wrong_with_updates() {
    let from = crate::number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = crate::number("REDFENCE_SIM_SEEDS").unwrap_or(crate::QUICK).div_ceil(10);
    let mut unknown = 0;
    for seed in from..from + seeds {
        let one = || run(&Drawn::new(seed, draw::Strategy::Fenced), STRATEGIES[seed as usize % 4], 10);
        unknown += std::panic::catch_unwind(one).unwrap_or_else(|_| panic!("seed {seed}")).1;
    }
    assert!(seeds < 10 || unknown > 0, "no write was cancelled");
}

#[test]
fn three_thousand_updates_of_each_strategy_and_of_a_mix_are_three_thousand() {
    let mut drawn = Drawn::wide(3_000, draw::Strategy::Fenced);
    let ms = Duration::from_millis;
    (drawn.shape.nodes, drawn.shape.workers, drawn.shape.tick, drawn.shape.latency) = (5, 3, ms(4), ms(8));
    (drawn.shape.lock.ttl, drawn.shape.lock.node_timeout, drawn.thinking) = (ms(500), ms(120), ms(8));
    (drawn.trouble, drawn.longest, drawn.odds) = (Duration::from_secs(600), ms(800), Default::default());
    drawn.faults = [Mark::LinkCut, Mark::LinkCutOneWay, Mark::LinkHeld].map(|fault| (fault, 0.5)).into();
    for strategies in STRATEGIES {
        let (count, unknown) = run(&drawn, strategies, 250);
        assert!(count == 3_000 && unknown > 0, "{strategies:?}: {count}, {unknown} unknown");
    }
}
