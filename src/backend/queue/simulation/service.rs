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
use super::sync::{Watched, lock};
use crate::backend::queue::{Contender, ExtendOutcome, QueueError, Service};
use crate::lease::clock::Clock as _;
use crate::lease::report::{NodeError, Report};
use crate::lease::{Inspection, Label};
use crate::proto::queue::{Enqueued, Liveness, WaitMode};
use crate::proto::{FencingToken, Owner, Ttl};

/// A waiter whose watch does not fire reads the queue again after this long.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The network's delays and faults. Rates are per thousand messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    /// The maximum delay in each direction.
    pub(super) latency: Duration,
    /// Requests that never arrive.
    pub(super) lost_requests: u32,
    /// Requests that are executed, but whose reply is lost.
    pub(super) lost_replies: u32,
    /// Requests that arrive up to a TTL late.
    pub(super) late_requests: u32,
    /// Watches that never fire.
    pub(super) missed_watches: u32,
}

/// The service that all processes share.
#[derive(Debug)]
pub(super) struct Cluster {
    queue: Mutex<(Instant, ReferenceQueue<Owner>)>,
    changed: Notify,
    is_up: Watched<bool>,
    network: Network,
    ttl: Duration,
    rng: Mutex<Rng>,
    /// Set once fault injection has ended.
    is_healed: AtomicBool,
    coverage_marks: Mutex<BTreeMap<&'static str, u64>>,
}

impl Cluster {
    pub(super) fn new(network: Network, ttl: Duration, seed: u64) -> Arc<Self> {
        let cluster = Arc::new(Self {
            queue: Mutex::new((Instant::now(), ReferenceQueue::default())),
            changed: Notify::new(),
            is_up: Watched::new(true),
            network,
            ttl,
            rng: Mutex::new(Rng::with_seed(seed)),
            is_healed: AtomicBool::new(false),
            coverage_marks: Mutex::default(),
        });
        tokio::spawn(Arc::clone(&cluster).expire_entries());
        cluster
    }

    /// Counts a coverage mark.
    pub(super) fn mark_coverage(&self, name: &'static str) {
        *lock(&self.coverage_marks).entry(name).or_default() += 1;
    }

    pub(super) fn coverage_marks(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.coverage_marks).clone()
    }

    pub(super) fn heal(&self) {
        self.is_healed.store(true, Ordering::Relaxed);
        self.set_available(true);
    }

    pub(super) fn set_available(&self, is_up: bool) {
        self.is_up.set(is_up);
    }

    /// Removes expired entries, then applies `request` to the queue without network delay.
    pub(super) fn with_queue<T>(&self, request: impl FnOnce(&mut ReferenceQueue<Owner>) -> T) -> T {
        let mut state = lock(&self.queue);
        let (at, queue) = &mut *state;
        let tokens = |queue: &ReferenceQueue<Owner>| -> Vec<u64> {
            queue.places().iter().map(|entry| entry.number).collect()
        };
        let now = Instant::now();
        let before = tokens(queue);
        queue.pass(micros(now - *at));
        *at = now;
        let ended: Vec<Owner> =
            queue.places().iter().filter(|entry| entry.left == 0).map(|entry| entry.who).collect();
        for who in &ended {
            queue.remove(*who);
        }
        let reply = request(queue);
        let changed = tokens(queue) != before;
        drop(state);
        if changed {
            self.changed.notify_waiters();
        }
        if !ended.is_empty() {
            self.mark_coverage("place ended");
        }
        reply
    }

    /// Removes entries when their TTL ends.
    async fn expire_entries(self: Arc<Self>) {
        loop {
            let next = self.with_queue(|queue| queue.places().iter().map(|entry| entry.left).min());
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = sleep(next.map_or(POLL_INTERVAL, Duration::from_micros)) => {}
            }
        }
    }

    /// Waits until the queue satisfies the condition.
    async fn until(&self, condition: impl Fn(&ReferenceQueue<Owner>) -> bool) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.with_queue(|queue| condition(queue)) {
                return;
            }
            changed.await;
        }
    }

    /// Decides at random whether a fault occurs now, and if so counts its coverage mark.
    fn fault_occurs(&self, per_thousand: u32, name: &'static str) -> bool {
        let occurs = lock(&self.rng).u32(0..1_000) < per_thousand && !self.is_healed.load(Ordering::Relaxed);
        if occurs {
            self.mark_coverage(name);
        }
        occurs
    }

    pub(super) fn network_delay(&self) -> Duration {
        let max_delay = micros(self.network.latency);
        Duration::from_micros(lock(&self.rng).u64(max_delay / 4..=max_delay))
    }

    /// Sends a request over the network. Dropping the future does not stop its delivery.
    pub(super) fn transmit<T: Send + 'static, F>(
        self: &Arc<Self>,
        request: F,
    ) -> impl Future<Output = T> + Send + use<T, F>
    where
        F: FnOnce(&mut ReferenceQueue<Owner>) -> T + Send + 'static,
    {
        let (done, answer) = oneshot::channel();
        let mut request_delay = self.network_delay();
        let reply_delay = self.network_delay();
        let is_request_lost = self.fault_occurs(self.network.lost_requests, "request lost");
        let is_reply_lost = self.fault_occurs(self.network.lost_replies, "answer lost");
        if self.fault_occurs(self.network.late_requests, "request late") {
            request_delay += self.ttl.mul_f64(lock(&self.rng).f64());
        }
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            sleep(request_delay).await;
            if is_request_lost {
                return;
            }
            cluster.is_up.until(true).await;
            let reply = cluster.with_queue(request);
            sleep(reply_delay).await;
            if !is_reply_lost {
                let _ = done.send(reply);
            }
        });
        async move {
            match answer.await {
                Ok(reply) => reply,
                Err(_) => pending().await,
            }
        }
    }

    /// An entry's remaining TTL after a keep-alive. A session's timeout may have started up to a third of the
    /// TTL before the request from which the holder counts.
    fn remaining_ttl(&self, liveness: Liveness) -> u64 {
        let ttl = micros(self.ttl);
        match liveness {
            Liveness::Lease => ttl,
            Liveness::Session => ttl - lock(&self.rng).u64(0..=ttl / 3),
        }
    }

    /// Sends the pings with which a client library keeps the session of its process alive.
    pub(super) async fn keep_session_alive(self: Arc<Self>, process: Process) {
        loop {
            process.sleep(self.ttl / 7).await;
            let owner_of = process.clone();
            let ttl = micros(self.ttl);
            // The reply is ignored.
            drop(self.transmit(move |queue| {
                let entries = queue.places().to_vec();
                for entry in entries.iter().filter(|entry| owner_of.owns(entry.who)) {
                    queue.renew(entry.who, ttl);
                }
            }));
        }
    }
}

