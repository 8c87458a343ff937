//! Acquiring and inspecting locks on behalf of a client.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::report::{NodeError, NodeReport};
use redfence::lock::{Inspection, LockGuard, LockRequest, Overview, PortableLease};
use redfence::proto::Ttl;
use tokio::sync::OwnedSemaphorePermit;

use super::Service;
use super::client::{Client, Forbidden, Right};
use super::leases::{Held, Renewal, Terms};

/// The longest description of a holder.
pub(crate) const MAX_NOTE_BYTES: usize = 4096;

/// A lock that a client may acquire and inspect.
pub(crate) struct Resource<'a> {
    pub(crate) service: &'a Service,
    pub(crate) client: &'a Client,
    pub(crate) name: &'a str,
    /// The name is that of a semaphore with this many permits.
    pub(crate) permits: Option<u32>,
}

/// Why no lease was granted.
#[derive(Debug)]
pub(crate) enum NotAcquired {
    /// The server is at its limit of held and pending leases.
    Full,
    /// The server is shutting down.
    Stopping,
    /// The description of the holder exceeds [`MAX_NOTE_BYTES`].
    LongNote,
    Lock(AcquireError),
}

/// Each node's view of a lock.
type NodeViews = Vec<NodeReport<Result<Inspection, NodeError>>>;

impl Service {
    pub(crate) fn resource<'a>(
        &'a self,
        client: &'a Client,
        name: &'a str,
    ) -> Result<Resource<'a>, Forbidden> {
        client.may(Right::Lock, name)?;
        Ok(Resource { service: self, client, name, permits: None })
    }
}

impl Resource<'_> {
    /// Acquires the lock within `wait` and registers the lease. Dropping the future ends the wait.
    pub(crate) async fn acquire(&self, mut terms: Terms, wait: Duration) -> Result<Arc<Held>, NotAcquired> {
        let service = self.service;
        let place = self.place(&terms.holder)?;
        let request = self.request().ttl(terms.ttl).timeout(wait).label(&terms.holder);
        let request = match terms.renewal {
            Renewal::Heartbeat => request.auto_extend(false),
            Renewal::Automatic => request.auto_extend(true).max_hold(terms.max_hold),
        };
        let guard = self.unless_stopping(Box::pin(request.acquire())).await?;
        if service.locks.capabilities().fixed_ttl
            && let Some(granted) = fixed_ttl(&guard).await
        {
            terms.ttl = terms.ttl.min(granted);
        }
        Ok(service.leases.keep(guard, self.client.clone(), terms, place))
    }

    /// Acquires a lease that other servers can continue, and its share of the limit.
    pub(crate) async fn acquire_portable(
        &self,
        holder: &str,
        ttl: Duration,
        wait: Duration,
    ) -> Result<(PortableLease, OwnedSemaphorePermit), NotAcquired> {
        let place = self.place(holder)?;
        let request = self.request().ttl(ttl).timeout(wait).label(holder);
        Ok((self.unless_stopping(Box::pin(request.acquire_portable())).await?, place))
    }

    fn request(&self) -> LockRequest {
        let locks = &self.service.locks;
        self.permits.map_or_else(|| locks.lock(self.name), |permits| locks.semaphore(self.name, permits))
    }

    fn place(&self, holder: &str) -> Result<OwnedSemaphorePermit, NotAcquired> {
        if holder.len() > MAX_NOTE_BYTES {
            return Err(NotAcquired::LongNote);
        }
        Arc::clone(&self.service.places).try_acquire_owned().map_err(|_| NotAcquired::Full)
    }

    async fn unless_stopping<T>(
        &self,
        acquiring: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, NotAcquired> {
        tokio::select! {
            biased;
            acquired = acquiring => acquired.map_err(NotAcquired::Lock),
            () = self.service.stop.cancelled() => Err(NotAcquired::Stopping),
        }
    }

    /// The state of the lock, overall and on each node.
    pub(crate) async fn inspect(&self) -> Result<(Overview, NodeViews), ConfigError> {
        let seen = self.service.locks.inspect(self.name).await?;
        Ok((Overview::of(&seen, self.service.locks.quorum()), seen.into_iter().collect()))
    }

    /// The holder's label. The nodes are asked unless this process holds the lock.
    pub(crate) async fn holder(&self) -> Option<String> {
        if self.permits.is_some() {
            return None;
        }
        if let Some(holder) = self.service.leases.holder(self.name) {
            return Some(holder);
        }
        let (overview, _) = self.inspect().await.ok()?;
        overview.label.map(|label| label.text)
    }
}

/// The TTL that the service granted: ZooKeeper limits it to its longest session. An extension beyond it
/// is refused without a request.
async fn fixed_ttl(guard: &LockGuard) -> Option<Duration> {
    match guard.extend(Ttl::MAX.as_duration()).await {
        Err(ExtendError::Config(ConfigError::TtlFixed { granted, .. })) => Some(granted),
        _ => None,
    }
}
