//! Injects the faults of an experiment, and counts them.
//!
//! Three faults affect the worker that has the lock, in its critical section. All others affect nodes
//! and connections while the workers run. Each fault comes after a certain share of the work, so
//! that work is left for the other workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::error::ExperimentError;
use super::fault::Fault;
use super::links::{LinkMode, Links};
use super::watch::Watch;
use crate::clock::Stopwatch;
use redfence::lock::DistributedLock;
use redfence::lock::clock::Clock;
use redfence::node::EmbeddedCluster;
use redfence::sync::Mutex;
use redfence_proto::Quorum;

/// How often a fault is injected in a run.
const INJECTIONS: u64 = 3;

/// How long a node or connection fault lasts before it is healed.
const FAULT_DURATION: Duration = Duration::from_millis(400);

/// The longest delay of one message.
const MAX_DELAY: Duration = Duration::from_millis(20);

/// A late holder waits for this many updates by other workers.
const OVERTAKING_UPDATES: u64 = 3;

/// How long a pause or a partition may outlast the lease while the other workers have not made those updates.
const MAX_EXTRA_WAIT: Duration = Duration::from_secs(10);

/// A fault in the critical section of the worker that has the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HolderFault {
    /// The worker pauses just before it writes.
    Pause(Duration),
    /// The clocks of nodes jump between the read and the last check of the lease.
    ClockJump,
    /// The worker is cut off while its write is in flight.
    Partition,
}

/// The faults of one run.
#[derive(Debug)]
pub(super) struct Injector {
    ttl: Duration,
    clock: Arc<dyn Clock>,
    /// The holder faults, by the sequence number of their critical section.
    holder_faults: BTreeMap<u64, HolderFault>,
    /// The node and connection faults in order, each with the number of updates after which it is injected.
    scheduled: Vec<(u64, Fault)>,
    sections: AtomicU64,
    /// Updates done in this run.
    done: AtomicU64,
    /// Workers that have not finished, and are not waiting to be cut off.
    working: AtomicU64,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    /// Held while a node or connection fault lasts, so that healing one fault does not end another.
    one_at_a_time: tokio::sync::Mutex<()>,
    pub(super) targets: FaultTargets,
}

/// What faults are injected into.
#[derive(Debug)]
pub(super) struct FaultTargets {
    pub(super) cluster: Option<EmbeddedCluster>,
    /// The links of each worker.
    pub(super) links: Vec<Arc<Links>>,
    /// The addresses of all nodes, as `DistributedLock::addresses` returns them.
    pub(super) addresses: Vec<String>,
    /// The client that waits for all nodes to vote again.
    pub(super) locks: Option<DistributedLock>,
    pub(super) fenced: bool,
    pub(super) rng: Mutex<fastrand::Rng>,
}

impl Injector {
    pub(super) fn new(
        faults: &[Fault],
        workers: u32,
        expected: u64,
        ttl: Duration,
        clock: Arc<dyn Clock>,
        targets: FaultTargets,
    ) -> Self {
        let mut holder_faults = BTreeMap::new();
        let mut scheduled = Vec::new();
        for (offset, &fault) in faults.iter().enumerate() {
            // The offset keeps two faults out of one critical section.
            let offset = offset as u64;
            let sections = (1..=INJECTIONS).map(|nth| expected * nth / (INJECTIONS + 1) + 1 + offset);
            match fault {
                Fault::Pause => {
                    holder_faults.insert(expected / 3 + 1 + offset, HolderFault::Pause(ttl * 2));
                }
                Fault::ClockJump => holder_faults.extend(sections.map(|at| (at, HolderFault::ClockJump))),
                Fault::PartitionHolder => {
                    holder_faults.extend(sections.map(|at| (at, HolderFault::Partition)))
                }
                _ => {
                    let share = |nth| expected * nth / (INJECTIONS + 2);
                    scheduled.extend((1..=INJECTIONS).map(|nth| (share(nth), fault)));
                }
            }
        }
        scheduled.sort_by_key(|injection| injection.0);
        Self {
            ttl,
            clock,
            holder_faults,
            scheduled,
            sections: AtomicU64::new(0),
            done: AtomicU64::new(0),
            working: AtomicU64::new(workers.into()),
            counts: Mutex::default(),
            one_at_a_time: tokio::sync::Mutex::default(),
            targets,
        }
    }

