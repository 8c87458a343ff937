//! Updates of two keys beside updates of one, under the sweep's faults and late commits.
//!
//! On odd seeds the memory has locks, and other writers overtake most runs, so that updates fall back on the locks.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use redfence::memory::{
    Action, Capabilities, Change, Committed, Entry, Expiry, Fetch, Idempotency, InProcessStore, Operation,
    Put, Read, SharedMemory, Store, StoreError, UpdateError,
};
use redfence_testing::store_wrapper;

use super::config::{RunConfig, Strategy};
use super::updates::run_under_faults;
use crate::world::worker::{Job, SeededEntropy};

const KEYS: [&str; 3] = ["a", "b", "c"];
const CALLS: u64 = 60;

/// Each call appends its number to its keys.
type Ledgers = BTreeMap<String, Vec<usize>>;

#[derive(Debug)]
struct Call {
    keys: Vec<&'static str>,
    /// `None` while the outcome is unknown.
    is_applied: Option<bool>,
}

/// A store behind a slow link, and the calls that were made on it.
#[derive(Clone, Debug)]
struct Bank {
    store: InProcessStore,
    latency: Duration,
    has_locks: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// The share of commits that get no reply. They arrive late.
    loss: f64,
    rng: fastrand::Rng,
    calls: Vec<Call>,
    conflicts: u32,
    /// Applied commits of two keys under a lease.
    fallbacks: u32,
    /// When keys expire, in virtual time. The store itself would use the real clock.
    deadlines: BTreeMap<String, Duration>,
}

impl Bank {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    fn acknowledged(&self) -> u64 {
        self.state().calls.iter().filter(|call| call.is_applied == Some(true)).count() as u64
    }

    async fn delayed<T>(&self, request: impl Future<Output = T>) -> T {
        tokio::time::sleep(self.latency).await;
        request.await
    }

    async fn apply(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let now = turmoil::sim_elapsed().expect("a simulated host");
        let deadlines = self.state().deadlines.clone();
        for (key, deadline) in deadlines {
            if deadline <= now {
                self.store.forget(&key).await?;
                self.state().deadlines.remove(&key);
            }
        }
        let lasting: Vec<_> = puts.iter().map(|put| put.expiry(Expiry::Never)).collect();
        let committed = self.store.commit(&lasting, operation_id).await?;
        let is_fallback = puts.iter().filter(|put| put.fence.is_some()).count() > 1;
        self.state().fallbacks += u32::from(is_fallback && matches!(committed, Committed::Applied { .. }));
        for put in puts {
            if let (Committed::Applied { replayed: false, .. }, Expiry::After(ttl)) = (&committed, put.expiry)
            {
                self.state().deadlines.insert(put.key.to_owned(), now + ttl);
            }
        }
        Ok(committed)
    }

    /// Changes only the key's version.
    async fn rewrite(&self, key: &str) {
        if let Ok(Read::Value { value, .. }) = self.store.read(key, None).await {
            self.store.write(key, Change::set(&value)).await.expect("in this process");
        }
    }

    async fn call(&self, memory: &SharedMemory, rng: &mut fastrand::Rng) {
        let mut keys = vec![KEYS[rng.usize(..3)], KEYS[rng.usize(..3)]];
        keys.dedup();
        let number = self.state().calls.len();
        self.state().calls.push(Call { keys: keys.clone(), is_applied: None });
        let append = async |mut ledgers: Ledgers| {
            keys.iter().for_each(|&key| ledgers.entry(key.into()).or_default().push(number));
            if self.has_locks && self.state().rng.bool() {
                self.rewrite(keys[0]).await;
            }
            Ok(ledgers)
        };
        let update = memory.update_all(keys.clone());
        let result = if let [key] = keys[..] {
            let append = |old: Option<Vec<usize>>| [old.unwrap_or_default(), vec![number]].concat();
            memory.json(key).update(append).await.map(|_| 0)
        } else if rng.bool() {
            update.run_json(&append).await.map(|updated| updated.conflicts)
        } else {
            // The first call is cancelled at any step, and the others repeat it.
            let update = update.idempotent(Idempotency::new(number.to_string(), ""));
            let _ = tokio::time::timeout(self.latency * rng.u32(1..8), update.run_json(&append)).await;
            while update.run_json(&append).await.is_err() {}
            Ok(0)
        };
        let state = &mut *self.state();
        state.calls[number].is_applied =
            (!matches!(result, Err(UpdateError::Unknown { .. }))).then_some(result.is_ok());
        state.conflicts += result.unwrap_or(0);
    }

