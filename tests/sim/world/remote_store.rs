//! A store for `SharedMemory`: the executable specification of one key, behind a link that delays and loses
//! messages. A request that was sent arrives even if its caller is cancelled.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::{
    Action, BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Operation, Put, Read,
    SharedMemory, Store, StoreError, Written, is_reserved,
};
use redfence_proto::memory as specification;
use redfence_proto::memory::fencing::{LockToken, Reading, Refusal};

use super::clock::WorkerClock;
use super::worker::SeededEntropy;

/// Clones are the same store.
#[derive(Clone, Debug)]
pub(crate) struct RemoteStore {
    state: Arc<Mutex<StoreState>>,
    /// The time that a message takes.
    latency: Duration,
    operation_ids: Arc<AtomicU64>,
}

#[derive(Debug)]
pub(crate) struct StoreState {
    key: specification::Guarded<Vec<u8>>,
    /// The value of each version, from 1.
    pub(crate) history: Vec<Option<Vec<u8>>>,
    /// The share of requests that get no reply. They arrive late.
    pub(crate) loss: f64,
    /// The share of each second in which another process has the key's priority.
    pub(crate) priority: f64,
    rng: fastrand::Rng,
}

impl RemoteStore {
    pub(crate) fn new(latency: Duration, seed: u64) -> Self {
        let (key, history, rng) = (Default::default(), Vec::new(), fastrand::Rng::with_seed(seed));
        let state = Arc::new(Mutex::new(StoreState { key, history, loss: 0.0, priority: 0.0, rng }));
        Self { state, latency, operation_ids: Arc::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock().expect("no panic")
    }

    /// A `SharedMemory` on this store, for one process.
    pub(crate) fn memory(&self, locks: &DistributedLock, clock: &Arc<WorkerClock>) -> SharedMemory {
        let rng = SeededEntropy::new(&self.operation_ids, self.state().rng.u64(..));
        SharedMemory::new(self.clone()).with_locks(locks.clone()).clock(clock.clone()).entropy(Arc::new(rng))
    }

    async fn request<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&mut StoreState, i64) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let delay = {
            let state = &mut *self.state();
            (state.rng.f64() < state.loss).then(|| self.latency * state.rng.u32(1..40))
        };
        let store = self.clone();
        let served = tokio::spawn(async move {
            tokio::time::sleep(delay.unwrap_or(store.latency)).await;
            serve(&mut store.state(), micros(turmoil::sim_elapsed().expect("a simulated host")))
        });
        tokio::time::sleep(self.latency * 2).await;
        match delay {
            Some(_) => Err(StoreError::Unknown { store: "simulated".to_owned(), source: "no reply".into() }),
            None => Ok(served.await.expect("no panic")),
        }
    }
}

fn has_priority(share: f64, now: i64) -> bool {
    ((now % 1_000_000) as f64) < share * 1e6
}

fn micros(duration: Duration) -> i64 {
    duration.as_micros().try_into().expect("a short run")
}

#[async_trait::async_trait]
impl Store for RemoteStore {
    fn capabilities(&self) -> Capabilities {
        redfence::memory::InProcessStore::default().capabilities()
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        if is_reserved(key) {
            return Ok(match self.request(|state, now| has_priority(state.priority, now)).await? {
                true => Read::Value { value: Entry::new(key, b"other".to_vec(), 1), version: 1 },
                false => Read::Missing { version: 0 },
            });
        }
        let fence = options.fence.map(|fence| LockToken::unnamed(fence.token));
        let reserving = if options.renew { Reading::Renewing } else { Reading::Reserving };
        let reading = options.reserve.map(micros).map_or(Reading::Plain, reserving);
        Ok(
            match self
                .request(move |state, now| specification::fetch(&mut state.key, fence, reading, now))
                .await?
            {
                Read::Value { value, version } => {
                    Read::Value { value: Entry::new(key, value, version), version }
                }
                Read::Missing { version } => Read::Missing { version },
                Read::Fenced { seen } => Read::Fenced { seen },
            },
        )
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        if puts.iter().all(|put| is_reserved(put.key)) {
            return Err(StoreError::Invalid { problem: "this store keeps no notices".to_owned() });
        }
        let (&Put { action, expected, fence, yields, .. }, checks) = puts.split_last().expect("a put");
        let check = checks.first().map(|check| check.expected);
        let fence = fence.map(|fence| LockToken::unnamed(fence.token));
        let value = if let Action::Set(value) = action { Some(value.to_vec()) } else { None };
        let commit = move |StoreState { key, history, priority, .. }: &mut StoreState, now: i64| {
            let mut record = specification::Guarded::default();
            if has_priority(*priority, now) {
                record.write(b"other".to_vec(), None, None, Operation(u128::MAX));
            }
            let check = check.map(|expected| specification::Put {
                key: &mut record,
                edit: specification::Edit::Check,
                fence: None,
                expected,
                yields: false,
            });
            let checks = check.iter().len();
            let edit = value.clone().map_or(specification::Edit::Remove, specification::Edit::Set);
            match specification::commit(
                check
                    .into_iter()
                    .chain([specification::Put { key, edit, fence, expected, yields }])
                    .collect(),
                operation_id,
                now,
            ) {
                Ok(specification::Commit { versions, replayed }) => {
                    history.extend((!replayed).then_some(value));
                    Committed::Applied { versions, replayed, receipt: Vec::new() }
                }
                Err((index, Refusal::Fenced(seen))) => Committed::Fenced { index, seen },
                Err((index, Refusal::Reserved)) => Committed::Reserved { index },
                Err((index, Refusal::Conflict)) => {
                    let key = if index < checks { &record } else { &*key };
                    Committed::Conflict { index, version: key.version(), value: key.value().cloned() }
                }
            }
        };
        self.request(commit).await
    }

    async fn read(&self, _: &str, _: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        unreachable!("an update fetches")
    }

    async fn write(&self, _: &str, _: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        unreachable!("an update commits")
    }

    async fn keys(&self, _: &str, _: Option<&str>, _: usize) -> Result<Vec<String>, StoreError> {
        unreachable!("no part of an update")
    }

    async fn forget(&self, _: &str) -> Result<(), StoreError> {
        unreachable!("no part of an update")
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        unreachable!("no part of an update")
    }

    async fn change_backend(&self, _: &BackendId, _: &BackendId) -> Result<(), StoreError> {
        unreachable!("no part of an update")
    }
}
