//! The priorities that an update of several keys takes after a conflict, by the [protocol's rules](rules).
//!
//! An update of one key takes its lock instead. A failure here can only cost a conflict, and so is ignored.

use std::sync::Arc;
use std::time::Duration;

use redfence_proto::memory::priority::{self as rules, MAX_PERIOD, Obstacle, Request};

use crate::memory::updates::SharedMemory;
use crate::memory::{Priority, Store};
use crate::proto::Timestamp;

/// The wait for the priorities of one run. A fallback can interrupt it.
pub(super) struct Wait {
    pub(super) asked_at: Timestamp,
    renewed_at: Timestamp,
    request: Request,
}

impl Wait {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { asked_at: now, renewed_at: now, request: Request::new(true) }
    }
}

/// Dropping them ends them in the background.
pub(super) struct OwnPriorities<'a> {
    memory: &'a SharedMemory,
    keys: Vec<&'a str>,
    /// Set while the store may have priorities under this name.
    name: Option<String>,
    /// How long each attempt has taken, from its first read to the end of its function. Sorted.
    attempts: Vec<Duration>,
    begun: Timestamp,
    /// How long after `begun` the priorities end. Zero without them.
    limit: Duration,
}

impl<'a> OwnPriorities<'a> {
    pub(super) fn new(memory: &'a SharedMemory, keys: Vec<&'a str>) -> Self {
        Self {
            memory,
            keys,
            name: None,
            attempts: Vec::new(),
            begun: memory.clock.now(),
            limit: Duration::ZERO,
        }
    }

    pub(super) fn are_held(&self) -> bool {
        !self.left().is_zero()
    }

    /// Whether this is the value of one of its own priorities.
    pub(super) fn is_named(&self, name: &[u8]) -> bool {
        self.name.as_ref().is_some_and(|own| own.as_bytes() == name)
    }

    /// For how long the next attempt may hold its keys. Zero before the first has ended.
    pub(super) fn next_limit(&self) -> Duration {
        // The median ignores a run that has waited for another update.
        let median = self.attempts.get(self.attempts.len().saturating_sub(1) / 2);
        median.copied().map_or(Duration::ZERO, rules::limit)
    }

    /// Takes or extends them before a further attempt. Returns what still refuses them after `patience`.
    pub(super) async fn take(&mut self, wait: &mut Wait, patience: Duration) -> Option<Obstacle> {
        let SharedMemory { base_store: store, clock, limits, .. } = self.memory;
        let limit = self.next_limit();
        let name =
            self.name.get_or_insert_with(|| format!("{:032x}", self.memory.new_operation().0)).as_bytes();
        let called_at = clock.now();
        let mut refusals = 0;
        loop {
            self.begun = clock.now();
            let obstacle = match Priority::take_all(&**store, &self.keys, name, rules::period(limit)).await {
                Ok(Ok(())) => {
                    self.limit = limit;
                    return None;
                }
                Ok(Err(obstacle)) => obstacle,
                // The store has failed, so the attempt goes on without the priorities.
                Err(_) => {
                    self.limit = Duration::ZERO;
                    return None;
                }
            };
            self.limit = Duration::ZERO;
            if clock.now().since(called_at) >= patience {
                return Some(obstacle);
            }
            if wait.request.takes_early(obstacle) {
                let _ = Priority::take_early(&**store, &self.keys, name, rules::period(limit)).await;
            }
            // What it holds while it waits is renewed up to the limit.
            let left = limit.saturating_sub(clock.now().since(wait.asked_at));
            if !left.is_zero() && clock.now().since(wait.renewed_at) >= MAX_PERIOD / 3 {
                wait.renewed_at = clock.now();
                let _ =
                    Priority::renew_all(&**store, &self.keys, name, rules::period(left), Duration::MAX).await;
            }
            clock.sleep(limits.backoff.delay(refusals, self.memory.random_fraction())).await;
            refusals = refusals.saturating_add(1);
        }
    }

    /// Runs the update's function, and renews the priorities meanwhile.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let result = tokio::select! {
            biased;
            result = work => result,
            never = self.renew() => match never {},
        };
        self.attempts.push(self.memory.clock.now().since(self.begun));
        self.attempts.sort_unstable();
        result
    }

    /// Any further attempt begins now, without them.
    pub(super) async fn give_up(&mut self) {
        if let Some(name) = &self.name {
            give_up(&*self.memory.base_store, &self.keys, name).await;
        }
        self.name = None;
        self.limit = Duration::ZERO;
        self.begun = self.memory.clock.now();
    }

    async fn renew(&self) -> ! {
        let SharedMemory { base_store: store, clock, .. } = self.memory;
        while let Some(name) = &self.name
            && self.left() > MAX_PERIOD / 3
        {
            clock.sleep(MAX_PERIOD / 3).await;
            let length = rules::period(self.left());
            let _ = Priority::renew_all(&**store, &self.keys, name.as_bytes(), length, Duration::MAX).await;
        }
        std::future::pending().await
    }

    fn left(&self) -> Duration {
        self.limit.saturating_sub(self.memory.clock.now().since(self.begun))
    }
}

impl Drop for OwnPriorities<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.name.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let store = Arc::clone(&self.memory.base_store);
            let keys: Vec<_> = self.keys.iter().copied().map(str::to_owned).collect();
            runtime.spawn(async move { give_up(&*store, &keys, &name).await });
        }
    }
}

/// After a failure, they are left to expire.
async fn give_up(store: &dyn Store, keys: &[impl AsRef<str> + Sync], name: &str) {
    let priorities: Vec<_> = keys.iter().filter_map(|key| Priority::of(store, key.as_ref())).collect();
    let _ = Priority::give_up_all(store, &priorities, name.as_bytes()).await;
}
