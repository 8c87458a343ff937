//! The lock that a call names, whether its own session or another has acquired it.

use std::sync::Arc;
use std::time::Duration;

use redfence::memory::Fence;
use redfence::{Lease, LostReason, ReleaseOutcome};

use super::held::LockHandle;
use super::lock_ids::BorrowedLock;
use super::result::Refusal;
use super::session::{Session, not_held};

/// How often the nodes are asked whether a lock that reserves a key has been released elsewhere.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Session {
    /// Looks up the `lock_id` of this call on the nodes, unless this session has acquired it.
    pub(super) async fn borrow_lock(&mut self) -> Result<(), Refusal> {
        let Some(id) = &self.caller.lock_id else { return Ok(()) };
        if !self.held().knows(id) {
            self.borrowed = Box::pin(BorrowedLock::resume(&self.service, &self.client, id)).await?;
        }
        Ok(())
    }

    fn borrowed(&self, id: &str) -> Option<&BorrowedLock> {
        self.borrowed.as_deref().filter(|_| self.caller.lock_id.as_deref() == Some(id))
    }

    /// Asks the nodes whether a lock is still held, since its renewal notices a `break` only later. If they
    /// cannot say, its known validity decides.
    pub(super) async fn verify(&self, lock_id: Option<&str>) {
        let Some(id) = lock_id else { return };
        for lease in self.leases(id).unwrap_or_default() {
            if self.service.locks.is_known_lost(&lease).await {
                match self.borrowed(id) {
                    Some(borrowed) => borrowed.mark_ended(),
                    None => self.held().mark_lost(id, LostReason::QuorumGone),
                }
            }
        }
    }

    /// The fence for store requests, if the call names a lock.
    pub(super) fn fence(&self, lock_id: Option<&str>) -> Result<Option<Fence>, Refusal> {
        let Some(id) = lock_id else { return Ok(None) };
        Ok(self.lease(id)?.fence())
    }

    /// The lease behind a `lock_id`. It does not keep the lock alive.
    pub(super) fn lease(&self, id: &str) -> Result<Lease, Refusal> {
        Ok(self.leases(id)?.swap_remove(0))
    }

    /// The same, followed by the lease of the file's own lock if the `lock_id` includes that.
    pub(super) fn leases(&self, id: &str) -> Result<Vec<Lease>, Refusal> {
        let leases = match self.borrowed(id) {
            Some(borrowed) => borrowed.leases(),
            None => self.held().get(id).map(LockHandle::leases),
        };
        leases.ok_or_else(not_held)
    }

    /// Completes when the lock has ended.
    pub(super) fn end_of_lock(&self, id: &str) -> Result<impl Future<Output = ()> + Send + use<>, Refusal> {
        let lease = self.lease(id)?;
        let is_borrowed = self.borrowed(id).is_some();
        let service = Arc::clone(&self.service);
        Ok(async move {
            let released_elsewhere = async {
                while !service.locks.is_known_lost(&lease).await {
                    service.clock.sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                _ = lease.lost() => {}
                () = released_elsewhere, if is_borrowed => {}
            }
        })
    }

    /// Starts a new hold, and returns its length.
    pub(super) async fn extend(&self, id: &str) -> Result<Duration, Refusal> {
        self.verify(Some(id)).await;
        self.leases(id)?;
        let left = match self.borrowed(id) {
            Some(borrowed) => borrowed.extend(&self.service, self.terms.max_hold).await?,
            None => self.held().get(id).and_then(|handle| handle.hold.extend()),
        };
        left.ok_or_else(not_held)
    }

    pub(super) async fn release(&self, id: &str) -> Result<&'static str, Refusal> {
        let fence = self.fence(Some(id));
        let outcome = match self.borrowed(id) {
            Some(borrowed) => borrowed.release().await,
            None => self.release_own(id).await,
        };
        self.service.reservations.release(fence?).await;
        match outcome {
            ReleaseOutcome::Released => Ok("released"),
            ReleaseOutcome::NotHeld => Err(not_held()),
            _ => Ok("too few nodes answered: the lock is released once they do, or expires"),
        }
    }

    async fn release_own(&self, id: &str) -> ReleaseOutcome {
        let Some(handle) = self.held().remove(id) else { return ReleaseOutcome::NotHeld };
        // This comes first, so that the next agent does not wait for it.
        if let Some(file_lock) = &handle.file_lock
            && self.service.leases.release(file_lock).await == ReleaseOutcome::NotHeld
        {
            return ReleaseOutcome::NotHeld;
        }
        self.service.leases.release(&handle.held).await
    }
}
