//! Calls on portable leases and by owner value. Each logs the validity that it reported or the lease that it
//! revoked, for the checker.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::error::ExtendError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{PortableLease, ReleaseOutcome, ReleaseReport};
use redfence::{DistributedLock, FencingToken};
use redfence_proto::values::validity::valid_until;
use redfence_proto::{Drift, Owner, Timestamp, Ttl};

use super::Host;
use super::clock::WorkerClock;
use super::log::{Log, LogEvent};
use super::worker::Worker;

/// What one process passes to another so that it can continue a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseHandle {
    pub(crate) lock_name: &'static str,
    pub(crate) owner: Owner,
    pub(crate) token: Option<FencingToken>,
    pub(crate) ttl: Duration,
}

/// A client with the default drift allowance.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) locks: DistributedLock,
    pub(crate) clock: Arc<WorkerClock>,
    host: Host,
    log: Log,
}

impl Caller {
    pub(crate) fn new(worker: &Worker, locks: DistributedLock) -> Self {
        Self { locks, clock: Arc::clone(&worker.clock), host: worker.host, log: worker.log.clone() }
    }

    /// Acquires a portable lease, waiting for at most `wait`.
    pub(crate) async fn acquire(
        &self,
        lock_name: &'static str,
        ttl: Duration,
        wait: Duration,
    ) -> Option<LeaseHandle> {
        let (handle, _) = self.acquire_portable(lock_name, ttl, wait).await?;
        Some(handle)
    }

    /// Like [`acquire`](Self::acquire), but also returns the lease.
    pub(crate) async fn acquire_portable(
        &self,
        lock_name: &'static str,
        ttl: Duration,
        wait: Duration,
    ) -> Option<(LeaseHandle, PortableLease)> {
        let started_at = self.log.now();
        let lease = self.locks.lock(lock_name).ttl(ttl).timeout(wait).acquire_portable().await.ok()?;
        let handle = LeaseHandle { lock_name, owner: lease.owner(), token: lease.token(), ttl };
        self.log_validity(handle, started_at, lease.valid_until());
        Some((handle, lease))
    }

    /// Checks the lease, as a server does that sees its handle for the first time.
    pub(crate) async fn resume(&self, handle: LeaseHandle) -> Option<PortableLease> {
        self.try_resume(handle).await.ok()
    }

    pub(crate) async fn try_resume(&self, handle: LeaseHandle) -> Result<PortableLease, ExtendError> {
        let (started_at, LeaseHandle { lock_name, owner, token, ttl }) = (self.log.now(), handle);
        let lease = self.locks.resume(lock_name, ttl, token, |candidate| candidate == owner).await?;
        self.log_validity(handle, started_at, lease.valid_until());
        Ok(lease)
    }

    pub(crate) async fn verify(&self, handle: LeaseHandle, lease: &PortableLease) -> bool {
        let started_at = self.log.now();
        lease.verify().await.map(|()| self.log_validity(handle, started_at, lease.valid_until())).is_ok()
    }

    pub(crate) async fn extend(&self, handle: LeaseHandle, lease: &PortableLease, ttl: Duration) -> bool {
        self.try_extend(handle, lease, ttl).await.is_ok()
    }

    pub(crate) async fn try_extend(
        &self,
        handle: LeaseHandle,
        lease: &PortableLease,
        ttl: Duration,
    ) -> Result<(), ExtendError> {
        let started_at = self.log.now();
        lease.extend(ttl).await.map(|()| self.log_validity(handle, started_at, lease.valid_until()))
    }

    pub(crate) async fn release(&self, lease: &PortableLease) -> bool {
        self.release_with_report(lease).await.outcome == ReleaseOutcome::Released
    }

    pub(crate) async fn release_with_report(&self, lease: &PortableLease) -> ReleaseReport {
        self.log.add(self.host, LogEvent::Revoking(lease.owner()));
        let started_at = self.log.now();
        let was_valid = !lease.remaining().is_zero();
        let release = lease.release().await;
        if release.outcome == ReleaseOutcome::NotHeld && was_valid {
            self.log.add(self.host, LogEvent::LossReported { owner: lease.owner(), started_at });
        }
        if release.outcome == ReleaseOutcome::Released {
            self.log.add(self.host, LogEvent::Revoked(lease.owner()));
        }
        release
    }

    /// Returns whether a quorum extended the lock, which is how `extend_owner` says to read its report.
    pub(crate) async fn extend_owner(&self, handle: LeaseHandle, ttl: Duration) -> bool {
        let (started_at, start) = (self.log.now(), self.clock.now());
        let report = self.locks.extend_owner(handle.lock_name, handle.owner, ttl).await.expect("a valid TTL");
        let won = self.locks.quorum().is_reached_by(report.count(|reply| *reply == NodeAnswer::Extended));
        if won {
            let ttl = Ttl::from_duration(ttl).expect("a valid TTL");
            self.log_validity(handle, started_at, valid_until(start, ttl, Drift::default()));
        }
        won
    }

    pub(crate) async fn release_owner(&self, handle: LeaseHandle) {
        self.log.add(self.host, LogEvent::Revoking(handle.owner));
        self.locks.release_owner(handle.lock_name, handle.owner).await.expect("a valid name");
    }

    /// Returns whether a holder was removed.
    pub(crate) async fn break_lock(&self, lock_name: &str) -> bool {
        let broken = self.locks.admin().break_lock(lock_name, "simulated").await.expect("a valid name");
        broken.former.holder.is_some() && broken.token.is_some()
    }

    fn log_validity(
        &self,
        LeaseHandle { lock_name, owner, .. }: LeaseHandle,
        started_at: u64,
        until: Timestamp,
    ) {
        self.log.add(self.host, LogEvent::ValidityReported { lock_name, owner, started_at, until });
    }
}
