//! A worker process: the production lock client on simulated streams, and its critical section.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redfence::lock::clock::{Clock, Entropy};
use redfence::lock::{ByteStream, ConnectFuture, Connector, Mode};
use redfence::{DistributedLock, LockBuilder, LockGuard};
use redfence_proto::mutant::Mutants;
use redfence_proto::{Drift, NodeId, Owner};
use turmoil::net::TcpStream;

use super::clock::WorkerClock;
use super::counter_store::{StoreClient, StoreReply, StoreRequest};
use super::log::{Log, LogEvent, SessionRecorder};
use super::pause::{PausableStream, PausePoint, PauseSwitch};
use super::{Host, NodeLists, NodeVotes, WorldConfig};

/// Opens simulated connections, which block while the process is paused.
pub(super) struct SimConnector(pub(super) PauseSwitch);

impl fmt::Debug for SimConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimConnector")
    }
}

impl Connector for SimConnector {
    fn connect<'a>(&'a self, address: &'a str) -> ConnectFuture<'a> {
        Box::pin(async move {
            self.0.wait_until_resumed().await;
            if self.0.refusal(address).load(Ordering::Relaxed) {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            }
            let stream = TcpStream::connect(self.0.resolve(address)).await?;
            Ok(Box::new(PausableStream::for_address(address, stream, &self.0)) as Box<dyn ByteStream>)
        })
    }
}

/// Seeded owner values and jitter. A shared counter in the high bits makes the owner values unique.
#[derive(Debug)]
pub(crate) struct SeededEntropy {
    owner_count: Arc<AtomicU64>,
    rng: Mutex<fastrand::Rng>,
}

impl SeededEntropy {
    pub(crate) fn new(owner_count: &Arc<AtomicU64>, seed: u64) -> Self {
        Self { owner_count: Arc::clone(owner_count), rng: Mutex::new(fastrand::Rng::with_seed(seed)) }
    }

    fn rng(&self) -> std::sync::MutexGuard<'_, fastrand::Rng> {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entropy for SeededEntropy {
    fn owner(&self) -> Owner {
        let serial = self.owner_count.fetch_add(1, Ordering::Relaxed) + 1;
        // The first eight hex digits identify the owner in the log. Joins take their epochs from the low
        // half.
        Owner::from_bits(u128::from(serial) << 96 | u128::from(self.rng().u64(..)))
    }

    fn chance(&self) -> f64 {
        self.rng().f64()
    }
}

/// The default of `max_rejoin_wait`.
pub(crate) const MAX_REJOIN_WAIT: Duration = Duration::from_secs(30);

/// The settings of a worker's lock client.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct LockSettings {
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Duration,
    pub(crate) drift: Drift,
    pub(crate) max_rejoin_wait: Duration,
    /// Whether the client rejoins non-voting nodes.
    pub(crate) auto_join: bool,
    /// The protocol mutants that are enabled in the workers and the nodes.
    pub(crate) mutants: Mutants,
}

/// The context of a [`Job`]. It is created anew at each start of the process.
pub(crate) struct Worker {
    pub(crate) host: Host,
    pub(crate) locks: DistributedLock,
    /// A second client, whose list lacks two nodes.
    pub(crate) outdated_client: Option<DistributedLock>,
    pub(crate) store: StoreClient,
    pub(crate) clock: Arc<WorkerClock>,
    pub(crate) log: Log,
    pub(crate) votes: NodeVotes,
    pub(crate) rng: fastrand::Rng,
    urls: Vec<String>,
    owner_count: Arc<AtomicU64>,
    #[cfg(feature = "mutants")]
    mutants: Mutants,
}

/// The program that a worker runs.
pub(crate) type Job = Arc<dyn Fn(Worker) -> Pin<Box<dyn Future<Output = ()>>>>;

