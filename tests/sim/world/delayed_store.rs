//! The in-process store, with all its keys, behind a link that delays and loses messages. A request that was sent
//! arrives even if its caller is cancelled.
//!
//! Its reservations and TTLs would follow the real clock, so a run must not depend on their end.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redfence::memory::{
    Action, Capabilities, Committed, Entry, Fence, Fetch, InProcessStore, Operation, Put, Read, Store,
    StoreError,
};
use redfence_testing::store_wrapper;

/// Clones are the same store.
#[derive(Clone, Debug)]
pub(crate) struct DelayedStore {
    pub(crate) inner: InProcessStore,
    link: Arc<Mutex<Link>>,
    /// The time that a message takes.
    latency: Duration,
}

#[derive(Debug)]
pub(crate) struct Link {
    /// The share of requests that get no reply. They arrive late.
    pub(crate) loss: f64,
    rng: fastrand::Rng,
}

/// A put that can outlive its caller.
struct OwnedPut {
    key: String,
    value: Vec<u8>,
    fence: Option<Fence>,
    /// The fields that borrow nothing.
    rest: Put<'static>,
}

impl OwnedPut {
    fn of(put: &Put<'_>) -> Self {
        assert!(put.receipt.is_empty(), "the workload has no keyed write of a single value");
        let (mut rest, value) = match put.action {
            Action::Set(value) => (Put::set("", b""), value.to_vec()),
            Action::Remove => (Put::remove(""), Vec::new()),
            Action::Check => (Put::check(""), Vec::new()),
            Action::Forget => (Put::forget(""), Vec::new()),
        };
        rest.expected = put.expected;
        rest.yields = put.yields;
        Self {
            key: put.key.to_owned(),
            value,
            fence: put.fence.cloned(),
            rest: rest.with_origin(put.origin()),
        }
    }

    fn borrowed(&self) -> Put<'_> {
        let mut put: Put<'_> = self.rest;
        put.key = &self.key;
        put.fence = self.fence.as_ref();
        if let Action::Set(value) = &mut put.action {
            *value = &self.value;
        }
        put
    }
}

impl DelayedStore {
    pub(crate) fn new(latency: Duration, seed: u64) -> Self {
        let link = Link { loss: 0.0, rng: fastrand::Rng::with_seed(seed) };
        Self { inner: InProcessStore::default(), link: Arc::new(Mutex::new(link)), latency }
    }

    pub(crate) fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().expect("no panic")
    }

    async fn request<T: Send + 'static>(
        &self,
        serve: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let delay = {
            let link = &mut *self.link();
            (link.rng.f64() < link.loss).then(|| self.latency * link.rng.u32(1..80))
        };
        let latency = self.latency;
        let served = tokio::spawn(async move {
            tokio::time::sleep(delay.unwrap_or(latency)).await;
            serve.await
        });
        tokio::time::sleep(latency * 2).await;
        match delay {
            Some(_) => Err(StoreError::Unknown { store: "simulated".to_owned(), source: "no reply".into() }),
            None => served.await.expect("no panic"),
        }
    }
}

#[store_wrapper(inner = self.inner)]
#[async_trait::async_trait]
impl Store for DelayedStore {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        let store = self.inner.clone();
        let key = key.to_owned();
        let fence = fence.cloned();
        self.request(async move { store.read(&key, fence.as_ref()).await }).await
    }

    /// Does not delay a reservation, which could then outlast the request that ends it.
    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        self.inner.fetch(key, options).await
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let store = self.inner.clone();
        let puts: Vec<_> = puts.iter().map(OwnedPut::of).collect();
        self.request(async move {
            let puts: Vec<_> = puts.iter().map(OwnedPut::borrowed).collect();
            store.commit(&puts, operation_id).await
        })
        .await
    }
}
