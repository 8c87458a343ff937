//! Stores a minimum hold in a lock's TTL, so that it does not depend on this process.
//!
//! On Redis, one extension before the work stores the hold. On PostgreSQL and etcd, and on Redis with
//! `--outage-timeout`, the lock's own TTL is raised to the length of the hold, so the lock of a stopped
//! process can last that long after its work. A stored hold is about 2% longer by the service's clocks, and
//! the work can continue through an outage for that long, less the drift allowance.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::handle::DistributedLock;
use crate::lease::Lease;
use crate::proto::redlock::LostReason;
use crate::proto::{Timestamp, Ttl};

/// With 2% of the hold, what its TTL allows for the time that storing it takes.
const SLACK: Duration = Duration::from_millis(5);

/// The rules that [`LockRequest::min_hold`](super::LockRequest::min_hold) and `redfence run` share.
#[derive(Clone, Debug)]
pub struct MinHold {
    locks: DistributedLock,
    span: Duration,
    ttl: Duration,
    deadline: Option<Timestamp>,
}

impl MinHold {
    /// A hold of `span` for a lock with this TTL. If the contenders try through an outage until a `deadline`, the
    /// hold counts from it.
    pub fn new(locks: &DistributedLock, span: Duration, ttl: Duration, deadline: Option<Timestamp>) -> Self {
        // Without a hold, the lock must not be kept until the deadline either.
        let deadline = if span.is_zero() { None } else { deadline };
        Self { locks: locks.clone(), span, ttl, deadline }
    }

    /// When the hold ends if the lock is acquired now.
    pub fn end(&self) -> Timestamp {
        let now = self.locks.clock().now();
        self.deadline.map_or(now, |deadline| deadline.max(now)) + self.span
    }

    /// The TTL to acquire the lock with now.
    pub fn ttl(&self) -> Duration {
        if self.is_in_the_grant() { self.ttl_until(self.end()) } else { self.ttl }
    }

    /// Whether the initial TTL must cover the whole hold. It must if the back end cannot extend by more than
    /// that TTL, or if an outage could prevent the extension.
    pub fn is_in_the_grant(&self) -> bool {
        !self.span.is_zero()
            && self.is_supported()
            && (self.locks.capabilities().fixed_ttl || self.deadline.is_some())
    }

    /// The TTL of the extension that stores the hold, if one is needed and possible.
    pub fn extension(&self, lease: &Lease, end: Timestamp) -> Option<Duration> {
        (self.is_supported() && !self.is_stored(lease, end)).then(|| self.ttl_until(end))
    }

    /// Whether the lock lasts until `end` without this process. Its lease ends earlier, by the drift allowance.
    ///
    /// Ask just after a grant or an extension. The answer can turn false later, although the hold stays stored.
    pub fn is_stored(&self, lease: &Lease, end: Timestamp) -> bool {
        let now = self.locks.clock().now();
        let ttl_left = self.locks.inner.backend.drift().ttl_left(lease.valid_until().since(now));
        self.is_supported() && now + ttl_left >= end
    }

    /// Whether the lease may be released now.
    pub fn is_over(&self, lease: &Lease, end: Timestamp) -> bool {
        self.locks.clock().now() >= end || !lease.is_held()
    }

    /// Waits for `end` or the loss of a lease.
    pub async fn wait(&self, leases: &[Lease], end: Timestamp) {
        let clock = self.locks.clock();
        let mut losses: FuturesUnordered<_> = leases.iter().map(Lease::lost).collect();
        tokio::select! {
            biased;
            () = clock.sleep(end.since(clock.now())) => {}
            _ = losses.next() => {}
        }
    }

    /// Releases [kept](super::LockGuard::keep) leases at `end`.
    pub async fn release_at(&self, leases: &[Lease], end: Timestamp) {
        // Nodes that restart meanwhile need a client to copy the lock to them.
        let rejoin = async {
            self.locks.monitor().await;
            std::future::pending().await
        };
        let _presence = self.locks.inner.backend.presence();
        let clock = self.locks.clock();
        tokio::select! {
            biased;
            () = clock.sleep(end.since(clock.now())) => {}
            () = rejoin => {}
        }
        for lease in leases {
            lease.lose(LostReason::Released);
            let _ = self.locks.release_owner(lease.resource(), lease.owner()).await;
        }
    }

    /// Whether the back end can store a hold. ZooKeeper cannot: its locks end with their process.
    pub(super) fn is_supported(&self) -> bool {
        self.locks.capabilities().extend_by_owner
    }

    /// A TTL with which the lock lasts until `end`.
    fn ttl_until(&self, end: Timestamp) -> Duration {
        let left = end.since(self.locks.clock().now());
        let millis = (left + left / 50 + SLACK).as_millis();
        let ttl = u64::try_from(millis).ok().and_then(Ttl::from_millis).unwrap_or(Ttl::MAX);
        ttl.as_duration().max(self.ttl)
    }
}
