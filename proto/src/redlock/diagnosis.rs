//! Classifies a failed attempt, so that its caller knows whether to wait or to fix the nodes or a setting.
//!
//! A session sees only grants, refusals and missing replies. The host knows why each node refused, and counts
//! the reasons for [`AcquireFailure::diagnose`].

use crate::redlock::AcquireFailure;
use crate::values::tally::Quorum;

/// How many nodes refused for a reason that waiting does not cure.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Refusals {
    /// Nodes where the key holds data that is not a lock.
    pub not_a_lock: usize,
    /// Nodes that refuse until an operator intervenes, including those of `not_a_lock`.
    pub permanent: usize,
}

/// What a failed attempt means.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Diagnosis {
    /// Another owner holds the lock. Waiting helps.
    Contended,
    /// Too many nodes are down, non-voting or unresponsive.
    NoQuorum,
    /// The nodes were too slow for the TTL.
    ValidityExhausted,
    /// The key holds other data at so many nodes that no quorum is possible.
    NotALock,
    /// So many nodes refuse permanently that no quorum is possible.
    Unusable,
    /// The caller gave up.
    GivenUp,
}

impl AcquireFailure {
    /// Classifies this failure, given the reasons for which nodes refused.
    ///
    /// Foreign data at the key outweighs every other reason: nothing else would help before it is
    /// gone.
    pub const fn diagnose(self, quorum: Quorum, refusals: Refusals) -> Diagnosis {
        if quorum.is_blocked_by(refusals.not_a_lock) {
            return Diagnosis::NotALock;
        }
        match self {
            Self::Contended => Diagnosis::Contended,
            Self::NoQuorum if quorum.is_blocked_by(refusals.permanent) => Diagnosis::Unusable,
            Self::NoQuorum => Diagnosis::NoQuorum,
            Self::ValidityExhausted => Diagnosis::ValidityExhausted,
            Self::GivenUp => Diagnosis::GivenUp,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_matter_only_where_they_leave_no_quorum() {
        let diagnose = |failure: AcquireFailure, not_a_lock, permanent| {
            failure.diagnose(Quorum::of(5), Refusals { not_a_lock, permanent })
        };
        assert_eq!(diagnose(AcquireFailure::NoQuorum, 0, 2), Diagnosis::NoQuorum);
        assert_eq!(diagnose(AcquireFailure::NoQuorum, 0, 3), Diagnosis::Unusable);
        assert_eq!(diagnose(AcquireFailure::NoQuorum, 2, 3), Diagnosis::Unusable);
        assert_eq!(diagnose(AcquireFailure::Contended, 2, 3), Diagnosis::Contended);
        for failure in [
            AcquireFailure::Contended,
            AcquireFailure::NoQuorum,
            AcquireFailure::ValidityExhausted,
            AcquireFailure::GivenUp,
        ] {
            assert_eq!(diagnose(failure, 3, 3), Diagnosis::NotALock, "{failure:?}");
        }
    }
}
