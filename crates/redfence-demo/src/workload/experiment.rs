//! One experiment: a number of runs with the same settings.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Barrier;
use tokio::task::JoinSet;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::{DEFAULT_TTL, DistributedLock, LockBuilder};
use redfence::memory::StoreUrl;
use redfence::node::EmbeddedCluster;
use redfence_proto::redlock::Mode;

use crate::clock::Stopwatch;
use crate::range::OutOfRange;

use super::counter::Counter;
use super::entropy::SeededEntropy;
use super::error::ExperimentError;
use super::fault::Fault;
use super::inject::{FaultTargets, Injector};
use super::links::Links;
use super::report::{RunReport, Settings, Summary, Tally};
use super::strategy::Strategy;
use super::watch::Watch;
use super::worker::{LOCK_NAME, Worker};

/// The node timeout while no fault is injected. Workers can saturate the CPU that embedded nodes need, and
/// attempts that time out only add to the load.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// An experiment. Make one with [`Experiment::new`], change its fields, and [`run`](Self::run) it.
#[derive(Clone, Debug)]
pub struct Experiment {
    /// How the counter is protected.
    pub strategy: Strategy,
    /// The lock's nodes, as URLs; the members of etcd, as URLs; the servers of ZooKeeper, as
    /// `host:port` with a chroot after the last. Not needed without a lock.
    pub nodes: Vec<String>,
    /// Number of workers, 1 to 256.
    pub workers: u32,
    /// Increments per worker.
    pub ops: u64,
    /// Number of runs, each with a new counter.
    pub runs: u32,
    /// The store that holds the counter.
    pub memory: StoreUrl,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// TTL of the lock.
    pub ttl: Duration,
    /// Prefix of the lock's key.
    pub prefix: String,
    /// Allow one node, or an even number.
    pub allow_weak_quorum: bool,
    /// Seeds the random choices made here: how often a worker yields, and jitter. Owner values stay
    /// random, and threads and networks are not controlled: the same seed does not give the same
    /// history.
    pub seed: u64,
    /// Measures runs and latencies.
    pub clock: Arc<dyn Clock>,
}

impl Experiment {
    /// Three workers, 1000 operations each, one run, in this process.
    pub fn new(strategy: Strategy, nodes: Vec<String>) -> Self {
        Self {
            strategy,
            nodes,
            workers: 3,
            ops: 1000,
            runs: 1,
            memory: StoreUrl::InProcess,
            faults: Vec::new(),
            ttl: DEFAULT_TTL,
            prefix: String::new(),
            allow_weak_quorum: false,
            seed: 0,
            clock: Arc::new(SystemClock::default()),
        }
    }

    /// The value that the counter must reach in one run.
    pub fn expected(&self) -> u64 {
        u64::from(self.workers).saturating_mul(self.ops)
    }

    /// Executes all runs, one after the other.
    ///
    /// # Errors
    /// An [`ExperimentError`] if the experiment could not run. A wrong counter is a result, not an
    /// error.
    pub async fn run(&self, watch: &Watch) -> Result<Summary, ExperimentError> {
        self.run_with(None, watch).await
    }