/// One process's client of the service. With `SESSIONS` its entries share a session; otherwise each has a
/// lease.
#[derive(Clone, Debug)]
pub(super) struct SimulatedService<const SESSIONS: bool> {
    pub(super) cluster: Arc<Cluster>,
    pub(super) process: Process,
    pub(super) node_timeout: Duration,
}

#[derive(Debug)]
pub(super) struct SimulatedContender<const SESSIONS: bool> {
    service: SimulatedService<SESSIONS>,
    owner: Owner,
}

impl<const SESSIONS: bool> Service for SimulatedService<SESSIONS> {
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

    async fn inspect(&self, _: &str, _: Duration) -> Result<Inspection, NodeError> {
        unreachable!("not asked")
    }

    async fn evict(&self, _: &str, _: Owner) -> Result<bool, NodeError> {
        unreachable!("not asked")
    }

    async fn prolong(&self, _: &str, _: Owner, _: Ttl) -> ExtendOutcome {
        unreachable!("not asked")
    }
}

impl<const SESSIONS: bool> SimulatedContender<SESSIONS> {
    /// Sends a request, and waits for `limit` or the node timeout, whichever is shorter.
    async fn send<T: Send + 'static>(
        &self,
        limit: Duration,
        request: impl FnOnce(&mut ReferenceQueue<Owner>) -> T + Send + 'static,
    ) -> Result<T, QueueError> {
        let SimulatedService { cluster, process, node_timeout } = &self.service;
        let answer = tokio::select! {
            biased;
            reply = cluster.transmit(request) => Ok(reply),
            () = process.sleep(limit.min(*node_timeout)) => Err(QueueError::Failed(Report::default())),
        };
        process.until_running().await;
        answer
    }

    /// Simulates a watch for the condition. If the watch is lost, returns after the poll interval.
    async fn watch(&self, condition: impl Fn(&ReferenceQueue<Owner>) -> bool) {
        let SimulatedService { cluster, process, .. } = &self.service;
        if cluster.fault_occurs(cluster.network.missed_watches, "watch missed") {
            process.sleep(POLL_INTERVAL).await;
        } else {
            cluster.until(condition).await;
            sleep(cluster.network_delay()).await;
            process.until_running().await;
        }
    }
}

impl<const SESSIONS: bool> Contender for SimulatedContender<SESSIONS> {
    const SERVICE: &'static str = "simulated";
    const LIVENESS: Liveness = if SESSIONS { Liveness::Session } else { Liveness::Lease };

    async fn enter(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        let owner = self.owner;
        let cluster = Arc::clone(&self.service.cluster);
        let remaining_ttl = cluster.remaining_ttl(Self::LIVENESS);
        let entered = self.send(limit, move |queue| {
            let Place { number, .. } = queue.enter(owner, mode == WaitMode::OnlyIfFree, remaining_ttl)?;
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

    async fn wait_until_first(&self) -> Result<(), QueueError> {
        let owner = self.owner;
        loop {
            let seen = self
                .send(Duration::MAX, move |queue| queue.place(owner).map(|mine| queue.before(mine.number)));
            let Some(before) = seen.await?.ok_or(QueueError::Gone)? else { return Ok(()) };
            let is_there = |queue: &ReferenceQueue<Owner>, who| queue.place(who).is_some();
            self.watch(|queue| !is_there(queue, owner) || !is_there(queue, before.who)).await;
        }
    }

    async fn write_label(&self, _: &Label) {}

    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        let owner = self.owner;
        let remaining_ttl = self.service.cluster.remaining_ttl(Self::LIVENESS);
        let renewed = self.send(limit, move |queue| queue.renew(owner, remaining_ttl)).await?;
        if renewed { Ok(()) } else { Err(QueueError::Gone) }
    }

    async fn wait_until_gone(&self) {
        let is_gone = |queue: &ReferenceQueue<Owner>| queue.place(self.owner).is_none();
        while !self.service.cluster.with_queue(|queue| is_gone(queue)) {
            self.watch(is_gone).await;
        }
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        let owner = self.owner;
        self.send(Duration::MAX, move |queue| queue.leave(owner)).await
    }

    async fn clean_up(&self) {}
}