    fn assert_true_outcomes(&self, seed: u64) {
        let memory = SharedMemory::new(self.store.clone());
        let ledger =
            |key| memory.json::<Vec<usize>>(key).get().now_or_never().expect("no I/O").expect("JSON");
        for (number, call) in self.state().calls.iter().enumerate() {
            let count = |key| ledger(key).into_iter().flatten().filter(|entry| *entry == number).count();
            let counts: Vec<_> = call.keys.iter().copied().map(count).collect();
            let expected = usize::from(call.is_applied.unwrap_or(counts[0] > 0));
            assert_eq!(counts, vec![expected; counts.len()], "seed {seed}: {call:?}");
        }
    }
}

#[store_wrapper(inner = self.store, hook = self.delayed)]
#[async_trait]
impl Store for Bank {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    /// Reserves nothing, because the store would use the real clock.
    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        let plain = options.fence.map_or(Fetch::default(), |fence| Fetch::default().under(fence));
        self.delayed(self.store.fetch(key, plain)).await
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let delay = {
            let state = &mut *self.state();
            (state.rng.f64() < state.loss).then(|| self.latency * state.rng.u32(0..10))
        };
        let Some(delay) = delay else { return self.delayed(self.apply(puts, operation_id)).await };
        let bank = self.clone();
        let puts: Vec<_> = puts.iter().map(leaked).collect();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            bank.apply(&puts, operation_id).await
        });
        Err(StoreError::Unknown { store: "simulated".to_owned(), source: "no reply".into() })
    }
}

/// A copy that outlives its sender.
fn leaked(put: &Put<'_>) -> Put<'static> {
    let key = put.key.to_owned().leak();
    let mut copy = match put.action {
        Action::Set(value) => Put::set(key, value.to_vec().leak()),
        Action::Remove => Put::remove(key),
        Action::Check => Put::check(key),
        Action::Forget => Put::forget(key),
    };
    copy.expected = put.expected;
    copy.stamped = put.stamped;
    copy.fence = put.fence.map(|fence| &*Box::leak(Box::new(fence.clone())));
    copy.expiry(put.expiry).receipt(put.receipt.to_vec().leak())
}

/// Returns the numbers of conflicts and of fallbacks.
fn run(seed: u64) -> (u32, u32) {
    let config = RunConfig::new(seed, Strategy::Fenced);
    let state = State {
        loss: 0.0,
        rng: fastrand::Rng::with_seed(seed),
        calls: Vec::new(),
        conflicts: 0,
        fallbacks: 0,
        deadlines: BTreeMap::new(),
    };
    let bank = Arc::new(Bank {
        store: InProcessStore::default(),
        latency: config.world.tick,
        has_locks: seed % 2 == 1,
        state: Arc::new(Mutex::new(state)),
    });
    let shared = Arc::clone(&bank);
    let operation_ids = Arc::<AtomicU64>::default();
    let job: Job = Arc::new(move |mut worker| {
        let bank = Arc::clone(&shared);
        let entropy = Arc::new(SeededEntropy::new(&operation_ids, worker.rng.u64(..)));
        Box::pin(async move {
            let mut memory = SharedMemory::shared(bank.clone()).clock(worker.clock.clone()).entropy(entropy);
            if bank.has_locks {
                memory = memory.with_locks(worker.locks.clone());
            }
            while bank.acknowledged() < CALLS {
                bank.call(&memory, &mut worker.rng).await;
            }
            std::future::pending().await
        })
    });
    let set_loss = |loss| bank.state().loss = 4.0 * loss;
    let errors = run_under_faults(&config, &job, set_loss, || bank.acknowledged(), CALLS);
    assert!(bank.acknowledged() >= CALLS && errors.is_empty(), "{errors:?}\n{config}");
    bank.assert_true_outcomes(seed);
    let state = bank.state();
    (state.conflicts, state.fallbacks)
}

/// Runs one seed for every 10 of the main sweep. `REDFENCE_SIM_FROM=N REDFENCE_SIM_SEEDS=1` replays one.
#[test]
fn a_sweep_finds_nothing_wrong_with_transfers() {
    let from = crate::env_number("REDFENCE_SIM_FROM").unwrap_or(0);
    let seeds = crate::env_number("REDFENCE_SIM_SEEDS").unwrap_or(crate::DEFAULT_SEEDS).div_ceil(10);
    let totals: Vec<_> = (from..from + seeds).map(run).collect();
    assert!(seeds < 10 || totals.iter().any(|(conflicts, _)| *conflicts > 0), "no update met another");
    assert!(seeds < 10 || totals.iter().any(|(_, fallbacks)| *fallbacks > 0), "no update fell back");
}