    /// Injects faults until the work is done, then heals everything. A fault that cannot be
    /// injected stops the experiment.
    pub(super) async fn run_beside<T>(
        &self,
        work: impl Future<Output = Result<T, ExperimentError>>,
        watch: &Watch,
    ) -> Result<T, ExperimentError> {
        tokio::pin!(work);
        let injected = tokio::select! {
            biased;
            result = &mut work => return self.targets.heal().await.and(result),
            injected = self.inject_all() => injected,
        };
        if injected.is_err() {
            watch.stop();
        }
        let result = work.await;
        self.targets.heal().await.and(injected).and(result)
    }

    /// Counts one critical section; returns the fault that belongs in it.
    pub(super) fn enter_section(&self) -> Option<HolderFault> {
        if self.holder_faults.is_empty() {
            return None;
        }
        let number = self.sections.fetch_add(1, Ordering::Relaxed) + 1;
        self.holder_faults.get(&number).copied()
    }

    /// Counts one update.
    pub(super) fn tick(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes that a worker has finished.
    pub(super) fn worker_finished(&self) {
        self.working.fetch_sub(1, Ordering::Relaxed);
    }

    fn count(&self, fault: Fault) {
        let mut counts = self.counts.lock();
        *counts.entry(fault.name()).or_default() += 1;
    }

    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.lock().clone()
    }

    /// Suspends the holder for `length`, and then until others have made updates.
    pub(super) async fn pause(&self, length: Duration) {
        let before = self.done.load(Ordering::Relaxed);
        self.count(Fault::Pause);
        tokio::time::sleep(length).await;
        self.wait_until_overtaken(before, MAX_EXTRA_WAIT).await;
    }

    /// Cuts a holder off from the nodes until others have made updates. Its write is in flight for that long: the
    /// caller hands it to the counter afterwards, whatever has become of its lease.
    pub(super) async fn isolate(&self, worker: usize) {
        // A holder that is cut off now must not wait for this worker's updates.
        self.working.fetch_sub(1, Ordering::Relaxed);
        let _fault = self.one_at_a_time.lock().await;
        self.working.fetch_add(1, Ordering::Relaxed);
        let before = self.done.load(Ordering::Relaxed);
        self.count(Fault::PartitionHolder);
        let links = &self.targets.links[worker];
        links.set_all(LinkMode::Cut);
        self.wait_until_overtaken(before, self.ttl.saturating_add(MAX_EXTRA_WAIT)).await;
        links.set_all(LinkMode::Pass);
    }

    /// Expires the holder's keys early. Then waits until other workers have made updates, for at most half a
    /// TTL.
    pub(super) async fn jump_clocks(&self) {
        let Some(cluster) = &self.targets.cluster else { return };
        let before = self.done.load(Ordering::Relaxed);
        let jump_ms = i64::try_from(self.ttl.as_millis()).unwrap_or(i64::MAX / 2) + 1_000;
        for node in self.targets.random_nodes(self.targets.majority()) {
            cluster.jump(node, jump_ms);
        }
        self.count(Fault::ClockJump);
        self.wait_until_overtaken(before, self.ttl / 2).await;
    }

