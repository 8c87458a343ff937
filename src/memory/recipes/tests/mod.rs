//! Recipes on a store that counts requests and injects failures.

mod claims;
mod listing;
mod old_tasks;
mod outcomes;
mod queues;
mod results;
mod waiting;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;

use super::{Budget, BudgetError, Claim, Reservation, TaskError, TaskQueue};
use crate::lock::clock::Clock;
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Fence, InProcessStore, Operation, Put, REMEMBERED, RESERVED,
    Read, SharedMemory, Store, StoreError, UpdateError, Written,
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
        tokio::time::sleep(Duration::from_millis(1)).await;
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
    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        self.request(self.inner.read(key, fence)).await
    }
    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        self.request(self.inner.write(key, change)).await
    }
    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.request(self.inner.keys(prefix, after, limit)).await
    }
    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        self.request(self.inner.forget(key)).await
    }
    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.request(self.inner.backend()).await
    }
    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.request(self.inner.change_backend(from, to)).await
    }
}

/// A store that implements only the required methods, and so has no transactions.
#[derive(Debug)]
struct MinimalStore(Arc<FaultyStore>);

#[async_trait]
impl Store for MinimalStore {
    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        self.0.read(key, fence).await
    }
    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        self.0.write(key, change).await
    }
    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        self.0.keys(prefix, after, limit).await
    }
    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        self.0.forget(key).await
    }
    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.0.backend().await
    }
    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.0.change_backend(from, to).await
    }
}
