//! Every protected way to write appends to one list, under the sweep's faults and late requests to the store (`R9`).
//! The results belong to tasks whose two names are purged or cancelled, and added again all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use redfence::lock::clock::Clock;
use redfence::memory::recipes::{Claim, TaskError, TaskQueue};
use redfence::memory::{Committed, Fence, Fetch, Put, Read, SharedMemory, Store, StoreError};

use super::config::{self, RunConfig};
use super::updates::run_under_faults;
use crate::world::delayed_store::DelayedStore;
use crate::world::worker::{Job, SeededEntropy, Worker};

/// Eviction faults target this lock.
const KEY: &str = "counter-0";
const WRITERS_PER_PROCESS: usize = 2;
const APPENDS: u64 = 25;

/// Each element is a call, with the payload of its task if it is a result.
type List = Vec<(usize, Option<String>)>;

/// The outcome that a call reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Outcome {
    Applied,
    Conflict,
    Fenced,
    Reserved,
    StaleClaim,
    /// Includes calls whose process crashed.
    Unknown,
}

struct Workload {
    config: RunConfig,
    store: DelayedStore,
    calls: Mutex<Vec<Outcome>>,
    operation_ids: Arc<AtomicU64>,
}

struct Writer<'a> {
    workload: &'a Workload,
    worker: &'a Worker,
    memory: &'a SharedMemory,
    rng: fastrand::Rng,
}

impl Workload {
    fn calls(&self) -> MutexGuard<'_, Vec<Outcome>> {
        self.calls.lock().expect("no panic")
    }

    fn list(&self) -> List {
        let read = self.store.inner.read(KEY, None).now_or_never().expect("no wait").expect("no fault");
        decode(read).expect("no fence").0
    }

    fn acknowledged(&self) -> u64 {
        self.calls().iter().filter(|outcome| **outcome == Outcome::Applied).count() as u64
    }

    fn assert_true_outcomes(&self) {
        let list = self.list();
        let stored: BTreeMap<_, _> = list.iter().cloned().collect();
        assert_eq!(stored.len(), list.len(), "a call was applied twice");
        let tasks: Vec<_> = stored.values().flatten().collect();
        assert_eq!(tasks.iter().collect::<BTreeSet<_>>().len(), tasks.len(), "a task has two results");
        for (call, outcome) in
            self.calls().iter().enumerate().filter(|(_, outcome)| **outcome != Outcome::Unknown)
        {
            assert_eq!(stored.contains_key(&call), *outcome == Outcome::Applied, "call {call}: {outcome:?}");
        }
    }
}

fn decode(read: Read<Vec<u8>>) -> Option<(List, u64)> {
    match read {
        Read::Value { value, version } => Some((serde_json::from_slice(&value).expect("JSON"), version)),
        Read::Missing { version } => Some((List::new(), version)),
        Read::Fenced { .. } => None,
    }
}

