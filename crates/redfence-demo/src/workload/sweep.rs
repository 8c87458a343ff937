//! A benchmark: the same updates under a lock, by version, and adaptively, for many combinations of
//! writers, keys and work.
//!
//! Each cell runs for a fixed time and counts its updates. At the end the counters must hold what
//! was counted: a lost update is a bug, not a measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use super::counter::{Counter, parse_counter};
use super::error::ExperimentError;
use super::experiment::Experiment;
use super::report::rounded;
use super::strategy::Strategy;
use super::watch::Watch;
use super::worker::{DRAIN_TIMEOUT, LOCK_NAME};
use crate::clock::Stopwatch;
use redfence::lock::clock::Clock;
use redfence::memory::{self, SharedMemory};

/// The combinations to measure.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// Nodes, memory, TTL, prefix and seed. Its workers, operations and runs are not used.
    pub experiment: Experiment,
    /// The strategies.
    pub strategies: Vec<memory::Strategy>,
    /// Numbers of writers.
    pub workers: Vec<u32>,
    /// Numbers of keys; each update draws one.
    pub keys: Vec<u32>,
    /// Durations of the work between read and write.
    pub works: Vec<Duration>,
    /// How long each combination is measured.
    pub cell_duration: Duration,
}

/// All cells of a sweep.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SweepReport {
    /// `redfence.sweep/1`.
    pub schema: &'static str,
    /// Every combination.
    pub cells: Vec<Cell>,
}

/// One combination, measured.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Cell {
    /// `locked`, `optimistic` or `adaptive`.
    pub strategy: &'static str,
    /// The number of concurrent writers.
    pub workers: u32,
    /// Keys that they share.
    pub keys: u32,
    /// The work between read and write, in milliseconds.
    pub work_ms: u64,
    /// Updates made.
    pub updates: u64,
    /// Updates per second.
    pub updates_per_s: f64,
    /// Conflicts per update: how often a value was computed and could not be written.
    pub conflicts_per_update: f64,
    /// The share of updates that were made under the lock.
    pub locked: f64,
    /// Median time of an update, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
    /// Updates that the counters lack. Anything but 0 is a bug in redfence.
    pub lost: i64,
}

impl Sweep {
    /// The default sweep: 1 to 32 writers, 1 to 64 keys, and work of 0, 1 and 10 milliseconds.
    pub fn new(experiment: Experiment) -> Self {
        use memory::Strategy::{Adaptive, Locked, Optimistic};
        Self {
            experiment: Experiment { strategy: Strategy::Adaptive, ..experiment },
            strategies: vec![Locked, Optimistic, Adaptive],
            workers: vec![1, 2, 4, 8, 16, 32],
            keys: vec![1, 4, 16, 64],
            works: [0, 1, 10].map(Duration::from_millis).to_vec(),
            cell_duration: Duration::from_millis(500),
        }
    }

    /// How many combinations there are.
    pub fn cells(&self) -> usize {
        self.strategies.len() * self.workers.len() * self.keys.len() * self.works.len()
    }

    /// Measures each combination in sequence. `watch` counts the finished cells.
    ///
    /// # Errors
    /// An [`ExperimentError`] if the sweep could not be done.
    pub async fn run(&self, watch: &Watch) -> Result<SweepReport, ExperimentError> {
        self.experiment.probe().await?;
        let mut cells = Vec::with_capacity(self.cells());
        for &work in &self.works {
            for &keys in &self.keys {
                for &workers in &self.workers {
                    for &strategy in &self.strategies {
                        if watch.stop.is_cancelled() {
                            return Err(ExperimentError::Stopped);
                        }
                        cells.push(self.cell(strategy, workers, keys, work).await?);
                        watch.tick();
                    }
                }
            }
        }
        Ok(SweepReport { schema: "redfence.sweep/1", cells })
    }

    async fn cell(
        &self,
        strategy: memory::Strategy,
        workers: u32,
        keys: u32,
        work: Duration,
    ) -> Result<Cell, ExperimentError> {
        let mut counters = vec![Counter::create(&self.experiment.memory).await?];
        for _ in 1..keys {
            counters.push(counters[0].another().await?);
        }
        let key_names: Arc<[String]> = counters.iter().map(|counter| counter.key().to_owned()).collect();
        let is_over = Arc::new(AtomicBool::new(false));
        let start = Arc::new(Barrier::new(workers as usize + 1));
        let mut rng = fastrand::Rng::with_seed(self.experiment.seed);
        let mut tasks = JoinSet::new();
        for _ in 0..workers {
            let writer = Writer {
                memory: self.memory(&counters[0], rng.u64(..)).await?,
                keys: Arc::clone(&key_names),
                strategy,
                work,
                rng: rng.fork(),
                clock: Arc::clone(&self.experiment.clock),
                is_over: Arc::clone(&is_over),
            };
            let start = Arc::clone(&start);
            tasks.spawn(async move {
                start.wait().await;
                writer.run().await
            });
        }
        start.wait().await;
        let stopwatch = Stopwatch::start(&self.experiment.clock);
        tokio::time::sleep(self.cell_duration).await;
        is_over.store(true, Ordering::Relaxed);
        let mut total = Counts::new()?;
        while let Some(ended) = tasks.join_next().await {
            let counts = ended.map_err(|error| ExperimentError::Internal(error.to_string()))??;
            total.add(&counts)?;
        }
        let wall = stopwatch.elapsed();
        let mut final_sum = 0;
        for counter in counters {
            final_sum += counter.finish().await?;
        }
        Ok(total.cell(strategy, workers, keys, work, wall, final_sum))
    }

