//! Keeps a key reserved in the store while a lock holder computes its next value.
//!
//! A reservation only saves work: if it lapses, the holder's write can meet a conflict.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::memory::{Entry, Fence, Fetch, Priority, Read, Store};
use redfence::sync::Mutex;
use redfence_proto::memory::priority::MAX_PERIOD;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::versions::{has_changed, version_of};

/// How often a reservation is renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a release or a shutdown waits for the store to clear reservations.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(2);

/// How many reservations are renewed. Further ones last for one [`MAX_PERIOD`].
const MAX_RENEWED: usize = 1_000;

/// The key, the fence and the lock name. The name is needed because fences compare equal if two locks issue
/// the same token.
type ReservationId = (String, Fence, Option<String>);

fn id(key: &str, fence: &Fence) -> ReservationId {
    (key.to_owned(), fence.clone(), fence.lock().map(str::to_owned))
}

/// Who keeps a reservation from expiring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Renewer {
    /// For as long as the lease lasts.
    Server,
    /// For as long as its call runs. The server only clears the reservation if the lease ends first.
    Client,
}

/// Controls the task that renews one reservation.
struct Renewal {
    /// Stops the task and leaves the store as it is.
    _stop: DropGuard,
    /// Makes the task clear the reservation. If another task cleared it, a renewal in flight could arrive
    /// later and restore it.
    clear: CancellationToken,
    finished: CancellationToken,
}

/// The reservations that this server renews.
pub(crate) struct Reservations {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
    renewals: Mutex<HashMap<ReservationId, Renewal>>,
    tasks: TaskTracker,
}

impl Reservations {
    pub(super) fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>, shutdown: CancellationToken) -> Self {
        Self { store, clock, shutdown, renewals: Mutex::default(), tasks: TaskTracker::new() }
    }

    /// Renews the reservation that `read` made, until the key is written, the lease is released or `lost`, or
    /// the server stops. One that its client renews is only watched, for one period.
    pub(super) fn start_renewal(
        self: &Arc<Self>,
        key: String,
        fence: Fence,
        read: &Read<Entry>,
        renewer: Renewer,
        lost: impl Future<Output = ()> + Send + 'static,
    ) {
        let Some(read_version) = version_of(read) else { return };
        let stop = CancellationToken::new();
        let finished = CancellationToken::new();
        let clear = self.shutdown.child_token();
        let renewal =
            Renewal { _stop: stop.clone().drop_guard(), clear: clear.clone(), finished: finished.clone() };
        if !self.register(&key, &fence, renewal) {
            return;
        }
        let reservations = Arc::clone(self);
        self.tasks.spawn(async move {
            let Self { store, clock, .. } = &*reservations;
            let _finished = finished.drop_guard();
            let mut lost = pin!(lost);
            let reserve = |ttl| store.fetch(&key, Fetch::default().under(&fence).renewing(ttl));
            let expiry = clock.now() + MAX_PERIOD;
            let mut notice_due = clock.now();
            let must_clear = loop {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = clear.cancelled() => break true,
                    () = &mut lost => break true,
                    () = clock.sleep(RENEWAL_INTERVAL) => {}
                }
                // The holder may have written meanwhile, also through another server.
                if renewer == Renewer::Client {
                    if clock.now() >= expiry
                        || has_changed(&**store, &key, read_version).await.unwrap_or(false)
                    {
                        break false;
                    }
                } else if reserve(MAX_PERIOD).await.is_ok_and(|read| version_of(&read) != Some(read_version))
                {
                    break true;
                }
                if clock.now() >= notice_due {
                    notice_due = clock.now() + MAX_PERIOD / 2;
                    Priority::note_reservation(&**store, &key, MAX_PERIOD).await;
                }
            };
            if must_clear {
                // If this fails, the reservation expires.
                let _ = reserve(Duration::ZERO).await;
            }
            if !stop.is_cancelled() {
                reservations.end(&key, &fence);
            }
        });
    }

    /// Stops renewing a reservation.
    pub(super) fn end(&self, key: &str, fence: &Fence) {
        self.renewals().remove(&id(key, fence));
    }

    /// Clears a reservation that no write has ended. If that fails, it expires.
    pub(crate) async fn give_up(&self, key: &str, fence: &Fence) {
        self.end(key, fence);
        let _ = self.store.fetch(key, Fetch::default().under(fence).renewing(Duration::ZERO)).await;
    }

    /// Clears the reservations of a released lease.
    pub(crate) async fn release(&self, fence: Option<Fence>) {
        let Some(fence) = fence else { return };
        let mut pending = Vec::new();
        for ((_, holder, _), renewal) in self.renewals().iter() {
            if *holder == fence && holder.lock() == fence.lock() {
                renewal.clear.cancel();
                pending.push(renewal.finished.clone());
            }
        }
        let cleared = async {
            for finished in pending {
                finished.cancelled().await;
            }
        };
        let _ = tokio::time::timeout(CLEAR_TIMEOUT, cleared).await;
    }

    /// Waits until the shutdown has cleared all reservations.
    pub(super) async fn drain(&self) {
        self.tasks.close();
        let _ = tokio::time::timeout(CLEAR_TIMEOUT, self.tasks.wait()).await;
    }

    /// Registers a renewal. Returns false if [`MAX_RENEWED`] is reached.
    fn register(&self, key: &str, fence: &Fence, renewal: Renewal) -> bool {
        let mut renewals = self.renewals();
        let has_capacity = renewals.len() < MAX_RENEWED;
        if has_capacity {
            renewals.insert(id(key, fence), renewal);
        }
        has_capacity
    }

    fn renewals(&self) -> MutexGuard<'_, HashMap<ReservationId, Renewal>> {
        self.renewals.lock()
    }
}
