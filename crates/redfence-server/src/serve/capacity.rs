//! The limits on concurrent requests, which `admission` enforces.

use std::sync::Arc;

use axum::http::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::buffers::BufferBudget;
use super::problem::Problem;

pub(super) struct Capacity {
    /// Three quarters of the connections.
    pub(super) requests: Arc<Semaphore>,
    /// Half of the connections.
    waiters: Arc<Semaphore>,
    /// An eighth of the connections. They are counted apart, so that updates cannot make a lock request fail.
    pub(super) turn_waiters: Semaphore,
    pub(super) buffers: Arc<BufferBudget>,
    // The size of a response is unknown until it is in memory, so few are assembled at a time.
    pub(super) value_reads: Arc<Semaphore>,
    pub(super) page_reads: Arc<Semaphore>,
    pub(super) lock_listings: Arc<Semaphore>,
    /// Limits concurrent heartbeats and releases of claims. They are always admitted, but each loads its
    /// task's payload into memory.
    pub(super) claim_calls: Semaphore,
}

impl Capacity {
    pub(super) fn new(connections: usize, buffered: usize) -> Self {
        let permits = |count| Arc::new(Semaphore::new(count));
        Self {
            requests: permits(connections - connections / 4),
            waiters: permits(connections / 2),
            turn_waiters: Semaphore::new(connections.div_ceil(8)),
            buffers: BufferBudget::new(buffered),
            value_reads: permits(16),
            page_reads: permits(4),
            lock_listings: permits(2),
            claim_calls: Semaphore::new(32),
        }
    }

    /// Permission for a request to stay open for long.
    pub(super) fn waiter_permit(&self) -> Result<OwnedSemaphorePermit, Problem> {
        Arc::clone(&self.waiters).try_acquire_owned().map_err(|_| {
            let detail = "too many clients are waiting (half of --max-connections); try again later";
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_leases", detail)
        })
    }
}
