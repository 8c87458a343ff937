//! The operations that HTTP and MCP share, independent of either wire format.
//!
//! A handler asks the [`Service`] for a lock, a key, a budget or a queue on behalf of a
//! [`Client`](client::Client). The service checks the client's rights and returns a handle to work with.
//! All leases share one limit. Those that depend on this process are in [`LocalLeases`].

pub(crate) mod claim_reads;
pub(crate) mod client;
pub(crate) mod content;
pub(crate) mod digest;
pub(crate) mod embedder;
pub(crate) mod embeddings;
mod guard_queues;
pub(crate) mod guarded_write;
pub(crate) mod heirs;
mod history;
pub(crate) mod json_size;
pub(crate) mod keys;
pub(crate) mod lease_id;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod memory;
mod priorities;
mod purge;
mod puts;
pub(crate) mod reads;
mod recipes;
pub(crate) mod reservations;
pub(crate) mod results;
pub(crate) mod search;
#[cfg(test)]
mod test_service;
pub(crate) mod transactions;
pub(crate) mod turns;
pub(crate) mod update_queues;
pub(crate) mod versions;
#[cfg(test)]
pub(crate) mod virtual_clock;
pub(crate) mod waiters;
mod workers;
pub(crate) mod write;
pub(crate) mod write_count;
pub(crate) mod write_log;
mod write_reads;
pub(crate) mod writer;

use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::Clock;
use redfence::memory::recipes::History;
use redfence::memory::{SharedMemory, Store};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use guard_queues::GuardQueues;
use heirs::Heirs;
use leases::LocalLeases;
use reservations::Reservations;
use turns::Turns;
use waiters::Waiters;
use workers::StoreWorkers;

/// How long cancelled tasks may keep the store open at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The locks, memory and leases of one server.
pub(crate) struct Service {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) locks: DistributedLock,
    pub(crate) memory: SharedMemory,
    pub(crate) embeddings: embeddings::Embeddings,
    /// How long the records of erased text are kept. Zero keeps none.
    pub(crate) history_period: Duration,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) turns: Turns,
    guard_queues: GuardQueues,
    pub(crate) leases: Arc<LocalLeases>,
    pub(crate) heirs: Arc<Heirs>,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) workers: StoreWorkers,
    /// One permit for each held or pending lease.
    lease_permits: Arc<Semaphore>,
    /// Cancelled at shutdown: pending acquisitions fail, and held locks are left to expire.
    pub(crate) stop: CancellationToken,
}

impl Service {
    pub(crate) fn new(
        locks: DistributedLock,
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        max_leases: usize,
    ) -> Self {
        let stop = CancellationToken::new();
        let purging = purge::purge_periodically(Arc::downgrade(&store));
        tokio::spawn(stop.clone().run_until_cancelled_owned(purging));
        let memory = SharedMemory::shared(store).with_locks(locks.clone());
        let reservations = Reservations::new(Arc::clone(memory.store()), Arc::clone(&clock), stop.clone());
        let leases = Arc::new(LocalLeases::new(Arc::clone(&clock), stop.clone()));
        Self {
            waiters: Waiters::new(locks.clone(), Arc::clone(&clock), leases.server_id.clone()),
            leases,
            turns: Turns::new(Arc::clone(memory.store()), Arc::clone(&clock)),
            heirs: Arc::default(),
            guard_queues: GuardQueues::new(Arc::clone(&clock)),
            clock,
            memory,
            embeddings: embeddings::Embeddings::default(),
            history_period: History::DEFAULT_PERIOD,
            reservations: Arc::new(reservations),
            locks,
            workers: StoreWorkers::start(),
            lease_permits: Arc::new(Semaphore::new(max_leases.min(Semaphore::MAX_PERMITS))),
            stop,
        }
    }

    pub(crate) fn with_embedder(mut self, embedder: Option<embedder::Embedder>) -> Self {
        if let Some(embedder) = &embedder {
            let repairing = embeddings::repair::run(Arc::downgrade(self.memory.store()), embedder.clone());
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(repairing));
        }
        self.embeddings = embeddings::Embeddings::new(embedder);
        self
    }

    pub(crate) fn with_history(self, history_period: Duration) -> Self {
        Self { history_period, ..self }
    }

    /// The time since 1970, in whole milliseconds.
    pub(crate) fn wall_clock(&self) -> Duration {
        Duration::from_millis(self.clock.unix_micros() / 1_000)
    }

    /// Drops the store before the process can exit, so that SQLite checkpoints its log.
    pub(crate) async fn close(self: Arc<Self>) {
        self.stop.cancel();
        self.reservations.drain().await;
        let unshared = async {
            while Arc::strong_count(&self) > 1 {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, unshared).await;
    }

    /// Counts one more lease toward the limit, unless that is reached.
    pub(crate) fn lease_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.lease_permits).try_acquire_owned().ok()
    }

    /// Whether the limit of held and pending leases is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.lease_permits.available_permits() == 0
    }
}
