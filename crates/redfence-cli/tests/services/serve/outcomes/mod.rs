//! Runs updates, budgets and tasks through lost replies, killed servers and failovers, then compares
//! every reported outcome with the store.
//!
//! A seed fixes the order of the faults and each client's choices, but not the thread schedule.

mod audit;
mod clients;
mod deployment;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use fastrand::Rng;

use crate::LONG_TEST_TIMEOUT;
use crate::support::{DEADLINE, Variant, live, require_postgres, require_redis, wait_until};
use clients::Client;
use deployment::{Deployment, StoreKind};

const CLIENTS: u64 = 6;

/// Calls that must succeed before and after each fault.
const CALLS_BETWEEN_FAULTS: usize = 12;

/// A mutating call. Each number is unique to one round of one client.
#[derive(Clone, PartialEq, Debug)]
enum Call {
    Append(u64),
    Reserve(u64),
    Settle(u64, String),
    Add(u64),
    Claim,
    Complete(String),
}

#[derive(Clone, PartialEq, Debug)]
enum Outcome {
    /// With the ID of the reservation or the name of the claimed task.
    Applied(String),
    NotApplied,
    Unknown,
}

#[derive(Default)]
struct Progress {
    applied: AtomicUsize,
    failed: AtomicUsize,
    stop: AtomicBool,
}

/// Stops the clients even if the main thread panics.
struct StopOnDrop<'a>(&'a Progress);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Relaxed);
    }
}

const STORES: [StoreKind; 3] = [StoreKind::Sqlite, StoreKind::Redis, StoreKind::Postgres];

impl Variant for StoreKind {
    fn test_name(self, module: &str, function: &str) -> String {
        format!("{module}::{function}::{self:?}").to_lowercase()
    }

    fn require(self) -> Result<(), String> {
        match self {
            Self::Sqlite => Ok(()),
            Self::Redis => require_redis(),
            Self::Postgres => require_postgres(),
        }
    }
}

#[live(name = "serve::outcomes", on = STORES)]
fn one_seed(kind: StoreKind) {
    run(kind, 0);
}

#[live(on = STORES, within = LONG_TEST_TIMEOUT)]
#[ignore = "long"]
fn soak(kind: StoreKind) {
    (1..=10).for_each(|seed| run(kind, seed));
}

fn run(kind: StoreKind, seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut faults = kind.faults();
    rng.shuffle(&mut faults);
    println!("{kind:?}, seed {seed}: {faults:?}");
    let (deployment, progress) = (Deployment::start(kind), Progress::default());
    let history: Vec<_> = std::thread::scope(|scope| {
        let stop = StopOnDrop(&progress);
        let clients = (0..CLIENTS).map(|id| Client {
            id,
            rng: rng.fork(),
            deployment: &deployment,
            progress: &progress,
            history: Vec::new(),
        });
        let threads: Vec<_> = clients.map(|client| scope.spawn(|| client.run())).collect();
        for fault in faults {
            wait_for_increase(&progress.applied, CALLS_BETWEEN_FAULTS);
            deployment.inject(fault, &progress);
        }
        wait_for_increase(&progress.applied, CALLS_BETWEEN_FAULTS);
        drop(stop);
        threads.into_iter().flat_map(|thread| thread.join().expect("the client's checks pass")).collect()
    });
    let unknown = history.iter().filter(|(_, outcome)| *outcome == Outcome::Unknown).count();
    println!(
        "{} calls, {:?} applied, {unknown} unknown; {:?} requests failed",
        history.len(),
        progress.applied,
        progress.failed
    );
    // The other clients may have made all the progress since the last fault.
    wait_until(DEADLINE, || deployment.runtime.block_on(deployment.memory.store().ready()).is_ok());
    deployment.runtime.block_on(audit::check(deployment.memory.clone(), &history));
}

#[track_caller]
fn wait_for_increase(counter: &AtomicUsize, by: usize) {
    let target = counter.load(Relaxed) + by;
    wait_until(DEADLINE, || counter.load(Relaxed) >= target);
}
