//! Recipes on a store that counts requests and injects failures.

mod claim_reads;
mod claims;
mod listing;
mod old_tasks;
mod outcomes;
mod purges;
mod queues;
mod results;
mod waiting;
mod worker_failures;
mod workers;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use redfence_testing::store_wrapper;

use super::{Budget, BudgetError, Claim, Reservation, TaskError, TaskQueue};
use crate::lock::clock::Clock;
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Fence, InProcessStore, Operation, Put, REMEMBERED, RESERVED,
    Read, SharedMemory, Store, StoreError, UpdateError,
};
use crate::proto::Timestamp;

const HOUR: Duration = Duration::from_secs(3600);

/// A store that counts requests and injects faults. It is also a clock, whose wall time advances by a
/// microsecond whenever it is read.
#[derive(Debug, Default)]
struct FaultyStore {
    inner: InProcessStore,
    requests: AtomicUsize,
    micros: AtomicU64,
    fault: Mutex<Option<Fault>>,
    /// What each request takes beyond a millisecond.
    delay_ms: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The request with this index is executed, but its reply is lost. All later requests fail.
    CrashAt(usize),
    /// The reply to the next commit is lost, and its last key is then rewritten this many times.
    LoseReplyThenRewrite(usize),
}

impl FaultyStore {
    fn new() -> Arc<Self> {
        Arc::new(Self { micros: AtomicU64::new(1 << 50), ..Self::default() })
    }

    /// A new memory on this store, as another process would have.
    fn memory(self: &Arc<Self>, transactions: bool) -> SharedMemory {
        match transactions {
            true => SharedMemory::shared(self.clone()),
            false => SharedMemory::new(MinimalStore(self.clone())),
        }
        .clock(self.clone())
    }

    /// Sets the fault and restarts the count of requests.
    fn inject(&self, fault: Option<Fault>) {
        self.requests.store(0, Relaxed);
        *self.fault.lock().unwrap() = fault;
    }

    fn advance(&self, duration: Duration) {
        self.micros.fetch_add(duration.as_micros() as u64, Relaxed);
    }

    async fn request<T>(&self, send: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        tokio::time::sleep(Duration::from_millis(1 + self.delay_ms.load(Relaxed))).await;
        let (number, fault) = (self.requests.fetch_add(1, Relaxed), *self.fault.lock().unwrap());
        match fault {
            Some(Fault::CrashAt(crash_at)) if number > crash_at => {
                Err(StoreError::Unavailable { store: "probe".to_owned(), source: "down".into() })
            }
            Some(Fault::CrashAt(crash_at)) if number == crash_at => send.await.and(Err(lost_reply_error())),
            _ => send.await,
        }
    }
}

fn lost_reply_error() -> StoreError {
    StoreError::Unknown { store: "probe".to_owned(), source: "lost".into() }
}

impl Clock for FaultyStore {
    fn now(&self) -> Timestamp {
        Timestamp::ORIGIN
    }

    fn unix_micros(&self) -> u64 {
        self.micros.fetch_add(1, Relaxed)
    }
}

#[store_wrapper(inner = self.inner, hook = self.request)]
#[async_trait]
impl Store for FaultyStore {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }
    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let committed = self.request(self.inner.commit(puts, operation_id)).await;
        let fault =
            self.fault.lock().unwrap().take_if(|fault| matches!(fault, Fault::LoseReplyThenRewrite(_)));
        let Some(Fault::LoseReplyThenRewrite(writes)) = fault else { return committed };
        let key = puts.last().unwrap().key;
        let Read::Value { value, .. } = self.inner.read(key, None).await? else { panic!("no value") };
        for _ in 0..writes {
            self.inner.write(key, Change::set(&value)).await?;
        }
        Err(lost_reply_error())
    }
}

/// A store that implements only the required methods, and so has no transactions.
#[derive(Debug)]
struct MinimalStore(Arc<FaultyStore>);

#[store_wrapper(inner = self.0)]
#[async_trait]
impl Store for MinimalStore {}
