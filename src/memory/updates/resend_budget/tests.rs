//! Calls on a store whose requests fail only after its timeout, in virtual time.

#![allow(clippy::disallowed_methods, reason = "virtual time of a paused runtime")]

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use redfence_testing::store_wrapper;
use tokio::time::{Instant, sleep};

use crate::lock::clock::Clock;
use crate::memory::recipes::Budget;
use crate::memory::{
    Change, Fence, InProcessStore, Read, SharedMemory, Store, StoreError, Strategy, UpdateError, Written,
};
use crate::proto::Timestamp;

const TIMEOUT: Duration = Duration::from_secs(2);

/// A store whose first requests time out. It also serves as the virtual clock.
#[derive(Debug)]
struct TimingOutStore {
    store: InProcessStore,
    origin: Instant,
    /// How many more reads fail.
    failing_reads: AtomicU32,
    /// How many more writes are applied but not answered.
    unanswered_writes: AtomicU32,
}

fn memory(failing_reads: u32, unanswered_writes: u32) -> SharedMemory {
    let (store, origin) = (InProcessStore::default(), Instant::now());
    let timing_out = Arc::new(TimingOutStore {
        store,
        origin,
        failing_reads: failing_reads.into(),
        unanswered_writes: unanswered_writes.into(),
    });
    SharedMemory::shared(timing_out.clone()).clock(timing_out)
}

async fn times_out(remaining: &AtomicU32) -> bool {
    let fails = remaining.try_update(Relaxed, Relaxed, |remaining| remaining.checked_sub(1)).is_ok();
    if fails {
        sleep(TIMEOUT).await;
    }
    fails
}

impl Clock for TimingOutStore {
    fn now(&self) -> Timestamp {
        Timestamp::ORIGIN + self.origin.elapsed()
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }
}

#[store_wrapper(inner = self.store)]
#[async_trait]
impl Store for TimingOutStore {
    fn request_timeout(&self) -> Duration {
        TIMEOUT
    }
    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        match times_out(&self.failing_reads).await {
            true => Err(StoreError::Unavailable { store: "away".to_owned(), source: "timed out".into() }),
            false => self.store.read(key, fence).await,
        }
    }
    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        let written = self.store.write(key, change).await;
        match times_out(&self.unanswered_writes).await {
            true => Err(StoreError::Unknown { store: "away".to_owned(), source: "timed out".into() }),
            false => written,
        }
    }
}

/// The result, and the number of whole timeouts that it took.
async fn timed<T>(call: impl Future<Output = T>) -> (T, u64) {
    let started = Instant::now();
    (call.await, started.elapsed().as_secs() / TIMEOUT.as_secs())
}

async fn update(memory: SharedMemory) -> (Result<u64, UpdateError>, u64) {
    let set = |_| async { Ok::<_, !>(b"1".to_vec()) };
    let (updated, timeouts) = timed(memory.update("k", Strategy::Optimistic, set)).await;
    (updated.map(|updated| updated.version), timeouts)
}

async fn open_budget(memory: SharedMemory) -> (bool, u64) {
    timed(async { Budget::new(memory, "b").open(9).await.is_ok() }).await
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_an_absent_store_once() {
    let updated = update(memory(u32::MAX, 0)).await;
    assert_matches!(updated, (Err(UpdateError::Store(StoreError::Unavailable { .. })), 1));
    assert_eq!(open_budget(memory(u32::MAX, 0)).await, (false, 1));
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_write_is_resent_once_to_learn_its_outcome() {
    let updated = update(memory(0, 1)).await;
    assert_matches!(updated, (Ok(1), 1));
    assert_eq!(open_budget(memory(0, 1)).await, (true, 1));

    let updated = update(memory(0, u32::MAX)).await;
    assert_matches!(updated, (Err(UpdateError::Unknown { .. }), 2));
    assert_eq!(open_budget(memory(0, u32::MAX)).await, (false, 2));
}

#[tokio::test(start_paused = true)]
async fn calls_that_queue_behind_a_failing_write_of_a_budget_share_its_wait() {
    let memory = memory(u32::MAX, 0);
    let calls = futures_util::future::join_all((0..300).map(|_| open_budget(memory.clone()))).await;
    assert_eq!(calls, [(false, 1); 300]);
}
