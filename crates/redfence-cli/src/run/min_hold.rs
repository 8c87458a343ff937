//! `--min-hold`: the lock service keeps the lock for that long, whatever happens to this process.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use redfence::lock::clock::Clock;
use redfence::{DistributedLock, Lease};
use redfence_proto::{Timestamp, Ttl};

use super::args::RunArgs;
use super::held::Held;
use super::signals::Signals;
use crate::output::note;

/// The minimum hold of one run.
pub(super) struct MinHold {
    locks: DistributedLock,
    clock: Arc<dyn Clock>,
    span: Duration,
    /// The value of `--ttl`.
    ttl: Duration,
    /// The deadline of `--outage-timeout`. Other machines may try until theirs, so the hold counts from it.
    deadline: Option<Timestamp>,
}

impl MinHold {
    pub(super) fn new(
        locks: &DistributedLock,
        clock: &Arc<dyn Clock>,
        args: &RunArgs,
        deadline: Option<Timestamp>,
    ) -> Self {
        let deadline = deadline.filter(|_| !args.min_hold.is_zero());
        Self { locks: locks.clone(), clock: Arc::clone(clock), span: args.min_hold, ttl: args.ttl, deadline }
    }

    /// When the hold ends if the lock is acquired now.
    pub(super) fn end(&self) -> Timestamp {
        let now = self.clock.now();
        self.deadline.map_or(now, |deadline| deadline.max(now)) + self.span
    }

    /// The TTL to acquire the lock with now.
    pub(super) fn ttl(&self) -> Duration {
        if self.is_in_the_grant() { self.ttl_until(self.end()) } else { self.ttl }
    }

    /// Whether the grant itself must last for the hold: no extension can exceed it, or an outage could
    /// prevent the extension. ZooKeeper's locks end with their process, whatever their TTL.
    fn is_in_the_grant(&self) -> bool {
        let capabilities = self.locks.capabilities();
        !self.span.is_zero()
            && capabilities.extend_by_owner
            && (capabilities.fixed_ttl || self.deadline.is_some())
    }

    /// A TTL whose validity lasts until `end`. It allows for twice the default drift.
    fn ttl_until(&self, end: Timestamp) -> Duration {
        let millis = u64::try_from(end.since(self.clock.now()).as_millis()).unwrap_or(u64::MAX);
        let ttl = Ttl::from_millis(millis.saturating_add(millis / 50 + 5)).unwrap_or(Ttl::MAX);
        ttl.as_duration().max(self.ttl)
    }

    /// Extends the lease until `end`, unless it lasts that long already. After a failure, only automatic
    /// extensions keep it.
    pub(super) async fn secure(&self, guard: &Held, end: Timestamp) {
        if guard.weakest().valid_until() < end && self.locks.capabilities().extend_by_owner {
            guard.extend(self.ttl_until(end)).await;
        }
    }

    /// After the command: releases the lock at `end`. A signal before then leaves the lock to expire, and so
    /// does `stopped`, which reports an earlier one.
    pub(super) async fn finish(&self, guard: Held, end: Timestamp, stopped: bool, signals: &mut Signals) {
        if self.clock.now() >= end || !guard.is_held() {
            return guard.release().await;
        }
        self.secure(&guard, end).await;
        let is_secure = guard.weakest().valid_until() >= end && self.locks.capabilities().extend_by_owner;
        if is_secure && self.is_in_the_grant() {
            // Each further extension would add the whole hold to what a killed process leaves behind.
            let leases = guard.keep();
            if !stopped && self.stay(&leases, end, signals).await {
                for lease in leases {
                    let _ = self.locks.release_owner(lease.resource(), lease.owner()).await;
                }
            }
        } else if !stopped && self.stay(guard.leases(), end, signals).await {
            guard.release().await;
        } else {
            if !is_secure {
                note!("warning: the lock may end before --min-hold does, because this process is stopping");
            }
            guard.keep();
        }
    }

    /// Waits for `end` or the loss of a lease. Returns false after a signal.
    async fn stay(&self, leases: &[Lease], end: Timestamp, signals: &mut Signals) -> bool {
        // Nodes that restart meanwhile need a client to copy the lock to them.
        let rejoin = async {
            if self.is_in_the_grant() {
                self.locks.monitor().await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = self.clock.sleep(end.since(self.clock.now())) => true,
            _ = signals.stop() => false,
            _ = select_all(leases.iter().map(|lease| Box::pin(lease.lost()))) => true,
            () = rejoin => true,
        }
    }
}
