//! The locks on which a starved update of several keys falls back, by the [protocol's rules](rules).
//!
//! A failure here is logged, and can only cost a conflict.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use redfence_proto::memory::fallback::{self as rules, Starvation};
use redfence_proto::memory::priority::{MAX_PERIOD, Obstacle};
use tokio_util::sync::CancellationToken;

use crate::lock::clock::Clock;
use crate::lock::error::AcquireError;
use crate::lock::{DistributedLock, LockGuard, LockState, Overview};
use crate::memory::store::fault::with_causes;
use crate::memory::updates::SharedMemory;
use crate::memory::updates::lease::Reservation;
use crate::memory::{Committed, Entry, Fence, Priority, Put, Read, StoreError};

const LOCK_LOST: &str = "one of them was lost";

/// The result of [`KeyLocks::acquire_if_starved`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Acquisition {
    NotNeeded,
    Obtained,
    /// It has missed a lock, or must first wait for a reservation.
    Postponed,
}

/// Dropping it releases the locks in the background.
pub(super) struct KeyLocks<'a> {
    memory: &'a SharedMemory,
    keys: Vec<&'a str>,
    callers_fence: Option<&'a Fence>,
    starvation: Starvation,
    /// How often the time for the locks has run out.
    misses: u32,
    /// For each key, the only update whose priority this call waits for.
    found: BTreeMap<&'a str, Entry>,
    /// Since its first refused wait: the reserved keys that it waits for, with their versions.
    awaited: Option<Vec<(&'a str, u64)>>,
    held: Option<Held>,
    has_warned: bool,
}

struct Held {
    /// One for each key, or none under classic locks. Declared first, so that they end before the locks.
    reservations: Vec<Reservation>,
    /// Never empty.
    guards: Vec<LockGuard>,
}

impl<'a> KeyLocks<'a> {
    pub(super) fn new(
        memory: &'a SharedMemory,
        keys: Vec<&'a str>,
        callers_fence: Option<&'a Fence>,
    ) -> Self {
        Self {
            memory,
            keys,
            callers_fence,
            starvation: Starvation::default(),
            misses: 0,
            found: BTreeMap::new(),
            awaited: None,
            held: None,
            has_warned: false,
        }
    }

    pub(super) fn are_held(&self) -> bool {
        self.held.is_some()
    }

    /// The fence of the current attempt.
    pub(super) fn fence(&self) -> Option<Fence> {
        let fallbacks_fence = self.held.as_ref().and_then(|held| held.guards[0].fence());
        rules::sent_lease(self.callers_fence.cloned(), fallbacks_fence)
    }

    pub(super) fn note_refused_run(&mut self) {
        self.starvation.note_refused_run();
    }

    pub(super) async fn acquire_if_starved(
        &mut self,
        refusal: Option<Obstacle>,
        wait_left: Duration,
    ) -> Acquisition {
        let Some(locks) = &self.memory.locks else { return Acquisition::NotNeeded };
        if refusal.is_some() && !wait_left.is_zero() && self.awaits_reservation(locks).await {
            return Acquisition::Postponed;
        }
        let Some(fallback) = self.starvation.fallback(refusal, wait_left) else {
            return Acquisition::NotNeeded;
        };
        let mut guards = Vec::new();
        let (wait, at_once) = fallback.after_misses(self.misses, wait_left);
        let begun = self.memory.clock.now();
        if let Err(cause) =
            self.acquire(locks, rules::Fallback { wait, ..fallback }, at_once, &mut guards).await
        {
            self.misses += u32::from(self.memory.clock.now().since(begun) >= wait);
            join_all(guards.into_iter().map(LockGuard::release)).await;
            self.warn(cause);
            return Acquisition::Postponed;
        }
        // The caller may already hold the only lock of these keys.
        if guards.is_empty() {
            return Acquisition::NotNeeded;
        }
        let mut reservations = Vec::new();
        if let Some(fence) = rules::sent_lease(self.callers_fence.cloned(), guards[0].fence()) {
            let reservation = |key: &&str| Reservation::new(&self.memory.store, key, fence.clone());
            reservations.extend(self.keys.iter().map(reservation));
        }
        self.held = Some(Held { reservations, guards });
        Acquisition::Obtained
    }

