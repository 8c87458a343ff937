//! Keeps a key reserved in the store while a lock holder computes its next value.
//!
//! A reservation only saves work: if it lapses, the holder's write can meet a conflict.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::memory::{Entry, Fence, Fetch, Read, StoreError};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::memory::public;
use super::write::Writer;

/// How long a reservation outlives a killed server.
const TTL: Duration = Duration::from_secs(10);

/// How often the lease is checked and the reservation renewed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Further reservations last for one [`TTL`].
const MAX_RENEWED: usize = 1_000;

/// The key, the fence and its lock. Two locks can issue equal tokens, and their fences are then equal too.
type Id = (String, Fence, Option<String>);

fn id(key: &str, fence: &Fence) -> Id {
    (key.to_owned(), fence.clone(), fence.lock().map(str::to_owned))
}

/// The renewal tasks. Removing or replacing an entry stops its task.
#[derive(Default)]
pub(super) struct Reservations(Mutex<HashMap<Id, DropGuard>>);

impl Reservations {
    pub(super) fn end(&self, key: &str, fence: &Fence) {
        self.tasks().remove(&id(key, fence));
    }

    fn begin(&self, key: &str, fence: &Fence, shutdown: &CancellationToken) -> Option<CancellationToken> {
        let mut tasks = self.tasks();
        let stop = (tasks.len() < MAX_RENEWED).then(|| shutdown.child_token())?;
        tasks.insert(id(key, fence), stop.clone().drop_guard());
        Some(stop)
    }

    fn tasks(&self) -> MutexGuard<'_, HashMap<Id, DropGuard>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Writer<'_> {
    /// Reads the key, and reserves it until it is written or `held` returns false. The caller checks
    /// the right to read.
    pub(crate) async fn reserve<F>(
        &self,
        options: Fetch<'_>,
        held: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Read<Entry>, StoreError>
    where
        F: Future<Output = bool> + Send,
    {
        let key = public(self.key)?.to_owned();
        // A classic lock has no token to reserve with.
        let Some(fence) = options.fence.cloned() else { return self.store().fetch(&key, options).await };
        let read = self.store().fetch(&key, options.reserving(TTL)).await?;
        let (base, all) = (version(&read), Arc::clone(&self.service.reservations));
        let Some(stop) = base.and_then(|_| all.begin(&key, &fence, &self.service.stop)) else {
            return Ok(read);
        };
        let (store, clock) = (Arc::clone(self.service.memory.store()), Arc::clone(&self.service.clock));
        tokio::spawn(async move {
            let reserve = |ttl| store.fetch(&key, Fetch::default().under(&fence).renewing(ttl));
            loop {
                if stop.run_until_cancelled(clock.sleep(INTERVAL)).await.is_none() {
                    return;
                }
                // The holder may have written meanwhile, also through another server.
                if !held().await || reserve(TTL).await.is_ok_and(|read| version(&read) != base) {
                    break;
                }
            }
            if !stop.is_cancelled() {
                all.end(&key, &fence);
            }
            // If this fails, the reservation expires.
            let _ = reserve(Duration::ZERO).await;
        });
        Ok(read)
    }
}

fn version(read: &Read<Entry>) -> Option<u64> {
    match read {
        Read::Value { version, .. } | Read::Missing { version } => Some(*version),
        Read::Fenced { .. } => None,
    }
}
