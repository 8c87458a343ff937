//! The locks that an acquisition holds while it waits for others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::request::Settings;
use crate::lease::error::AcquireError;
use crate::lock::{LockGuard, LostReason, SharedGuard};
use crate::proto::primitives::several::Renewal;

/// Dropping this releases the locks and ends their renewal.
#[derive(Default)]
pub(super) struct HeldLocks {
    /// One future per lease, which renews it if necessary and completes when the lease ends.
    renewers: FuturesUnordered<BoxFuture<'static, ()>>,
    /// The `Renewal` is `None` for a lease that is extended automatically.
    guards: Vec<(Arc<SharedGuard>, Option<Renewal>)>,
}

impl HeldLocks {
    /// Adds a lock that was acquired with these settings.
    pub(super) fn push(&mut self, guard: LockGuard, settings: &Settings) {
        self.push_shared(SharedGuard::new(guard), settings);
    }

    /// Adds a lock that other acquisitions hold too. The last of them releases it.
    pub(super) fn push_shared(&mut self, guard: Arc<SharedGuard>, settings: &Settings) {
        let renewal = Renewal { ttl: settings.ttl, drift: settings.locks.drift() };
        let renewal = (!settings.auto_extend).then_some(renewal);
        self.renewers.push(Box::pin(keep_renewed(Arc::clone(&guard), renewal, settings.clone())));
        self.guards.push((guard, renewal));
    }

    /// Runs `step` and renews the leases meanwhile. Returns `None` as soon as one has ended.
    pub(super) async fn renew_during<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            Some(()) = self.renewers.next() => None,
            done = step => Some(done),
        }
    }

    /// Extends the leases that have used up over an eighth of their TTL.
    pub(super) async fn refresh(&mut self) {
        let aged = |(guard, renewal): &(Arc<SharedGuard>, Option<Renewal>)| {
            renewal
                .filter(|renewal| renewal.has_aged(guard.remaining()))
                .map(|renewal| (Arc::clone(guard), renewal.ttl))
        };
        self.renew(self.guards.iter().filter_map(aged).collect()).await;
    }

    /// Extends every lease. Returns whether that succeeded.
    pub(super) async fn extend(&mut self, ttl: Duration) -> bool {
        self.renew(self.guards.iter().map(|(guard, _)| (Arc::clone(guard), ttl)).collect()).await
    }

    /// Leaves the extensions to the caller.
    pub(super) fn stop_renewing(&mut self) {
        self.renewers.clear();
    }

    /// Extends `leases`, and returns whether all extensions succeeded. It polls `renewers` meanwhile, because
    /// a new extension must wait for any extension that one of those futures has started.
    async fn renew(&mut self, leases: Vec<(Arc<SharedGuard>, Duration)>) -> bool {
        let renewing = join_all(leases.iter().map(|(guard, ttl)| guard.renew(*ttl)));
        self.renew_during(renewing).await.is_some_and(|extended| !extended.contains(&false))
    }

    /// Reserves a slot. Returns `false` if another reader that shares the gate's lease has chosen it.
    pub(super) fn choose(&self, slot: u32) -> bool {
        self.guards.iter().all(|(gate, _)| gate.choose(slot))
    }

    pub(super) fn get(&self, position: usize) -> Option<&LockGuard> {
        self.guards.get(position).map(|(guard, _)| &***guard)
    }

    /// Whether each lease is valid now.
    pub(super) fn valid(&self) -> impl ExactSizeIterator<Item = bool> {
        self.guards.iter().map(|(guard, _)| guard.is_held())
    }

    pub(super) fn into_guards(self) -> Vec<LockGuard> {
        // These futures hold references to the guards, which would prevent unwrapping them.
        drop(self.renewers);
        self.guards.into_iter().filter_map(|(guard, _)| guard.into_guard()).collect()
    }

    /// Releases the locks and waits for the result, so that they do not block the caller's next attempt.
    pub(super) async fn release(self) {
        join_all(self.into_guards().into_iter().map(LockGuard::release)).await;
    }
}

/// The error for a lease that has ended during an acquisition. `guard` is `None` if only a failed extension
/// revealed the loss.
pub(super) fn lost(name: &str, guard: Option<&LockGuard>) -> AcquireError {
    let reason = guard.and_then(|guard| guard.lost_reason()).unwrap_or(LostReason::QuorumGone);
    AcquireError::LostWhileWaiting { resource: name.to_owned(), reason }
}

async fn keep_renewed(guard: Arc<SharedGuard>, renewal: Option<Renewal>, settings: Settings) {
    let Settings { locks, max_hold, .. } = settings;
    let renewing = async {
        let Some(renewal) = renewal else { return std::future::pending().await };
        while guard.is_held() {
            locks.clock().sleep(renewal.pause(guard.remaining())).await;
            guard.renew(renewal.ttl).await;
        }
    };
    let max_hold_timer = async {
        let Some(max_hold) = renewal.and(max_hold) else { return std::future::pending().await };
        locks.clock().sleep(max_hold).await;
        guard.lose(LostReason::MaxHold);
    };
    let _ = guard.protect(futures_util::future::join(max_hold_timer, renewing)).await;
}