    /// See [`rules::awaits_reservation`].
    async fn awaits_reservation(&mut self, locks: &DistributedLock) -> bool {
        let found = match self.awaited.take() {
            Some(awaited) => awaited,
            None => self.unlocked_keys(locks).await,
        };
        let mut awaited = Vec::new();
        for (key, version) in found {
            let check = Put::check(key).expecting(version).yielding();
            let checked = self.memory.base_store.commit(&[check], self.memory.new_operation()).await;
            let reserved = matches!(checked, Ok(Committed::Reserved { .. })).then_some(version);
            if rules::awaits_reservation(version, reserved) {
                awaited.push((key, version));
            }
        }
        let must_wait = !awaited.is_empty();
        self.awaited = Some(awaited);
        must_wait
    }

    /// The keys whose locks are free, with their versions.
    async fn unlocked_keys(&self, locks: &DistributedLock) -> Vec<(&'a str, u64)> {
        let mut unlocked = Vec::new();
        for &key in &self.keys {
            let Ok(nodes) = locks.inspect(&self.memory.lock_of(locks, key)).await else { continue };
            if Overview::of(&nodes, locks.quorum()).state != LockState::Free {
                continue;
            }
            if let Ok(Read::Value { version, .. } | Read::Missing { version }) =
                self.memory.base_store.read(key, None).await
            {
                unlocked.push((key, version));
            }
        }
        unlocked
    }

    /// Acquires the locks in order, or queues for the busy ones `at_once`. After an error, the caller must release those in `guards`.
    async fn acquire(
        &mut self,
        locks: &DistributedLock,
        fallback: rules::Fallback,
        at_once: bool,
        guards: &mut Vec<LockGuard>,
    ) -> Result<(), String> {
        let memory = self.memory;
        let begun = memory.clock.now();
        let left = || fallback.wait.saturating_sub(memory.clock.now().since(begun));
        let mut keys_by_lock = BTreeMap::<_, Vec<_>>::new();
        for &key in &self.keys {
            keys_by_lock.entry(memory.lock_of(locks, key)).or_default().push(key);
        }
        let callers_lock = self.callers_fence.and_then(Fence::lock);
        let mut waits = Vec::new();
        for name in rules::locks(keys_by_lock.keys().collect(), |name| Some(name.as_ref()) == callers_lock) {
            // A fallback without any time to wait still tries each lock.
            if left().is_zero() && !fallback.wait.is_zero() {
                return Err(format!("the wait ended before the lock on {name:?}"));
            }
            for &key in &keys_by_lock[name] {
                if fallback.yields && !self.wait_for_priority(key, left()).await {
                    return Err(format!("another update still has the priority of {key:?}"));
                }
            }
            let lock = move || locks.lock(name.as_ref()).for_work();
            // Only a holder is waited for, and not a lock service that fails.
            let mut acquired = lock().try_acquire().await;
            if let Err(AcquireError::Contended { .. }) = acquired {
                if at_once {
                    waits.push(async move { lock().timeout(left()).acquire().await });
                    continue;
                }
                acquired = lock().timeout(left()).acquire().await;
            }
            guards.push(acquired.map_err(|error| with_causes(&error))?);
        }
        for acquired in join_all(waits).await {
            guards.push(acquired.map_err(|error| with_causes(&error))?);
        }
        if guards.iter().all(|guard| guard.is_held()) { Ok(()) } else { Err(LOCK_LOST.to_owned()) }
    }

