//! A simulated etcd or ZooKeeper: the specification of a queue, behind an unreliable network.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use redfence_testing::queue::{Place, ReferenceQueue};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::process::{Process, micros};
use super::sync::{Observed, lock};
use crate::backend::queue::{Contender, ExtendOutcome, QueueError, Service};
use crate::lease::clock::Clock as _;
use crate::lease::report::{NodeError, Report};
use crate::lease::{Inspection, Label};
use crate::proto::queue::{Enqueued, Liveness, WaitMode};
use crate::proto::{FencingToken, Owner, Ttl};

/// A waiter whose watch does not fire reads the queue again after this long.
const LOOK_AGAIN: Duration = Duration::from_secs(5);

/// The network's delays and faults. Rates are per thousand messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    /// The maximum delay in each direction.
    pub(super) latency: Duration,
    /// Requests that never arrive.
    pub(super) lost: u32,
    /// Requests that are executed, but whose reply is lost.
    pub(super) unheard: u32,
    /// Requests that arrive up to a TTL late.
    pub(super) late: u32,
    /// Watches that never fire.
    pub(super) missed: u32,
}

/// The service that all processes share.
#[derive(Debug)]
pub(super) struct Cluster {
    queue: Mutex<(Instant, ReferenceQueue<Owner>)>,
    changed: Notify,
    is_up: Observed<bool>,
    network: Network,
    ttl: Duration,
    chance: Mutex<Rng>,
    /// Set once fault injection has ended.
    is_healed: AtomicBool,
    marks: Mutex<BTreeMap<&'static str, u64>>,
}

impl Cluster {
    pub(super) fn new(network: Network, ttl: Duration, seed: u64) -> Arc<Self> {
        let cluster = Arc::new(Self {
            queue: Mutex::new((Instant::now(), ReferenceQueue::default())),
            changed: Notify::new(),
            is_up: Observed::new(true),
            network,
            ttl,
            chance: Mutex::new(Rng::with_seed(seed)),
            is_healed: AtomicBool::new(false),
            marks: Mutex::default(),
        });
        tokio::spawn(Arc::clone(&cluster).tend());
        cluster
    }

    /// Counts a coverage mark.
    pub(super) fn mark(&self, what: &'static str) {
        *lock(&self.marks).entry(what).or_default() += 1;
    }

    pub(super) fn marks(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.marks).clone()
    }

    pub(super) fn heal(&self) {
        self.is_healed.store(true, Ordering::Relaxed);
        self.set_up(true);
    }

    pub(super) fn set_up(&self, is_up: bool) {
        self.is_up.set(is_up);
    }

    /// Removes expired entries, then applies `request` to the queue without network delay.
    pub(super) fn with<T>(&self, request: impl FnOnce(&mut ReferenceQueue<Owner>) -> T) -> T {
        let mut kept = lock(&self.queue);
        let (at, queue) = &mut *kept;
        let numbers = |queue: &ReferenceQueue<Owner>| -> Vec<u64> {
            queue.places().iter().map(|place| place.number).collect()
        };
        let (now, before) = (Instant::now(), numbers(queue));
        queue.pass(micros(now - *at));
        *at = now;
        let ended: Vec<Owner> =
            queue.places().iter().filter(|place| place.left == 0).map(|place| place.who).collect();
        for who in &ended {
            queue.remove(*who);
        }
        let said = request(queue);
        let changed = numbers(queue) != before;
        drop(kept);
        if changed {
            self.changed.notify_waiters();
        }
        if !ended.is_empty() {
            self.mark("place ended");
        }
        said
    }

    /// Removes entries when their TTL ends.
    async fn tend(self: Arc<Self>) {
        loop {
            let next = self.with(|queue| queue.places().iter().map(|place| place.left).min());
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = sleep(next.map_or(LOOK_AGAIN, Duration::from_micros)) => {}
            }
        }
    }

    /// Waits until the queue satisfies the condition.
    async fn until(&self, options: impl Fn(&ReferenceQueue<Owner>) -> bool) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.with(|queue| options(queue)) {
                return;
            }
            changed.await;
        }
    }

    /// Decides at random whether a fault occurs now, and if so counts its coverage mark.
    fn goes_wrong(&self, share: u32, what: &'static str) -> bool {
        let wrong = lock(&self.chance).u32(0..1_000) < share && !self.is_healed.load(Ordering::Relaxed);
        if wrong {
            self.mark(what);
        }
        wrong
    }

    pub(super) fn way(&self) -> Duration {
        let longest = micros(self.network.latency);
        Duration::from_micros(lock(&self.chance).u64(longest / 4..=longest))
    }

    /// Sends a request over the network. Dropping the future does not stop its delivery.
    pub(super) fn carry<T: Send + 'static, F>(
        self: &Arc<Self>,
        request: F,
    ) -> impl Future<Output = T> + Send + use<T, F>
    where
        F: FnOnce(&mut ReferenceQueue<Owner>) -> T + Send + 'static,
    {
        let (done, answer) = oneshot::channel();
        let (mut there, back) = (self.way(), self.way());
        let lost = self.goes_wrong(self.network.lost, "request lost");
        let unheard = self.goes_wrong(self.network.unheard, "answer lost");
        if self.goes_wrong(self.network.late, "request late") {
            there += self.ttl.mul_f64(lock(&self.chance).f64());
        }
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            sleep(there).await;
            if lost {
                return;
            }
            cluster.is_up.until(true).await;
            let said = cluster.with(request);
            sleep(back).await;
            if !unheard {
                let _ = done.send(said);
            }
        });
        async move {
            match answer.await {
                Ok(said) => said,
                Err(_) => pending().await,
            }
        }
    }

    /// An entry's remaining TTL after a keep-alive. A session's timeout may have started up to a third of the
    /// TTL before the request from which the holder counts.
    fn life(&self, liveness: Liveness) -> u64 {
        let ttl = micros(self.ttl);
        match liveness {
            Liveness::Lease => ttl,
            Liveness::Session => ttl - lock(&self.chance).u64(0..=ttl / 3),
        }
    }

    /// Sends the pings with which a client library keeps the session of its process alive.
    pub(super) async fn keep_session(self: Arc<Self>, process: Process) {
        loop {
            process.sleep(self.ttl / 7).await;
            let (owner_of, ttl) = (process.clone(), micros(self.ttl));
            // The reply is ignored.
            drop(self.carry(move |queue| {
                let places = queue.places().to_vec();
                for place in places.iter().filter(|place| owner_of.has_drawn(place.who)) {
                    queue.renew(place.who, ttl);
                }
            }));
        }
    }
}