impl Writer<'_> {
    async fn run(mut self) {
        while self.workload.acknowledged() < APPENDS {
            self.attempt().await;
            self.worker.clock.sleep(self.workload.config.world.tick * self.rng.u32(1..20)).await;
        }
    }

    /// Appends with a lease, a claim's memory or a version, as a result or as a plain write. Returns `None` if it sent no write.
    async fn attempt(&mut self) -> Option<()> {
        let claim = if self.rng.bool() { Some(self.claim().await?) } else { None };
        let guard = if self.rng.bool() {
            Some(self.worker.locks.lock(KEY).auto_extend(false).try_acquire().await.ok()?)
        } else {
            None
        };
        let fence = guard.as_ref().map(|guard| guard.fence().expect("a fenced lock"));
        // A claim's memory states the version by itself.
        let claim_memory = match &claim {
            Some(claim) if self.rng.bool() => Some(self.queue().fenced(claim)),
            _ => None,
        };
        let mut is_answered = true;
        let read = loop {
            match claim_memory.as_ref().unwrap_or(self.memory).store().read(KEY, fence.as_ref()).await {
                Ok(read) => break read,
                Err(StoreError::StaleClaim { .. }) => return None,
                Err(_) => is_answered = false,
            }
        };
        let (mut list, version) = decode(read)?;
        if let Some(fence) = fence.as_ref().filter(|_| self.rng.bool()) {
            self.reserve_briefly(fence).await;
        }
        self.worker.clock.sleep(self.workload.config.think_time.mul_f64(self.rng.f64())).await;
        self.worker.clock.switch.wait_until_resumed().await;

        let has_ended = match &claim {
            Some(claim) => self.sometimes_end(claim).await,
            None => false,
        };

        let call = self.workload.calls().len();
        self.workload.calls().push(Outcome::Unknown);
        list.push((call, claim.as_ref().map(|claim| String::from_utf8_lossy(&claim.payload).into_owned())));
        let value = serde_json::to_vec(&list).expect("JSON");
        let put = Put::set(KEY, &value);
        let put = fence.as_ref().map_or(put, |fence| put.under(fence));
        let is_protected = claim_memory.is_some() || (fence.is_some() && is_answered);
        let put = if is_protected { put } else { put.expecting(version) };
        let outcome = match &claim {
            Some(claim) => {
                self.complete(call, claim, if fence.is_none() { put.yielding() } else { put }).await
            }
            None => self.write(call, put).await,
        };
        assert!(!has_ended || outcome != Outcome::Applied, "call {call} came after the end of its claim");
        self.workload.calls()[call] = outcome;
        Some(())
    }

    /// Refuses the results of others for a while. A renewal must not count as a read.
    async fn reserve_briefly(&mut self, fence: &Fence) {
        let store = self.memory.store();
        let _ = store.fetch(KEY, Fetch::default().under(fence).renewing(Duration::from_secs(3600))).await;
        self.worker.clock.sleep(self.workload.config.world.tick * self.rng.u32(1..20)).await;
        let _ = store.fetch(KEY, Fetch::default().under(fence).renewing(Duration::ZERO)).await;
    }

    fn queue(&self) -> TaskQueue {
        TaskQueue::new(self.memory.clone(), "q")
    }

    /// The claim expires at once, so that others supersede it. Each task that is added has a payload of its own.
    async fn claim(&mut self) -> Option<Claim> {
        let queue = self.queue();
        queue.purge(Duration::ZERO).await.ok()?;
        let name = if self.rng.bool() { "a" } else { "b" };
        queue.add(name, self.rng.u64(..).to_string().as_bytes()).await.ok()?;
        queue.claim("writer", self.workload.config.world.tick * self.rng.u32(..30)).await.ok()?
    }

    /// Returns whether the claim is known to have ended.
    async fn sometimes_end(&mut self, claim: &Claim) -> bool {
        match self.rng.u8(..10) {
            0 => self.queue().cancel(&claim.task).await.is_ok(),
            1 => self.queue().interrupt(claim).await.is_ok(),
            _ => false,
        }
    }

    /// Resends the write until the store answers.
    async fn write(&self, call: usize, put: Put<'_>) -> Outcome {
        let operation_id = redfence::memory::Operation(u128::MAX - call as u128);
        loop {
            match self.memory.store().commit(&[put], operation_id).await {
                Ok(Committed::Applied { .. }) => return Outcome::Applied,
                Ok(Committed::Conflict { .. }) => return Outcome::Conflict,
                Ok(Committed::Fenced { .. }) => return Outcome::Fenced,
                Ok(Committed::Reserved { .. }) => unreachable!("the write does not yield"),
                Err(_) => {}
            }
        }
    }

    /// Repeats the call until its outcome is known.
    async fn complete(&self, call: usize, claim: &Claim, put: Put<'_>) -> Outcome {
        let queue = self.queue().idempotent(call.to_string());
        loop {
            match queue.complete_with(claim, &[put]).await {
                Ok(()) => return Outcome::Applied,
                Err(TaskError::Conflict { .. }) => return Outcome::Conflict,
                Err(TaskError::Fenced { .. }) => return Outcome::Fenced,
                Err(TaskError::Reserved { .. }) => return Outcome::Reserved,
                Err(TaskError::Stale { .. }) => return Outcome::StaleClaim,
                Err(TaskError::Memory(_)) => {}
                Err(error) => panic!("call {call}: {error}"),
            }
        }
    }
}

/// Returns the outcomes that occurred.
fn run(config: &RunConfig) -> BTreeSet<Outcome> {
    let store = DelayedStore::new(config.world.tick, config.world.seed);
    let workload = Arc::new(Workload {
        config: config.clone(),
        store,
        calls: Mutex::default(),
        operation_ids: Arc::default(),
    });
    let shared = Arc::clone(&workload);
    let job: Job = Arc::new(move |mut worker| {
        let workload = Arc::clone(&shared);
        Box::pin(async move {
            let mut rng = worker.rng.fork();
            let entropy = Arc::new(SeededEntropy::new(&workload.operation_ids, rng.u64(..)));
            let memory =
                SharedMemory::new(workload.store.clone()).clock(worker.clock.clone()).entropy(entropy);
            let writer =
                |_| Writer { workload: &workload, worker: &worker, memory: &memory, rng: rng.fork() }.run();
            join_all((0..WRITERS_PER_PROCESS).map(writer)).await;
            // The host stays up for its releases.
            std::future::pending().await
        })
    });
    let set_loss = |loss| workload.store.link().loss = loss;
    let errors = run_under_faults(config, &job, set_loss, || workload.acknowledged(), APPENDS);
    assert!(workload.acknowledged() >= APPENDS && errors.is_empty(), "{errors:?}\n{config}");
    workload.assert_true_outcomes();
    workload.calls().iter().copied().collect()
}

/// Runs one seed for every 10 of the main sweep. `REDFENCE_SIM_FROM=N REDFENCE_SIM_SEEDS=1` replays one.
#[test]
fn a_sweep_finds_nothing_wrong_with_mixed_writers() {
    let from = crate::env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(crate::DEFAULT_SEEDS).div_ceil(10);
    let mut occurred = BTreeSet::new();
    for seed in from..from + seeds {
        let run_seed = || run(&RunConfig::new(seed, config::Strategy::Fenced));
        occurred.append(&mut std::panic::catch_unwind(run_seed).unwrap_or_else(|_| panic!("seed {seed}")));
    }
    let refusals = [Outcome::Conflict, Outcome::Fenced, Outcome::Reserved, Outcome::StaleClaim];
    assert!(seeds < 10 || refusals.iter().all(|refusal| occurred.contains(refusal)), "{occurred:?}");
}