    /// A writer's own store and locks.
    async fn memory(&self, counter: &Counter, seed: u64) -> Result<SharedMemory, ExperimentError> {
        let locks = self.experiment.worker_lock(seed, counter, None)?;
        let memory = SharedMemory::shared(Arc::clone(counter.open().await?.store())).max_attempts(u32::MAX);
        Ok(locks.map(|locks| memory.clone().with_locks(locks)).unwrap_or(memory))
    }
}

struct Writer {
    memory: SharedMemory,
    keys: Arc<[String]>,
    strategy: memory::Strategy,
    work: Duration,
    rng: fastrand::Rng,
    clock: Arc<dyn Clock>,
    is_over: Arc<AtomicBool>,
}

impl Writer {
    async fn run(mut self) -> Result<Counts, ExperimentError> {
        let mut counts = Counts::new()?;
        let work = self.work;
        // A writer may first be scheduled after the end of a short cell.
        while counts.updates == 0 || !self.is_over.load(Ordering::Relaxed) {
            let index = self.rng.usize(..self.keys.len());
            // Nodes never delete a token counter, so every sweep reuses the same few lock names.
            let memory = self.memory.clone().one_lock(format!("{LOCK_NAME}/{index}"));
            let stopwatch = Stopwatch::start(&self.clock);
            let update = memory.update(&self.keys[index], self.strategy, |value| async move {
                let value = parse_counter(&value.unwrap_or_default())?;
                match work.is_zero() {
                    true => tokio::task::yield_now().await,
                    false => tokio::time::sleep(work).await,
                }
                Ok((value + 1).to_string().into_bytes())
            });
            let updated = update.await.map_err(ExperimentError::from)?;
            counts.record(&updated, stopwatch.elapsed());
        }
        if let Some(locks) = self.memory.locks() {
            locks.drain(DRAIN_TIMEOUT).await;
        }
        Ok(counts)
    }
}

struct Counts {
    updates: u64,
    conflicts: u64,
    locked: u64,
    micros: Histogram<u64>,
}

impl Counts {
    fn new() -> Result<Self, ExperimentError> {
        let micros = Histogram::new_with_bounds(1, 3_600_000_000, 3);
        let micros = micros.map_err(|error| ExperimentError::Internal(error.to_string()))?;
        Ok(Self { updates: 0, conflicts: 0, locked: 0, micros })
    }

    fn record(&mut self, updated: &memory::Updated, took: Duration) {
        self.updates += 1;
        self.conflicts += u64::from(updated.conflicts);
        self.locked += u64::from(updated.locked);
        self.micros.saturating_record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    fn add(&mut self, other: &Self) -> Result<(), ExperimentError> {
        self.updates += other.updates;
        self.conflicts += other.conflicts;
        self.locked += other.locked;
        self.micros.add(&other.micros).map_err(|error| ExperimentError::Internal(error.to_string()))
    }

    fn cell(
        &self,
        strategy: memory::Strategy,
        workers: u32,
        keys: u32,
        work: Duration,
        wall: Duration,
        final_sum: u64,
    ) -> Cell {
        let per_update = |count: u64| rounded(count as f64 / self.updates.max(1) as f64);
        let millis = |quantile| rounded(self.micros.value_at_quantile(quantile) as f64 / 1e3);
        let work_ms = u64::try_from(work.as_millis()).unwrap_or(u64::MAX);
        Cell {
            strategy: strategy.name(),
            workers,
            keys,
            work_ms,
            updates: self.updates,
            updates_per_s: rounded(self.updates as f64 / wall.as_secs_f64().max(1e-3)),
            conflicts_per_update: per_update(self.conflicts),
            locked: per_update(self.locked),
            p50_ms: millis(0.5),
            p99_ms: millis(0.99),
            lost: i64::try_from(i128::from(self.updates) - i128::from(final_sum)).unwrap_or(i64::MAX),
        }
    }
}

impl SweepReport {
    /// Whether no cell lost or doubled an update.
    pub fn is_exact(&self) -> bool {
        self.cells.iter().all(|cell| cell.lost == 0)
    }
}