    /// Like [`run`](Self::run), on an embedded cluster, which also allows node faults.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_on(&self, cluster: &EmbeddedCluster, watch: &Watch) -> Result<Summary, ExperimentError> {
        let own = Self { nodes: cluster.urls(), ..self.clone() };
        own.run_with(Some(cluster), watch).await
    }

    async fn run_with(
        &self,
        cluster: Option<&EmbeddedCluster>,
        watch: &Watch,
    ) -> Result<Summary, ExperimentError> {
        self.check(cluster.is_some())?;
        self.probe().await?;
        let mut runs = Vec::new();
        let mut latencies = Tally::new()?.acquire_micros;
        for number in 0..self.runs {
            let run = self.run_once(number, cluster, watch).await?;
            latencies.add(&run.1).map_err(|error| ExperimentError::Internal(error.to_string()))?;
            runs.push(run.0);
        }
        Ok(Summary::new(self.setting(), runs, &latencies))
    }

    /// The settings as reports contain them.
    fn setting(&self) -> Settings {
        Settings {
            strategy: self.strategy,
            workers: self.workers,
            ops: self.ops,
            expected: self.expected(),
            faults: self.faults.iter().map(|fault| fault.name()).collect(),
        }
    }

    fn check(&self, is_embedded: bool) -> Result<(), ExperimentError> {
        let limits = [
            ("workers", u64::from(self.workers), 256),
            ("ops", self.ops, 1_000_000_000),
            ("runs", u64::from(self.runs), 100_000),
        ];
        for (option, given, max) in limits {
            OutOfRange::check(option, given, max)?;
        }
        self.faults.iter().try_for_each(|&fault| self.check_fault(fault, is_embedded))
    }

    fn check_fault(&self, fault: Fault, is_embedded: bool) -> Result<(), ExperimentError> {
        let given = self.nodes.len();
        let min = fault.min_nodes();
        // A pause only needs a worker; all other faults need nodes or connections of our own.
        if !self.strategy.always_locks() || !(self.strategy.is_on_nodes() || fault == Fault::Pause) {
            return Err(ExperimentError::NoEffect { fault, strategy: self.strategy.name() });
        }
        if fault.needs_embedded_nodes() && !is_embedded {
            return Err(ExperimentError::NeedsEmbeddedNodes(fault));
        }
        let not_tcp = self.nodes.iter().position(|url| !url.trim().starts_with("redis://"));
        if fault.needs_tcp()
            && let Some(index) = not_tcp
        {
            return Err(ExperimentError::NotTcp { fault, node: index + 1 });
        }
        if given < min {
            return Err(ExperimentError::TooFewNodes { fault, given, min });
        }
        Ok(())
    }

    /// Acquires once before the measurement: initialises fresh nodes, and fails early on errors
    /// that waiting cannot cure.
    pub(super) async fn probe(&self) -> Result<(), ExperimentError> {
        let Some(locks) = self.lock_with(0, |builder| builder.node_timeout(NODE_TIMEOUT))? else {
            return Ok(());
        };
        let acquired = match locks.try_acquire(LOCK_NAME).await {
            // The first attempt also pays for the connections.
            Err(AcquireError::ValidityExhausted { .. }) => {
                locks.acquire_timeout(LOCK_NAME, NODE_TIMEOUT).await
            }
            acquired => acquired,
        };
        match acquired {
            Ok(guard) => drop(guard.release().await),
            Err(AcquireError::Contended { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        locks.drain(NODE_TIMEOUT).await;
        Ok(())
    }

    /// A lock with its own connections, for one worker.
    fn lock(&self, seed: u64) -> Result<Option<DistributedLock>, ConfigError> {
        self.lock_with(seed, |builder| builder)
    }

    /// A builder for the service that keeps the lock.
    fn backend_builder(&self) -> Option<LockBuilder> {
        let builder = DistributedLock::builder().trust_settings();
        let nodes = self.nodes.clone();
        match self.strategy {
            Strategy::None | Strategy::Optimistic => None,
            Strategy::Classic => Some(builder.nodes(nodes).mode(Mode::Classic)),
            Strategy::Fenced | Strategy::Adaptive => Some(builder.nodes(nodes)),
            Strategy::Etcd => Some(builder.etcd(nodes)),
            Strategy::ZooKeeper => Some(builder.zookeeper(nodes.join(","))),
        }
    }

    fn lock_with(
        &self,
        seed: u64,
        settings: impl FnOnce(LockBuilder) -> LockBuilder,
    ) -> Result<Option<DistributedLock>, ConfigError> {
        let Some(builder) = self.backend_builder() else { return Ok(None) };
        let builder = builder
            .ttl(self.ttl)
            .prefix(self.prefix.clone())
            .allow_weak_quorum(self.allow_weak_quorum)
            .entropy(Arc::new(SeededEntropy::new(seed)));
        settings(builder).build().map(Some)
    }

    /// The injector of one run, if there are faults.
    fn injector(
        &self,
        cluster: Option<&EmbeddedCluster>,
        seed: u64,
    ) -> Result<Option<Arc<Injector>>, ConfigError> {
        if self.faults.is_empty() {
            return Ok(None);
        }
        let locks = self.lock(seed)?;
        let addresses = locks.as_ref().map(DistributedLock::addresses).unwrap_or_default();
        let targets = FaultTargets {
            cluster: cluster.cloned(),
            links: (0..self.workers).map(|_| Arc::new(Links::to(&addresses))).collect(),
            addresses,
            locks,
            fenced: self.strategy.is_fenced(),
            rng: redfence::sync::Mutex::new(fastrand::Rng::with_seed(seed)),
        };
        Ok(Some(Arc::new(Injector::new(
            &self.faults,
            self.workers,
            self.expected(),
            self.ttl,
            Arc::clone(&self.clock),
            targets,
        ))))
    }

    /// A worker's lock. It has links if faults are injected, and connects through them if a fault affects them.
    pub(super) fn worker_lock(
        &self,
        seed: u64,
        counter: &Counter,
        links: Option<&Arc<Links>>,
    ) -> Result<Option<DistributedLock>, ConfigError> {
        let uses_links = self.faults.iter().any(|fault| fault.needs_tcp());
        self.lock_with(seed, |builder| {
            let builder = builder.backend_id(counter.backend().clone());
            match links {
                Some(links) if uses_links => builder.connector(links.clone()),
                Some(_) => builder,
                None => builder.node_timeout(NODE_TIMEOUT),
            }
        })
    }

    async fn run_once(
        &self,
        number: u32,
        cluster: Option<&EmbeddedCluster>,
        watch: &Watch,
    ) -> Result<(RunReport, hdrhistogram::Histogram<u64>), ExperimentError> {
        let mut rng = fastrand::Rng::with_seed(self.seed.wrapping_add(u64::from(number)));
        let counter = Counter::create(&self.memory).await?;
        let injector = self.injector(cluster, rng.u64(..))?;
        let start = Arc::new(Barrier::new(self.workers as usize + 1));
        // This thread can be preempted between two wake-ups, for longer than a short run takes.
        let running = Arc::new(Barrier::new(self.workers as usize));
        let mut workers = JoinSet::new();
        for index in 0..self.workers as usize {
            let links = injector.as_ref().map(|injector| &injector.targets.links[index]);
            let worker = Worker {
                index,
                ops: self.ops,
                locks: self.worker_lock(rng.u64(..), &counter, links)?,
                fenced: self.strategy.is_fenced(),
                update_strategy: self.strategy.update_strategy(),
                counter: counter.open().await?,
                injector: injector.clone(),
                rng: fastrand::Rng::with_seed(rng.u64(..)),
                clock: Arc::clone(&self.clock),
                watch: watch.clone(),
                tally: Tally::new()?,
            };
            let start = Arc::clone(&start);
            let running = Arc::clone(&running);
            workers.spawn(async move {
                start.wait().await;
                running.wait().await;
                worker.run().await
            });
        }
        start.wait().await;
        let stopwatch = Stopwatch::start(&self.clock);
        let result = match &injector {
            None => join_workers(&mut workers, watch).await,
            Some(injector) => injector.run_beside(join_workers(&mut workers, watch), watch).await,
        };
        let wall = stopwatch.elapsed();
        let final_value = counter.finish().await;
        let total = result?;
        let final_value = final_value?;
        let injected = injector.map(|injector| injector.counts()).unwrap_or_default();
        Ok((total.report(self.expected(), final_value, wall, injected), total.acquire_micros))
    }
}

/// Waits for all workers, and adds up their counts.
async fn join_workers(
    workers: &mut JoinSet<Result<Tally, ExperimentError>>,
    watch: &Watch,
) -> Result<Tally, ExperimentError> {
    let mut total = Tally::new()?;
    let mut failed = None;
    while let Some(ended) = workers.join_next().await {
        match ended.map_err(|error| ExperimentError::Internal(error.to_string())).flatten() {
            Ok(tally) => total.add(&tally)?,
            Err(error) => {
                // The other workers might wait for a lock that is never released.
                watch.stop();
                failed = failed.or(Some(error));
            }
        }
    }
    failed.map_or(Ok(total), Err)
}
