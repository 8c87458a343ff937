//! A worker's process: the real lock on simulated streams, and what it does with it.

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
use super::log::{Ear, Log, What};
use super::memory::{Answer, Ask, Line};
use super::pause::{PausableStream, PauseSwitch, Point};
use super::{Host, Lists, Shape, Votes};

/// Opens streams of this host, which stand still when its process does.
pub(super) struct Roads(pub(super) PauseSwitch);

impl fmt::Debug for Roads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Roads")
    }
}

impl Connector for Roads {
    fn connect<'a>(&'a self, address: &'a str) -> ConnectFuture<'a> {
        Box::pin(async move {
            self.0.pass().await;
            if self.0.refusal(address).load(Ordering::Relaxed) {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            }
            let stream = TcpStream::connect(self.0.resolve(address)).await?;
            Ok(Box::new(PausableStream::to(address, stream, &self.0)) as Box<dyn ByteStream>)
        })
    }
}

/// Owner values and jitter from the seed. No two are equal: the first half counts.
#[derive(Debug)]
pub(crate) struct Dice {
    drawn: Arc<AtomicU64>,
    rng: Mutex<fastrand::Rng>,
}

impl Dice {
    pub(crate) fn new(drawn: &Arc<AtomicU64>, seed: u64) -> Self {
        Self { drawn: Arc::clone(drawn), rng: Mutex::new(fastrand::Rng::with_seed(seed)) }
    }

    fn rng(&self) -> std::sync::MutexGuard<'_, fastrand::Rng> {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entropy for Dice {
    fn owner(&self) -> Owner {
        let number = self.drawn.fetch_add(1, Ordering::Relaxed) + 1;
        // The first eight digits name it in a printed history; from the low half an operator draws
        // epochs.
        Owner::from_bits(u128::from(number) << 96 | u128::from(self.rng().u64(..)))
    }

    fn chance(&self) -> f64 {
        self.rng().f64()
    }
}

/// The default of `max_rejoin_wait`.
pub(crate) const CAP: Duration = Duration::from_secs(30);

/// How the lock of a worker is set up.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct LockSettings {
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Duration,
    pub(crate) drift: Drift,
    /// The client's `max_rejoin_wait`.
    pub(crate) cap: Duration,
    /// Whether it brings nodes back that do not vote.
    pub(crate) auto_join: bool,
    /// The mutant that the protocol has in it, at workers and at nodes.
    pub(crate) mutants: Mutants,
}

/// What a worker's software is given, fresh at each start of its process.
pub(crate) struct Worker {
    pub(crate) host: Host,
    pub(crate) locks: DistributedLock,
    /// Those of a program that does not know all nodes.
    pub(crate) outdated: Option<DistributedLock>,
    pub(crate) memory: Line,
    pub(crate) clock: Arc<WorkerClock>,
    pub(crate) log: Log,
    pub(crate) votes: Votes,
    pub(crate) dice: fastrand::Rng,
    urls: Vec<String>,
    owners: Arc<AtomicU64>,
    #[cfg(feature = "mutants")]
    mutants: Mutants,
}

/// A worker's software.
pub(crate) type Job = Arc<dyn Fn(Worker) -> Pin<Box<dyn Future<Output = ()>>>>;

impl Worker {
    pub(super) fn new(
        host: Host,
        shape: &Shape,
        clock: &Arc<WorkerClock>,
        log: &Log,
        votes: &Votes,
        (owners, seed): (&Arc<AtomicU64>, u64),
    ) -> Self {
        let dice = Dice::new(owners, seed);
        let seed = dice.rng().u64(..);
        let node = |id| format!("redis://{}:{}", shape.node(host, NodeId::new(id)), super::PORT);
        let build = |nodes: usize, dice: Dice| {
            let settings = shape.lock;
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
                .entropy(Arc::new(dice))
                .max_rejoin_wait(settings.cap)
                .connector(Arc::new(Roads(clock.switch.clone())))
                .recorder(Arc::new(Ear { host, log: log.clone() }))
                // No operator is there.
                .restart_after_total_loss(true);
            builder.build().expect("drawn settings are sound")
        };
        let locks = build(shape.nodes, dice);
        let outdated =
            (shape.lists == Lists::Outdated).then(|| build(shape.nodes - 2, Dice::new(owners, seed)));
        let (memory, log) = (Line::new(clock), log.clone());
        let (clock, votes) = (Arc::clone(clock), votes.clone());
        let urls = (0..shape.nodes).map(node).collect();
        let (dice, owners) = (fastrand::Rng::with_seed(seed), Arc::clone(owners));
        Self {
            host,
            locks,
            outdated,
            memory,
            clock,
            log,
            votes,
            dice,
            urls,
            owners,
            #[cfg(feature = "mutants")]
            mutants: shape.lock.mutants,
        }
    }

    /// A new client on this host, with default settings.
    pub(crate) fn client(&mut self) -> LockBuilder {
        DistributedLock::builder()
            .nodes(&self.urls)
            .clock(Arc::clone(&self.clock) as Arc<dyn Clock>)
            .entropy(Arc::new(Dice::new(&self.owners, self.dice.u64(..))))
            .connector(Arc::new(Roads(self.clock.switch.clone())))
    }

    /// The same, with the world's mutant, and with its attempts in the log.
    pub(crate) fn recorded_client(&mut self) -> LockBuilder {
        let builder = self.client();
        #[cfg(feature = "mutants")]
        let builder = builder.mutants(self.mutants);
        builder.recorder(Arc::new(Ear { host: self.host, log: self.log.clone() }))
    }

    /// Passes time as this process sees it.
    pub(crate) async fn think(&mut self, longest: Duration) {
        let span = longest.mul_f64(self.dice.f64());
        self.clock.sleep(span).await;
    }

    /// Adds one, in the critical section; false if the update has to be begun again.
    pub(crate) async fn add_one(
        &mut self,
        resource: &str,
        guard: Option<&LockGuard>,
        thinking: Duration,
        operation: u128,
    ) -> bool {
        let token = guard.and_then(|guard| guard.token());
        let switch = self.clock.switch.clone();
        switch.point(Point::BeforeRead).await;
        let Answer::Value { value, version } = self.memory.ask(resource, token, &Ask::Read).await else {
            return false;
        };
        self.think(thinking).await;
        if guard.is_some_and(|guard| !guard.is_held()) {
            return false;
        }
        switch.point(Point::BeforeWrite).await;
        let write = Ask::Write { value: value + 1, base: version, operation };
        let done = self.memory.ask(resource, token, &write).await == Answer::Applied;
        switch.point(Point::BeforeRelease).await;
        done
    }

    pub(crate) fn done(&self, number: u64) {
        self.log.add(self.host, What::Done(number));
    }
}
