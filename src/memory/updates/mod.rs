//! Updates: [`SharedMemory`] and its settings, with the priorities and idempotency keys that its updates use.
//! The read-modify-write methods are in `update` and `update_all`.

pub(super) mod adaptive;
mod driver;
mod edit;
pub(super) mod idempotency;
mod json;
mod lease;
mod log;
mod outcome;
pub(super) mod priority;
mod queues;
pub(super) mod receipt;
mod resend_budget;
mod steps;
mod strategy;
mod update;
mod update_all;
mod waiting;
mod warnings;

use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::updates::adaptive::{AdaptiveRule, LockedKeys};
use super::{Operation, Read, Store, StoreError};
use crate::lock::DistributedLock;
use crate::lock::clock::{Clock, Entropy, SystemClock, SystemEntropy};
use crate::lock::error::ConfigError;
use crate::proto::node::namespace::LOCK_INFIX;
use crate::proto::wait::retry::Backoff;
pub use edit::{Edit, Revision};
pub use json::JsonValue;
pub use outcome::{UpdateError, Updated};
use queues::UpdateQueues;
pub(super) use resend_budget::ResendBudget;
pub use strategy::Strategy;
pub use update_all::{UpdateAll, UpdatedAll};
use warnings::WarningLimiter;

/// Bounds on one update.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct UpdateLimits {
    pub(super) max_attempts: u32,
    pub(super) resends: u32,
    pub(super) lock_timeout: Duration,
    pub(super) backoff: Backoff,
    /// `None` is the default rule, which also depends on how long the function runs.
    rule: Option<AdaptiveRule>,
}

/// Runs read-modify-write updates on a [`Store`], under a lock or by version, so that none is lost.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use redfence::memory::{InProcessStore, SharedMemory};
///
/// let memory = SharedMemory::new(InProcessStore::default());
/// let visits = memory.json::<u64>("visits").update(|count| count.unwrap_or(0) + 1).await?;
/// assert_eq!(visits, 1);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct SharedMemory {
    store: Arc<dyn Store>,
    /// `store` without the check of a claim, for priorities, which must end even if the claim has.
    base_store: Arc<dyn Store>,
    locks: Option<DistributedLock>,
    /// The name of the lock that guards all keys. If `None`, each key has its own lock.
    lock_name: Option<Arc<str>>,
    pub(super) limits: UpdateLimits,
    locked_keys: Arc<LockedKeys>,
    /// Shared by the clones that have the same store, locks and clock.
    queues: Arc<UpdateQueues>,
    /// The process-local state of the layer above, whose type this one does not know.
    pub(super) extension: Arc<OnceLock<Box<dyn Any + Send + Sync>>>,
    warnings: Arc<WarningLimiter>,
    pub(super) clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

impl fmt::Debug for SharedMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedMemory").field("store", &self.store).field("limits", &self.limits).finish()
    }
}

impl SharedMemory {
    /// Uses `store` without locks, which allows only [`Strategy::Optimistic`].
    pub fn new(store: impl Store) -> Self {
        Self::shared(Arc::new(store))
    }

    /// Like [`new`](Self::new), for a store that is also used elsewhere.
    pub fn shared(store: Arc<dyn Store>) -> Self {
        let limits = UpdateLimits {
            max_attempts: 100,
            resends: 8,
            lock_timeout: Duration::from_secs(60),
            backoff: Backoff { initial: Duration::from_millis(2), max: Duration::from_millis(200) },
            rule: None,
        };
        let clock = Arc::new(SystemClock::default());
        let entropy = Arc::new(SystemEntropy::default());
        let locked_keys = Arc::default();
        let warnings = Arc::default();
        Self {
            base_store: Arc::clone(&store),
            store,
            locks: None,
            lock_name: None,
            limits,
            locked_keys,
            queues: Arc::default(),
            extension: Arc::default(),
            warnings,
            clock,
            entropy,
        }
    }

    /// Adds the locks that [`Strategy::Locked`] and [`Strategy::Adaptive`] need. A key's lock has the
    /// key's name, or `memory:KEY` if that name is reserved.
    pub fn with_locks(mut self, locks: DistributedLock) -> Self {
        self.locks = Some(locks);
        self.queues = Arc::default();
        self
    }