/// One process's client of the service. With `SESSIONS` its entries share a session; otherwise each has a
/// lease.
#[derive(Clone, Debug)]
pub(super) struct Simulated<const SESSIONS: bool> {
    pub(super) cluster: Arc<Cluster>,
    pub(super) process: Process,
    pub(super) node_timeout: Duration,
}

#[derive(Debug)]
pub(super) struct SimulatedContender<const SESSIONS: bool> {
    service: Simulated<SESSIONS>,
    owner: Owner,
}

impl<const SESSIONS: bool> Service for Simulated<SESSIONS> {
    type Contender = SimulatedContender<SESSIONS>;

    fn contender(&self, _: &str, owner: Owner, _: Ttl) -> Self::Contender {
        SimulatedContender { service: self.clone(), owner }
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["simulated".to_owned()]
    }

    async fn list(&self) -> Result<Vec<(String, Inspection)>, NodeError> {
        unreachable!("not asked")
    }

    async fn inspect(&self, _: &str) -> Result<Inspection, NodeError> {
        unreachable!("not asked")
    }

    async fn evict(&self, _: &str, _: Owner) -> Result<bool, NodeError> {
        unreachable!("not asked")
    }

    async fn prolong(&self, _: &str, _: Owner, _: Duration) -> ExtendOutcome {
        unreachable!("not asked")
    }
}

impl<const SESSIONS: bool> SimulatedContender<SESSIONS> {
    /// Sends a request, and waits for `limit` or the node timeout, whichever is shorter.
    async fn ask<T: Send + 'static>(
        &self,
        limit: Duration,
        request: impl FnOnce(&mut ReferenceQueue<Owner>) -> T + Send + 'static,
    ) -> Result<T, QueueError> {
        let Simulated { cluster, process, node_timeout } = &self.service;
        let answer = tokio::select! {
            biased;
            said = cluster.carry(request) => Ok(said),
            () = process.sleep(limit.min(*node_timeout)) => Err(QueueError::Failed(Report::default())),
        };
        process.runs().await;
        answer
    }

    /// Simulates a watch for the condition. If the watch is lost, returns after the poll interval.
    async fn news(&self, options: impl Fn(&ReferenceQueue<Owner>) -> bool) {
        let Simulated { cluster, process, .. } = &self.service;
        if cluster.goes_wrong(cluster.network.missed, "watch missed") {
            process.sleep(LOOK_AGAIN).await;
        } else {
            cluster.until(options).await;
            sleep(cluster.way()).await;
            process.runs().await;
        }
    }
}

impl<const SESSIONS: bool> Contender for SimulatedContender<SESSIONS> {
    const SERVICE: &'static str = "simulated";
    const LIVENESS: Liveness = if SESSIONS { Liveness::Session } else { Liveness::Lease };

    async fn enter(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        let (owner, cluster) = (self.owner, Arc::clone(&self.service.cluster));
        let life = cluster.life(Self::LIVENESS);
        let entered = self.ask(limit, move |queue| {
            let Place { number, .. } = queue.enter(owner, mode == WaitMode::OnlyIfFree, life)?;
            Some((number, queue.before(number).is_none()))
        });
        match (entered.await?, mode) {
            (Some((number, first)), _) => {
                let token = FencingToken::from_wire(number);
                Ok(Some(Enqueued { token, granted: cluster.ttl, first }))
            }
            (None, WaitMode::OnlyIfFree) => Ok(None),
            (None, WaitMode::Queue) => Err(QueueError::Gone),
        }
    }

    async fn turn(&self) -> Result<(), QueueError> {
        let owner = self.owner;
        loop {
            let seen = self
                .ask(Duration::MAX, move |queue| queue.place(owner).map(|mine| queue.before(mine.number)));
            let Some(before) = seen.await?.ok_or(QueueError::Gone)? else { return Ok(()) };
            let is_there = |queue: &ReferenceQueue<Owner>, who| queue.place(who).is_some();
            self.news(|queue| !is_there(queue, owner) || !is_there(queue, before.who)).await;
        }
    }

    async fn sign(&self, _: &Label) {}

    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        let (owner, life) = (self.owner, self.service.cluster.life(Self::LIVENESS));
        let renewed = self.ask(limit, move |queue| queue.renew(owner, life)).await?;
        if renewed { Ok(()) } else { Err(QueueError::Gone) }
    }

    async fn gone(&self) {
        let is_gone = |queue: &ReferenceQueue<Owner>| queue.place(self.owner).is_none();
        while !self.service.cluster.with(|queue| is_gone(queue)) {
            self.news(is_gone).await;
        }
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        let owner = self.owner;
        self.ask(Duration::MAX, move |queue| queue.leave(owner)).await
    }

    async fn tidy(&self) {}
}
