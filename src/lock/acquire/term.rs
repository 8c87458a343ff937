//! Grants a portable term on etcd or PostgreSQL only after its value is stored.
//!
//! On these back ends, the leader's value is stored in the lock's queue entry, and expires with it. A process
//! that resumes the term does not know the value, so it could not repeat a failed write.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::LockRequest;
use crate::lease::error::AcquireError;
use crate::lock::guard::LockGuard;

/// The longest wait for the value to appear.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

impl LockRequest {
    /// Campaigns until the timeout, and again after each term whose value was not stored.
    pub(super) fn published_term(&self) -> BoxFuture<'_, Result<LockGuard, AcquireError>> {
        Box::pin(async move {
            let backend = &self.locks.inner.backend;
            let started = backend.clock().now();
            let mut request = self.clone();
            let mut terms = 0;
            loop {
                let term = request.wait_for_lock().await?;
                if self.publish(&term).await {
                    return Ok(term);
                }
                tracing::warn!(resource = &*self.lock_name, "the leader's value was not stored; resigning");
                terms += 1;
                let waited = backend.clock().now().since(started);
                request.timeout = self.timeout.map(|timeout| timeout.saturating_sub(waited));
                if request.timeout == Some(Duration::ZERO) || self.max_attempts == Some(terms) {
                    return Err(backend.no_reply_error(&self.lock_name).after(waited, terms));
                }
            }
        })
    }

    /// Returns whether observers see the term.
    async fn publish(&self, term: &LockGuard) -> bool {
        let backend = &self.locks.inner.backend;
        let clock = self.locks.clock();
        let end = clock.now() + PUBLISH_TIMEOUT;
        let mut pause = FIRST_PAUSE;
        loop {
            let is_last = clock.now() >= end;
            let seen = backend.inspect(&self.lock_name).await;
            let is_stored = seen.count(|seen| seen.as_ref().is_ok_and(|seen| seen.label.is_some())) > 0;
            // Extend the term, to prove that the inspected entry was its own. That also makes PostgreSQL's
            // asynchronous commit of the value durable, and the first extensions write the value again.
            if term.extend(self.defaults.ttl).await.is_ok() && is_stored {
                return true;
            }
            if is_last || !term.is_held() {
                return false;
            }
            clock.sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }
}
