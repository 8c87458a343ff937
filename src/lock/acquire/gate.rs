//! A reader's acquisition of the gate of a read-write lock (`R24`).

use std::sync::Arc;
use std::time::Duration;

use super::LockRequest;
use crate::lease::error::AcquireError;
use crate::lock::guard::LockGuard;
use crate::lock::local_queues::LocalWaiter;
use crate::lock::shared_guard::SharedGuard;
use crate::proto::primitives::role::Role;
use crate::proto::primitives::rwlock::MAX_READERS;

enum Gate {
    Acquired(LockGuard),
    Received(Arc<SharedGuard>),
}

impl Gate {
    fn acquired(&self) -> Option<&LockGuard> {
        if let Self::Acquired(guard) = self { Some(guard) } else { None }
    }
}

impl LockRequest {
    /// Acquires the gate and shares it with the next readers in this client's queue, or receives it from an
    /// earlier reader. With a timeout of zero, the reader still queues until `refusal` completes.
    pub(crate) async fn acquire_as_reader(
        mut self,
        refusal: impl Future<Output = ()>,
    ) -> Result<Arc<SharedGuard>, AcquireError> {
        self.role = Some(Role::Reader);
        let waits = self.timeout.take_if(|timeout| *timeout == Duration::ZERO).is_none();
        let mut waiter = self.locks.inner.local_queues.queue(&self.lock_name);
        let offer = waiter.accept_gate((self.defaults.ttl, self.defaults.hold_limit()));
        let acquiring = async {
            let queuing = async {
                if waits {
                    self.wait_in_queue(Some(&mut waiter)).await
                } else {
                    self.queue_until(&mut waiter, refusal).await
                }
            };
            tokio::select! {
                biased;
                Ok(gate) = offer => Ok(Gate::Received(gate)),
                guard = Box::pin(queuing) => guard.map(Gate::Acquired),
            }
        };
        Ok(match self.observed_as(acquiring, Gate::acquired).await? {
            Gate::Received(gate) => gate,
            Gate::Acquired(guard) => {
                let gate = SharedGuard::new(guard);
                waiter
                    .next_readers(MAX_READERS as usize - 1)
                    .into_iter()
                    .for_each(|reader| _ = reader.send(Arc::clone(&gate)));
                gate
            }
        })
    }

    async fn queue_until(
        &self,
        waiter: &mut LocalWaiter<'_>,
        refusal: impl Future<Output = ()>,
    ) -> Result<LockGuard, AcquireError> {
        let backend = &self.locks.inner.backend;
        let latest_error = waiter.latest_error.clone();
        let started = backend.clock().now();
        // Try once before queuing, so that an outage is reported at once instead of waited out.
        if waiter.until_first.is_none() {
            match self.try_once().await {
                Err(held @ AcquireError::Contended { .. }) => latest_error.set(held),
                Err(error) => return Err(error),
                Ok(guard) => {
                    waiter.acquired(guard.lease(), || backend.held(&self.lock_name, Some(guard.remaining())));
                    return Ok(guard);
                }
            }
        }
        tokio::select! {
            biased;
            guard = self.wait_in_queue(Some(waiter)) => guard,
            () = refusal => {
                let error = latest_error.get().unwrap_or_else(|| backend.no_reply_error(&self.lock_name));
                Err(error.after(backend.clock().now().since(started), 1))
            }
        }
    }
}
