//! The lease of a locked update, and its reservation of the key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join};
use redfence_proto::memory::priority::period;
use redfence_proto::memory::update::queue::Limits;
use tokio_util::sync::CancellationToken;

use crate::lock::LockGuard;
use crate::lock::clock::Clock;
use crate::memory::{Entry, Fence, Fetch, Priority, Read, Store, StoreError};

/// Limits the rate of renewals under a lease that is about to end.
const MIN_RESERVATION: Duration = Duration::from_millis(100);
/// The longest time for which an unanswered renewal delays the write.
const RENEWAL_WAIT: Duration = Duration::from_millis(250);

/// The lock of a locked update. Dropping it ends the key's reservation and releases the lock, in the
/// background.
pub(super) struct KeyLease {
    pub(super) guard: LockGuard,
    /// `None` for a classic lock, which has no token.
    reservation: Option<Reservation>,
}

/// A key that a lease reserves. Dropping it ends the reservation in the background.
pub(super) struct Reservation {
    store: Arc<dyn Store>,
    key: String,
    fence: Fence,
    /// Whether the store may currently hold this reservation.
    is_active: bool,
}

impl KeyLease {
    pub(super) fn new(guard: LockGuard, store: &Arc<dyn Store>, key: &str) -> Self {
        Self { reservation: guard.fence().map(|fence| Reservation::new(store, key, fence)), guard }
    }

    pub(super) fn fence(&self) -> Option<&Fence> {
        self.reservation.as_ref().map(|reservation| &reservation.fence)
    }

    /// Reads the key under the fence, and reserves it. `None` for a classic lock.
    pub(super) async fn read(&mut self) -> Option<Result<Read<Entry>, StoreError>> {
        let reservation = self.reservation.as_mut()?;
        Some(reservation.read(reservation_ttl(&self.guard)).await)
    }

    /// Keeps the key reserved until `computed` is cancelled. A failed renewal can only cost a conflict.
    pub(super) async fn keep_reserved(&mut self, clock: &dyn Clock, computed: &CancellationToken) {
        let Some(Reservation { store, key, fence, is_active }) = &mut self.reservation else { return };
        if !store.capabilities().transactions {
            return;
        }
        loop {
            // With an inherited lease, reserve the key after only a short pause, because the previous
            // update's write has ended the reservation.
            let was_active = *is_active;
            let pause = if was_active { reservation_ttl(&self.guard) / 3 } else { Limits::DEFAULT.quick };
            tokio::select! {
                biased;
                () = computed.cancelled() => return,
                () = clock.sleep(pause) => *is_active = true,
            }
            let ttl = reservation_ttl(&self.guard);
            // Only a renewal adds the notice for the overview, so a short update writes none.
            let noting = OptionFuture::from(
                was_active.then(|| Priority::note_reservation(&**store, key, ttl).boxed()),
            );
            // Delay the write briefly for a renewal in flight. If the renewal arrived later, the key would
            // stay reserved after the update has ended.
            let renewed = tokio::select! {
                biased;
                (renewed, _) = join(store.fetch(key, renewing(fence, ttl)), noting) => renewed,
                () = computed.cancelled().then(|()| clock.sleep(RENEWAL_WAIT)) => return,
            };
            if let Ok(Read::Fenced { .. }) = renewed {
                *is_active = false;
                return;
            }
        }
    }

    /// Notes that the reservation has ended, or is left to expire.
    pub(super) fn forget_reservation(&mut self) {
        if let Some(reservation) = &mut self.reservation {
            reservation.forget();
        }
    }

    /// Ends the reservation, and returns the guard. If that fails, the reservation expires.
    pub(super) async fn into_guard(mut self) -> LockGuard {
        if let Some(reservation) = &mut self.reservation {
            reservation.end().await;
        }
        self.guard
    }
}

impl Reservation {
    pub(super) fn new(store: &Arc<dyn Store>, key: &str, fence: Fence) -> Self {
        Self { store: Arc::clone(store), key: key.to_owned(), fence, is_active: false }
    }

    /// Reads the key under the fence, and reserves it for `ttl`.
    pub(super) async fn read(&mut self, ttl: Duration) -> Result<Read<Entry>, StoreError> {
        let Self { store, key, fence, is_active } = self;
        let was_active = *is_active;
        // Set first, because the read may be cancelled after it has taken effect.
        *is_active = store.capabilities().transactions;
        let read = store.fetch(key, Fetch::default().under(fence).reserving(ttl)).await;
        if read.is_err() && !was_active {
            *is_active = false;
        }
        read
    }

    /// A failure can only cost a conflict.
    pub(super) async fn renew(&self, ttl: Duration) {
        let _ = self.store.fetch(&self.key, renewing(&self.fence, ttl)).await;
    }

    /// If this fails, the reservation expires.
    pub(super) async fn end(&mut self) {
        if self.is_active {
            self.renew(Duration::ZERO).await;
        }
        self.forget();
    }

    /// Notes that it has ended, or is left to expire.
    pub(super) fn forget(&mut self) {
        self.is_active = false;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.is_active
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let store = Arc::clone(&self.store);
            let key = self.key.clone();
            let fence = self.fence.clone();
            runtime.spawn(async move { store.fetch(&key, renewing(&fence, Duration::ZERO)).await });
        }
    }
}

fn reservation_ttl(guard: &LockGuard) -> Duration {
    period(guard.remaining()).max(MIN_RESERVATION)
}

fn renewing(fence: &Fence, duration: Duration) -> Fetch<'_> {
    Fetch::default().under(fence).renewing(duration)
}