    /// Returns false if the time has run out first.
    async fn wait_for_priority(&mut self, key: &'a str, wait: Duration) -> bool {
        let SharedMemory { base_store: store, clock, .. } = self.memory;
        let Some(priority) = Priority::of(&**store, key) else { return true };
        let Ok(Some(current)) = priority.holder(&**store).await else { return true };
        let found = self.found.entry(key).or_insert_with(|| current.clone());
        // Wait only for the update that was found first, because a series of priorities would starve this one.
        if found.value != current.value {
            return true;
        }
        priority.wait_for(&**store, &**clock, found, wait).await
    }

    /// Reads the key at this index, and reserves it. `None` unless a lease of this attempt can do so.
    pub(super) async fn read(&mut self, index: usize) -> Option<Result<Read<Entry>, StoreError>> {
        let reservation = self.held.as_mut()?.reservations.get_mut(index)?;
        Some(reservation.read(MAX_PERIOD).await)
    }

    /// Runs the update's function. The locks are released if it outlasts `limit`, or if one is lost.
    pub(super) async fn during<T>(&mut self, limit: Duration, work: impl Future<Output = T>) -> T {
        let Some(held) = self.held.take() else { return work.await };
        // A task of its own keeps the limit even if the function blocks its thread.
        let returned = CancellationToken::new();
        let keeping = tokio::spawn(held.keep(Arc::clone(&self.memory.clock), limit, returned.clone()));
        let result = {
            let _returned = returned.drop_guard();
            tokio::task::yield_now().await;
            work.await
        };
        match keeping.await.unwrap_or(Err(LOCK_LOST)) {
            Ok(held) => self.held = Some(held),
            Err(cause) => self.warn(cause),
        }
        result
    }

    /// Notes that a write has ended the reservation of the key at this index.
    pub(super) fn note_written(&mut self, index: usize) {
        if let Some(reservation) = self.held.as_mut().and_then(|held| held.reservations.get_mut(index)) {
            reservation.forget();
        }
    }

    /// Notes that the store has refused a request, which may have had a lease of these locks.
    pub(super) fn note_refusal(&mut self, error: impl Display) {
        if self.are_held() && self.callers_fence.is_none() {
            self.warn(error);
        }
    }

    pub(super) async fn release(&mut self) {
        if let Some(held) = self.held.take() {
            held.release().await;
        }
    }

    fn warn(&mut self, cause: impl Display) {
        if self.has_warned {
            return;
        }
        self.has_warned = true;
        let store = self.memory.store.name();
        let key = crate::text::abridged(self.keys[0]);
        tracing::warn!(store, key, %cause, "a starved update goes on without the locks of its keys");
    }
}

impl Held {
    /// Renews the reservations until the function has `returned`. After an error, nothing is held.
    async fn keep(
        self,
        clock: Arc<dyn Clock>,
        limit: Duration,
        returned: CancellationToken,
    ) -> Result<Self, &'static str> {
        let cause = tokio::select! {
            biased;
            _ = select_all(self.guards.iter().map(|guard| Box::pin(guard.lost()))) => Some(LOCK_LOST),
            () = self.renew(&*clock, &returned) => None,
            () = clock.sleep(limit) => Some("its function ran for much longer than before"),
        };
        let Some(cause) = cause else { return Ok(self) };
        self.release().await;
        Err(cause)
    }

    /// A renewal is not interrupted, because it could then arrive after the write.
    async fn renew(&self, clock: &dyn Clock, returned: &CancellationToken) {
        while returned.run_until_cancelled(clock.sleep(MAX_PERIOD / 3)).await.is_some() {
            for reservation in &self.reservations {
                if returned.is_cancelled() {
                    break;
                }
                reservation.renew(MAX_PERIOD).await;
            }
        }
    }

    async fn release(mut self) {
        join_all(self.reservations.iter_mut().map(Reservation::end)).await;
        join_all(self.guards.into_iter().map(LockGuard::release)).await;
    }
}
