//! A client's calls on leases that no session attends. The log gets what each call promised or revoked.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{PortableLease, ReleaseOutcome};
use redfence::{DistributedLock, FencingToken};
use redfence_proto::validity::valid_until;
use redfence_proto::{Drift, Owner, Timestamp, Ttl};

use super::Host;
use super::clock::WorkerClock;
use super::log::{Log, What};
use super::worker::Worker;

/// What one process passes to another so that it can continue a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handle {
    pub(crate) resource: &'static str,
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
        resource: &'static str,
        ttl: Duration,
        wait: Duration,
    ) -> Option<Handle> {
        let begun = self.log.now();
        let lease = self.locks.lock(resource).ttl(ttl).timeout(wait).acquire_portable().await.ok()?;
        let handle = Handle { resource, owner: lease.owner(), token: lease.token(), ttl };
        self.promise(handle, begun, lease.valid_until());
        Some(handle)
    }

    /// Checks the lease, as a server does that sees its handle for the first time.
    pub(crate) async fn resume(&self, handle: Handle) -> Option<PortableLease> {
        let (begun, Handle { resource, owner, token, ttl }) = (self.log.now(), handle);
        let lease = self.locks.resume(resource, ttl, token, |seen| seen == owner).await.ok()?;
        self.promise(handle, begun, lease.valid_until());
        Some(lease)
    }

    pub(crate) async fn verify(&self, handle: Handle, lease: &PortableLease) -> bool {
        let begun = self.log.now();
        lease.verify().await.map(|()| self.promise(handle, begun, lease.valid_until())).is_ok()
    }

    pub(crate) async fn extend(&self, handle: Handle, lease: &PortableLease, ttl: Duration) -> bool {
        let begun = self.log.now();
        lease.extend(ttl).await.map(|()| self.promise(handle, begun, lease.valid_until())).is_ok()
    }

    pub(crate) async fn release(&self, lease: &PortableLease) -> bool {
        self.log.add(self.host, What::Revoking(lease.owner()));
        let released = lease.release().await.outcome == ReleaseOutcome::Released;
        if released {
            self.log.add(self.host, What::Revoked(lease.owner()));
        }
        released
    }

    /// Reads the report as `extend_owner` documents it: the lock lives on if a quorum has extended it.
    pub(crate) async fn extend_owner(&self, handle: Handle, ttl: Duration) -> bool {
        let (begun, start) = (self.log.now(), self.clock.now());
        let report = self.locks.extend_owner(handle.resource, handle.owner, ttl).await.expect("a valid TTL");
        let won = self.locks.quorum().is_reached_by(report.count(|answer| *answer == NodeAnswer::Extended));
        if won {
            let ttl = Ttl::from_duration(ttl).expect("a valid TTL");
            self.promise(handle, begun, valid_until(start, ttl, Drift::default()));
        }
        won
    }

    pub(crate) async fn release_owner(&self, handle: Handle) {
        self.log.add(self.host, What::Revoking(handle.owner));
        self.locks.release_owner(handle.resource, handle.owner).await.expect("a valid name");
    }

    /// Returns whether a holder was removed.
    pub(crate) async fn break_lock(&self, resource: &str) -> bool {
        let broken = self.locks.break_lock(resource, "simulated").await.expect("a valid name");
        broken.former.holder.is_some() && broken.token.is_some()
    }

    fn promise(&self, Handle { resource, owner, .. }: Handle, begun: u64, until: Timestamp) {
        self.log.add(self.host, What::Promised { resource, owner, begun, until });
    }
}
