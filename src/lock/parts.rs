//! What the primitives that combine several locks need from the client.

use std::sync::Arc;
use std::time::Duration;

use super::check::checked_ttl;
use super::guard::LockGuard;
use super::handle::DistributedLock;
use super::portable::PortableLease;
use crate::lease::error::{AcquireError, ConfigError, ExtendError};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl DistributedLock {
    pub(crate) fn default_ttl(&self) -> Duration {
        self.inner.defaults.ttl
    }

    /// Whether a task of this client is waiting for the lock.
    pub(crate) fn has_waiters(&self, lock_name: &str) -> bool {
        !self.inner.local_queues.is_empty(lock_name)
    }

    /// The longest useful TTL for a lock that is held only during an acquisition.
    pub(crate) fn transient_lock_ttl(&self) -> Duration {
        self.inner.backend.semaphore_queue_ttl()
    }

    /// Whether the release of a dropped guard is sent before this client's later requests.
    pub(crate) fn keeps_order(&self) -> bool {
        !self.inner.backend.queues_attempts()
    }

    /// Leaves out free locks, where that is cheaper than inspecting each.
    pub(crate) async fn possibly_held(&self, locks: Vec<String>) -> Vec<String> {
        self.inner.backend.possibly_held(locks).await
    }

    /// Checks a name and the longest lock name that is derived from it. An error states the limit for `name`.
    pub(crate) fn check_derived(&self, name: &str, longest: &str) -> Result<(), ConfigError> {
        match self.checked(longest) {
            Err(ConfigError::LongResource { max, .. }) => {
                Err(ConfigError::LongResource { bytes: name.len(), max: max - (longest.len() - name.len()) })
            }
            checked => self.checked(name).and(checked).map(drop),
        }
    }

    /// Awaits an extension that is part of an acquisition. It waits for slow nodes only while the acquisition has
    /// time `left`, and otherwise for the node timeout.
    pub(crate) async fn await_extension<T>(
        &self,
        left: Option<Duration>,
        extension: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(left) = left else { return Some(extension.await) };
        tokio::select! {
            biased;
            outcome = extension => Some(outcome),
            () = self.clock().sleep(left.max(self.inner.node_timeout)) => None,
        }
    }

    /// Extends a lease during an acquisition. It retries a transient failure until the lease is lost or no time is `left`.
    pub(crate) async fn extend_with_retries(
        &self,
        guard: &LockGuard,
        ttl: impl Fn() -> Duration,
        left: impl Fn() -> Option<Duration>,
    ) -> Result<(), AcquireError> {
        let lock_name = guard.resource().to_owned();
        let started = self.clock().now();
        let mut attempts = 0;
        let report = loop {
            attempts += 1;
            let Some(outcome) = self.await_extension(left(), guard.extend(ttl())).await else {
                let silence = self.inner.backend.no_reply_error(&lock_name);
                return Err(silence.after(self.clock().now().since(started), attempts));
            };
            match outcome {
                Ok(_) => return Ok(()),
                Err(ExtendError::NoQuorum { .. } | ExtendError::Overtaken)
                    if left() != Some(Duration::ZERO) =>
                {
                    self.clock().sleep(RETRY_PAUSE).await;
                }
                Err(ExtendError::NoQuorum { report, .. }) => break report,
                Err(ExtendError::Overtaken) => return Err(self.inner.backend.no_reply_error(&lock_name)),
                Err(ExtendError::Lost(reason)) => {
                    return Err(AcquireError::LostWhileWaiting { resource: lock_name, reason });
                }
                Err(ExtendError::Config(error)) => return Err(error.into()),
                Err(ExtendError::Shutdown) => return Err(AcquireError::Shutdown),
            }
        };
        Err(self
            .inner
            .backend
            .no_quorum(&lock_name, report)
            .after(self.clock().now().since(started), attempts))
    }

    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// Returns a function that converts a guard with this TTL and label to a portable lease. The guard must
    /// not be extended automatically.
    pub(crate) fn portable_converter(
        &self,
        ttl: Duration,
        label: Option<&str>,
    ) -> Result<impl Fn(LockGuard) -> PortableLease, ConfigError> {
        if !self.capabilities().extend_by_owner {
            return Err(ConfigError::Unsupported { what: "a portable lease", backend: self.backend_name() });
        }
        let ttl = checked_ttl(ttl, self.inner.backend.drift())?;
        Ok(move |guard: LockGuard| {
            // The guard was measured and watched as a member of a set. This ends both now, and not after the TTL.
            guard.lease().lose(crate::proto::redlock::LostReason::Released);
            PortableLease::new(self.clone(), guard, ttl, label.or(self.inner.label.as_deref()), false)
        })
    }
}