impl Worker {
    pub(super) fn new(
        host: Host,
        config: &WorldConfig,
        clock: &Arc<WorkerClock>,
        log: &Log,
        votes: &NodeVotes,
        (owner_count, seed): (&Arc<AtomicU64>, u64),
    ) -> Self {
        let entropy = SeededEntropy::new(owner_count, seed);
        let seed = entropy.rng().u64(..);
        let node = |id| format!("redis://{}:{}", config.node(host, NodeId::new(id)), super::PORT);
        let build = |nodes: usize, entropy: SeededEntropy| {
            let settings = config.lock;
            let builder = DistributedLock::builder();
            #[cfg(feature = "mutants")]
            let builder = builder.mutants(settings.mutants);
            let builder = builder
                .nodes((0..nodes).map(node))
                .mode(settings.mode)
                .ttl(settings.ttl)
                .node_timeout(settings.node_timeout)
                .drift(settings.drift)
                .auto_join(settings.auto_join)
                .clock(Arc::clone(clock) as Arc<dyn Clock>)
                .entropy(Arc::new(entropy))
                .max_rejoin_wait(settings.max_rejoin_wait)
                .connector(Arc::new(SimConnector(clock.switch.clone())))
                .recorder(Arc::new(SessionRecorder { host, log: log.clone() }))
                // The simulation has no operator who could run `redfence init`.
                .restart_after_total_loss(true);
            builder.build().expect("drawn settings are sound")
        };
        let locks = build(config.nodes, entropy);
        let outdated_client = (config.node_lists == NodeLists::Outdated)
            .then(|| build(config.nodes - 2, SeededEntropy::new(owner_count, seed)));
        let (store, log) = (StoreClient::new(clock), log.clone());
        let (clock, votes) = (Arc::clone(clock), votes.clone());
        let urls = (0..config.nodes).map(node).collect();
        let (rng, owner_count) = (fastrand::Rng::with_seed(seed), Arc::clone(owner_count));
        Self {
            host,
            locks,
            outdated_client,
            store,
            clock,
            log,
            votes,
            rng,
            urls,
            owner_count,
            #[cfg(feature = "mutants")]
            mutants: config.lock.mutants,
        }
    }

    /// A new client on this host, with default settings.
    pub(crate) fn client(&mut self) -> LockBuilder {
        DistributedLock::builder()
            .nodes(&self.urls)
            .clock(Arc::clone(&self.clock) as Arc<dyn Clock>)
            .entropy(Arc::new(SeededEntropy::new(&self.owner_count, self.rng.u64(..))))
            .connector(Arc::new(SimConnector(self.clock.switch.clone())))
    }

    /// Like [`client`](Self::client), but with the run's mutants, and with its sessions logged.
    pub(crate) fn recorded_client(&mut self) -> LockBuilder {
        let builder = self.client();
        #[cfg(feature = "mutants")]
        let builder = builder.mutants(self.mutants);
        builder.recorder(Arc::new(SessionRecorder { host: self.host, log: self.log.clone() }))
    }

    /// Sleeps for a random time of up to `max`, on this host's clock.
    pub(crate) async fn sleep_up_to(&mut self, max: Duration) {
        let duration = max.mul_f64(self.rng.f64());
        self.clock.sleep(duration).await;
    }

    /// Increments a counter in the critical section. Returns false if the update must be retried.
    pub(crate) async fn increment(
        &mut self,
        lock_name: &str,
        guard: Option<&LockGuard>,
        think_time: Duration,
        operation_id: u128,
    ) -> bool {
        let token = guard.and_then(|guard| guard.token());
        let switch = self.clock.switch.clone();
        switch.pause_point(PausePoint::BeforeRead).await;
        let StoreReply::Value { value, version } =
            self.store.send(lock_name, token, &StoreRequest::Read).await
        else {
            return false;
        };
        self.sleep_up_to(think_time).await;
        if guard.is_some_and(|guard| !guard.is_held()) {
            return false;
        }
        switch.pause_point(PausePoint::BeforeWrite).await;
        let write = StoreRequest::Write { value: value + 1, base: version, operation_id };
        let done = self.store.send(lock_name, token, &write).await == StoreReply::Applied;
        switch.pause_point(PausePoint::BeforeRelease).await;
        done
    }

    pub(crate) fn log_done(&self, index: u64) {
        self.log.add(self.host, LogEvent::UpdateDone(index));
    }
}