    /// Waits until the other workers have made [`OVERTAKING_UPDATES`] beyond `before`, or none is working.
    async fn wait_until_overtaken(&self, before: u64, limit: Duration) {
        let stopwatch = Stopwatch::start(&self.clock);
        while self.done.load(Ordering::Relaxed) < before + OVERTAKING_UPDATES
            && self.working.load(Ordering::Relaxed) > 1
            && stopwatch.elapsed() < limit
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Injects all faults of nodes and connections. The future may be dropped at any time; call
    /// `heal` then.
    async fn inject_all(&self) -> Result<(), ExperimentError> {
        for &(after, fault) in &self.scheduled {
            while self.done.load(Ordering::Relaxed) < after {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let _fault = self.one_at_a_time.lock().await;
            tracing::info!(%fault, after, "fault");
            self.count(fault);
            self.inject(fault).await?;
        }
        Ok(())
    }

    async fn inject(&self, fault: Fault) -> Result<(), ExperimentError> {
        let nodes = self.targets.random_nodes(match fault {
            Fault::PartitionMajority => self.targets.majority(),
            Fault::Delay => self.targets.addresses.len(),
            _ => self.targets.minority(),
        });
        match fault {
            Fault::NodeRestart => self.targets.restart(&nodes).await?,
            Fault::NodeEmpty => self.targets.wipe(&nodes)?,
            Fault::NodeHang => self.targets.set(&nodes, |_| LinkMode::Hang),
            Fault::PartitionMinority | Fault::PartitionMajority => {
                self.targets.set(&nodes, |_| LinkMode::Cut)
            }
            Fault::Delay => self.targets.set(&nodes, |rng| LinkMode::Delay(MAX_DELAY.mul_f64(rng.f64()))),
            Fault::PartitionWorkers => self.targets.split(&nodes),
            // These are injected in critical sections.
            Fault::Pause | Fault::ClockJump | Fault::PartitionHolder => {}
        }
        tokio::time::sleep(FAULT_DURATION).await;
        self.targets.heal().await
    }
}

impl FaultTargets {
    fn majority(&self) -> usize {
        Quorum::of(self.addresses.len()).needed()
    }

    fn minority(&self) -> usize {
        Quorum::of(self.addresses.len()).spare()
    }

    fn random_nodes(&self, number: usize) -> Vec<usize> {
        self.rng().choose_multiple(0..self.addresses.len(), number)
    }

    fn rng(&self) -> std::sync::MutexGuard<'_, fastrand::Rng> {
        self.rng.lock()
    }

    /// Changes every worker's links to these nodes.
    fn set(&self, nodes: &[usize], flow: impl Fn(&mut fastrand::Rng) -> LinkMode) {
        for &node in nodes {
            let mode = flow(&mut self.rng());
            self.links.iter().for_each(|links| links.set(&self.addresses[node], mode));
        }
    }

    /// Leaves one worker with the nodes of `minority`, and the other workers with the other nodes.
    fn split(&self, minority: &[usize]) {
        let alone = self.rng().usize(..self.links.len());
        for (worker, links) in self.links.iter().enumerate() {
            for (node, address) in self.addresses.iter().enumerate() {
                let is_on_same_side = (worker == alone) == minority.contains(&node);
                if !is_on_same_side {
                    links.set(address, LinkMode::Cut);
                }
            }
        }
    }

    /// Stops these servers. They return with their data, as new incarnations.
    async fn restart(&self, nodes: &[usize]) -> Result<(), ExperimentError> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        for &node in nodes {
            cluster.take_away(node).await;
            cluster.restart(node)?;
        }
        Ok(())
    }

    fn wipe(&self, nodes: &[usize]) -> Result<(), ExperimentError> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        nodes.iter().try_for_each(|&node| cluster.wipe(node))?;
        Ok(())
    }

    /// Undoes all faults: links pass, nodes are back, and all of them vote again.
    async fn heal(&self) -> Result<(), ExperimentError> {
        self.links.iter().for_each(|links| links.set_all(LinkMode::Pass));
        let Some(cluster) = &self.cluster else { return Ok(()) };
        for node in 0..self.addresses.len() {
            cluster.bring_back(node).await?;
        }
        // The workers' clients also rejoin nodes. Wait until that is complete, so that the next fault starts
        // with all nodes voting.
        if self.fenced
            && let Some(locks) = &self.locks
        {
            while !locks.admin().join(|_| {}).await.is_ok_and(|joined| joined.outcome.is_settled()) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redfence::lock::clock::SystemClock;

    #[tokio::test]
    async fn an_isolated_holder_does_not_wait_for_a_worker_that_waits_for_its_own_isolation() {
        let targets = FaultTargets {
            cluster: None,
            links: vec![Arc::new(Links::to(&[])), Arc::new(Links::to(&[]))],
            addresses: Vec::new(),
            locks: None,
            fenced: true,
            rng: Mutex::new(fastrand::Rng::with_seed(7)),
        };
        let ttl = Duration::from_secs(24 * 60 * 60);
        let injector = Injector::new(&[], 2, 2, ttl, Arc::new(SystemClock::default()), targets);
        let work = async |worker| {
            injector.isolate(worker).await;
            injector.worker_finished();
        };

        let both = async { tokio::join!(work(0), work(1)) };
        tokio::time::timeout(Duration::from_secs(30), both).await.expect("the workers wait for each other");

        assert_eq!(injector.counts()[Fault::PartitionHolder.name()], 2);
    }
}
