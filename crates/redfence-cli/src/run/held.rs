//! The lock or locks that a command runs under.

use std::ops::Deref;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::LockGuard;
use redfence::primitives::{MultiGuard, ReadGuard, Term};
use redfence::{DistributedLock, FencingToken, Lease, LostReason, ReleaseOutcome};

/// Dereferences to a single lease that represents all of the locks.
pub(super) enum HeldLocks {
    One(LockGuard),
    Read(ReadGuard),
    All(MultiGuard, Lease),
    /// The `Candidate` that won the term extends and releases its lock.
    Term(Term),
}

impl HeldLocks {
    pub(super) fn all(guard: MultiGuard) -> Self {
        let combined = guard.as_lease();
        Self::All(guard, combined)
    }

    /// For a reader, the token that rejects earlier writers.
    pub(super) fn barrier(&self) -> Option<FencingToken> {
        let Self::Read(guard) = self else { return None };
        guard.barrier().map(|barrier| barrier.token)
    }

    /// The lease of each lock; never empty.
    pub(super) fn leases(&self) -> &[Lease] {
        match self {
            Self::One(_) | Self::Read(_) | Self::Term(_) => std::slice::from_ref(&**self),
            Self::All(guard, _) => guard.leases(),
        }
    }

    /// The lease that was lost, or else the one that ends first. Unlike the combined lease, it reflects an
    /// extension immediately.
    pub(super) fn weakest_lease(&self) -> &Lease {
        self.leases().iter().min_by_key(|lease| (lease.is_held(), lease.valid_until())).unwrap_or(self)
    }

    /// Ignores errors: callers detect a failed extension from the leases' deadlines.
    pub(super) async fn extend(&self, ttl: Duration) {
        let _ = match self {
            Self::One(guard) => guard.extend(ttl).await,
            Self::Read(guard) => guard.extend(ttl).await,
            Self::All(guard, _) => guard.extend(ttl).await,
            Self::Term(_) => return,
        };
    }

    /// Leaves the locks to expire.
    pub(super) fn keep(self) -> Vec<Lease> {
        match self {
            Self::One(guard) => vec![guard.keep()],
            Self::Read(guard) => vec![guard.into_inner().keep()],
            Self::All(guard, _) => guard.keep().leases().to_vec(),
            Self::Term(term) => vec![term.lease().clone()],
        }
    }

    /// Whether no lease has expired. A missing key then proves a break, or a loss of data.
    pub(super) fn is_unexpired(&self) -> bool {
        self.leases().iter().all(|lease| matches!(lease.lost_reason(), None | Some(LostReason::QuorumGone)))
    }

    /// Asks the nodes whether a lease has ended.
    pub(super) async fn is_known_lost(&self, locks: &DistributedLock) -> bool {
        let checks = self.leases().iter().map(|lease| locks.is_known_lost(lease));
        join_all(checks).await.contains(&true)
    }

    /// Returns whether a lock turned out not to be held.
    pub(super) async fn release(self) -> bool {
        let reports = match self {
            Self::One(guard) => vec![guard.release().await],
            Self::Read(guard) => vec![guard.release().await],
            Self::All(guard, _) => guard.release().await,
            Self::Term(_) => Vec::new(),
        };
        reports.iter().any(|report| report.outcome == ReleaseOutcome::NotHeld)
    }
}

impl Deref for HeldLocks {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        match self {
            Self::One(guard) => guard.lease(),
            Self::Read(guard) => guard.lease(),
            Self::All(_, combined) => combined,
            Self::Term(term) => term.lease(),
        }
    }
}
