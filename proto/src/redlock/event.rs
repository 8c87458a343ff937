//! The rounds of a session, and what it reports.

use crate::values::FencingToken;
use crate::values::time::Timestamp;

/// Identifies the request to which a reply belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Round {
    /// Set the key.
    Grant,
    /// Raise the counters to the largest one.
    Confirm,
    /// The n-th extension.
    Extend(u32),
    /// Set the key at a node that lacks it, after the n-th extension. 0 means before the first extension.
    Restore(u32),
    /// Delete the key.
    Release,
}

impl Round {
    /// Whether its request can create a key.
    pub const fn sets_key(self) -> bool {
        matches!(self, Self::Grant | Self::Restore(_))
    }
}

/// What happened to the lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The lock is held.
    Acquired {
        /// The fencing token; `None` in classic mode.
        token: Option<FencingToken>,
        /// The end of the lease's validity.
        valid_until: Timestamp,
    },
    /// The lock is not held; releases have been sent.
    Failed(AcquireFailure),
    /// The lease was extended.
    Extended {
        /// The number of the extension, counted from 1.
        round: u32,
        /// The end of the lease's validity.
        valid_until: Timestamp,
    },
    /// An extension did not reach a quorum. The earlier validity still holds.
    NotExtended {
        /// The number of the extension, counted from 1.
        round: u32,
        /// Why the extension failed.
        reason: ExtendFailure,
    },
    /// The lease is lost, and another client may acquire the lock. Reported before the keys can expire.
    Lost(LostReason),
    /// The outcome of the release.
    Released(ReleaseOutcome),
}

/// Why an attempt failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AcquireFailure {
    /// Other owners have the key on so many nodes that a quorum was impossible. Waiting helps.
    Contended,
    /// So many nodes are down, non-voting, failing or unresponsive that a quorum was impossible.
    NoQuorum,
    /// The nodes were too slow: TTL - elapsed - drift left no validity, or the maximum hold had passed.
    ValidityExhausted,
    /// The caller gave up.
    GivenUp,
}

/// Why an extension did not succeed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ExtendFailure {
    /// Too many nodes failed or were silent.
    NoQuorum,
    /// A newer extension took its place.
    Superseded,
    /// The lock was lost meanwhile.
    Lost,
    /// The lock was released meanwhile.
    Released,
}

impl ExtendFailure {
    /// The loss that this failure proves, for a host that reports it before the machine's own
    /// [`Event::Lost`] arrives.
    pub const fn proven_loss(self) -> Option<LostReason> {
        match self {
            Self::Lost => Some(LostReason::QuorumGone),
            Self::NoQuorum | Self::Superseded | Self::Released => None,
        }
    }
}

/// Why a lease is lost. Another client may hold the lock now.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum LostReason {
    /// The lease reached its deadline.
    Expired,
    /// Too many nodes no longer have this owner's key, or one has its tombstone.
    QuorumGone,
    /// Automatic extension reached the maximum hold.
    MaxHold,
    /// The holder released the lock. Only a lease reports this; a session does not.
    Released,
    /// The task that extends and releases the lock has ended, for example with its runtime. Only a lease
    /// reports this; a session does not.
    Unattended,
}

/// The outcome of a release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum ReleaseOutcome {
    /// A quorum of nodes released this owner's key.
    Released,
    /// The lease had ended before the release: too many nodes did not have this owner's key.
    NotHeld,
    /// Too few nodes replied, a reply was lost, or a valid lease expired while its release was under way. The release is
    /// repeated in the background, and any remaining key expires with its TTL.
    Unknown,
}

impl ReleaseOutcome {
    /// The outcome to report at `now` (`R31`). `valid_until` is the lease's deadline, if the lease was valid when its
    /// release began. After that deadline a missing key proves no earlier loss, because it may have expired since.
    #[must_use]
    pub fn reported_at(self, now: Timestamp, valid_until: Option<Timestamp>) -> Self {
        let may_have_expired = valid_until.is_some_and(|deadline| now >= deadline);
        if self == Self::NotHeld && may_have_expired { Self::Unknown } else { self }
    }
}
