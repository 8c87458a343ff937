//! The span and the metrics of an acquisition.

use tracing::{Instrument, Span};

use super::LockRequest;
use crate::backend::Backend;
use crate::lease::error::AcquireError;
use crate::lock::guard::LockGuard;
use crate::spans;

/// Records an acquisition's outcome when it is dropped. The default outcome is `cancelled`.
struct Observation<'a> {
    #[cfg_attr(not(feature = "metrics"), expect(dead_code, reason = "only metrics read its clock"))]
    backend: &'a Backend,
    span: Span,
    outcome: &'static str,
    #[cfg(feature = "metrics")]
    waiting: (crate::metrics::Waiting, crate::proto::Timestamp),
}

impl LockRequest {
    /// Runs an acquisition within its span, and records its metrics.
    pub(super) fn observed(
        &self,
        acquiring: impl Future<Output = Result<LockGuard, AcquireError>>,
    ) -> impl Future<Output = Result<LockGuard, AcquireError>> {
        self.observed_as(acquiring, |guard| Some(guard))
    }

    /// Like [`observed`](Self::observed), for another result type. `new_guard` returns the result's guard, or
    /// `None` if the guard comes from an earlier acquisition, which has already recorded it.
    pub(super) async fn observed_as<T>(
        &self,
        acquiring: impl Future<Output = Result<T, AcquireError>>,
        new_guard: fn(&T) -> Option<&LockGuard>,
    ) -> Result<T, AcquireError> {
        let backend = &self.locks.inner.backend;
        let mut observation = Observation {
            backend,
            span: spans::acquire(backend.name(), &self.lock_name),
            outcome: "cancelled",
            #[cfg(feature = "metrics")]
            waiting: (
                crate::metrics::Waiting::new(
                    backend.name(),
                    &self.lock_name,
                    self.role == Some(super::Role::Leader),
                ),
                backend.clock().now(),
            ),
        };
        let acquired = acquiring.instrument(observation.span.clone()).await;
        observation.outcome = acquired.as_ref().map_or_else(AcquireError::kind, |_| "acquired");
        let acquired = acquired?;
        let Some(guard) = new_guard(&acquired) else { return Ok(acquired) };
        guard.issued_by(self.locks.backend_id());
        if !observation.span.is_disabled() {
            observation.span.record("lock.owner", guard.owner().short());
            observation.span.record("lock.token", guard.token().map(|token| token.get()));
        }
        #[cfg(feature = "metrics")]
        if !self.portable {
            guard.lease().measure(backend.name());
        }
        Ok(acquired)
    }
}

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        spans::end(&self.span, self.outcome);
        metered!(acquired(&self.waiting.0, self.outcome, self.backend.clock().now().since(self.waiting.1)));
    }
}