    /// Guards all keys with the one lock of this name, instead of one lock for each key. Locked updates
    /// of different keys then wait for each other.
    pub fn one_lock(mut self, lock_name: impl AsRef<str>) -> Self {
        self.lock_name = Some(Arc::from(lock_name.as_ref()));
        self.queues = Arc::default();
        self
    }

    /// Limits the attempts of an update; the minimum is one. Default: 100.
    pub fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.limits.max_attempts = max_attempts.max(1);
        self
    }

    /// Limits the wait for a lock, or for a key that a lock holder has reserved. Default: 1 minute.
    pub fn lock_timeout(mut self, lock_timeout: Duration) -> Self {
        self.limits.lock_timeout = lock_timeout;
        self
    }

    /// Sets the pauses between attempts, which double from `initial` to `max`, with jitter.
    /// Default: 2 ms and 200 ms.
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.limits.backoff = Backoff { initial, max };
        self
    }

    /// Sets the thresholds of [`Strategy::Adaptive`]. They then decide alone, however long a function runs.
    pub fn adaptive(mut self, rule: AdaptiveRule) -> Self {
        self.limits.rule = Some(AdaptiveRule { persist: rule.persist.max(1), ..rule });
        self
    }

    /// Overrides the clock for pauses, and for the timestamps that [`recipes`](super::recipes) record.
    /// Default: the system clock.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self.queues = Arc::default();
        self
    }

    /// Overrides the source of operation IDs and jitter. Default: the operating system's.
    pub fn entropy(mut self, entropy: Arc<dyn Entropy>) -> Self {
        self.entropy = entropy;
        self
    }

    /// The same locks and settings on a wrapper of the store.
    pub(super) fn with_store(&self, store: Arc<dyn Store>) -> Self {
        // Use separate budget batches and update queues, because calls through different stores must not
        // share a write.
        Self { store, extension: Arc::default(), queues: Arc::default(), ..self.clone() }
    }

    /// Milliseconds since 1970, by the wall clock.
    pub(super) fn unix_millis(&self) -> u64 {
        self.clock.unix_micros() / 1000
    }

    /// A random number in `0..1`.
    pub(super) fn random_fraction(&self) -> f64 {
        self.entropy.chance()
    }

    pub(super) fn new_operation(&self) -> Operation {
        Operation(self.entropy.owner().to_bits())
    }

    /// The underlying store.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The locks given to [`with_locks`](Self::with_locks), if any.
    pub fn locks(&self) -> Option<&DistributedLock> {
        self.locks.as_ref()
    }

    /// Whether [`Strategy::Adaptive`] currently takes the lock for this key.
    pub fn takes_lock(&self, key: impl AsRef<str>) -> bool {
        self.locked_keys.is_locked(key.as_ref())
    }

    /// The name of the lock that guards this key.
    fn lock_of<'a>(&'a self, locks: &DistributedLock, key: &'a str) -> Cow<'a, str> {
        if let Some(lock_name) = &self.lock_name {
            return Cow::Borrowed(lock_name);
        }
        match locks.checked(key) {
            Err(ConfigError::ReservedResource { .. } | ConfigError::NamespacedResource { .. }) => {
                Cow::Owned(format!("memory:{}", key.replace(LOCK_INFIX, "redfence:lock/")))
            }
            _ => Cow::Borrowed(key),
        }
    }

    /// Whether an update with this strategy would now begin by acquiring the lock.
    fn locks_first(&self, key: &str, strategy: Strategy) -> bool {
        strategy == Strategy::Locked || (strategy == Strategy::Adaptive && self.takes_lock(key))
    }

    /// Reads a value without a lock. Another writer may change it at any time afterwards.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn get(&self, key: impl AsRef<str>) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(match self.store.read(key.as_ref(), None).await? {
            Read::Value { value, .. } => Some(value),
            Read::Missing { .. } | Read::Fenced { .. } => None,
        })
    }
}

#[cfg(test)]
mod tests;
