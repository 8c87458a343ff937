//! Several locks at once (`R23`).
//!
//! Every client waits for its locks one at a time in the [`order`] of their names, so no cycle of waiters can
//! form. It keeps the earlier leases alive while it waits, and [`Chain`] grants the set only if all of them
//! are valid after the last wait. Before the first wait, it can [try all locks at once](Chain::tried).

use core::time::Duration;

use crate::Drift;

/// The names in the order of acquisition: sorted by their bytes, without repetitions.
pub fn order<T: Ord>(mut names: Vec<T>) -> Vec<T> {
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the position of the first lease that is no longer valid, or `None` if the whole set is still held.
pub fn ended(valid: impl IntoIterator<Item = bool>) -> Option<usize> {
    valid.into_iter().position(|valid| !valid)
}

/// Whether the acquisition of a later lock took so long that the earlier ones must be extended before the
/// grant. On Redis only an extension reveals that a lock was broken meanwhile.
pub fn is_long_wait(step: Duration) -> bool {
    step > Duration::from_millis(250)
}

/// What the host does next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire the lock at this position, and renew the earlier ones meanwhile.
    Acquire(usize),
    /// Extend the leases that have [aged](Renewal::has_aged) during the wait, or all after a
    /// [long wait](is_long_wait).
    Refresh,
    /// Hand all leases to the caller.
    Grant,
    /// Release all leases and fail, because the one at this position has ended.
    Fail(usize),
}

/// One acquisition of a set of locks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Chain {
    locks: usize,
    step: Step,
}

impl Chain {
    /// Begins to acquire this many locks. `None` for zero.
    pub const fn new(locks: usize) -> Option<Self> {
        if locks == 0 { None } else { Some(Self { locks, step: Step::Acquire(0) }) }
    }

    /// The current step.
    pub const fn step(self) -> Step {
        self.step
    }

    /// Takes the results of simultaneous attempts on the first locks, which the host may make instead of the
    /// first step. Returns how many leases to keep: those before the first refusal. The host must release the
    /// others, because holding them while waiting for an earlier lock could deadlock. It must then call
    /// [advance](Self::advance).
    pub fn tried(self, granted: impl IntoIterator<Item = bool>) -> usize {
        granted.into_iter().take(self.locks).take_while(|granted| *granted).count()
    }

    /// Reports whether each lease acquired so far is valid, as read *after* the step. An acquisition that
    /// was interrupted adds no lease, and so never counts as finished.
    pub fn advance(&mut self, valid: impl ExactSizeIterator<Item = bool>) {
        let acquired = valid.len();
        self.step = match (self.step, ended(valid)) {
            (Step::Grant | Step::Fail(_), _) => self.step,
            (_, Some(position)) => Step::Fail(position),
            _ if acquired < self.locks => Step::Acquire(acquired),
            (Step::Acquire(_), None) => Step::Refresh,
            (Step::Refresh, None) => Step::Grant,
        };
    }
}

/// The schedule for extending a lease while its holder waits for another lock, if automatic extension is off.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Renewal {
    /// The lease's TTL.
    pub ttl: Duration,
    /// The allowance that its validity lacks.
    pub drift: Drift,
}

impl Renewal {
    /// The pause before the next extension. It shrinks after a failure, but not to zero.
    pub fn pause(self, remaining: Duration) -> Duration {
        (remaining / 3).max(self.ttl / 32)
    }

    /// Whether more than an eighth of the TTL has passed, so that the lease is extended before the grant.
    pub fn has_aged(self, remaining: Duration) -> bool {
        self.drift.ttl_left(remaining) < self.ttl - self.ttl / 8
    }
}

#[cfg(test)]
mod tests {
    use core::iter::repeat_n;

    use super::*;

    #[test]
    fn a_loss_after_any_step_fails_the_chain() {
        let mut chain = Chain::new(2).unwrap();
        for (step, acquired) in [(Step::Acquire(0), 1), (Step::Acquire(1), 2), (Step::Refresh, 2)] {
            assert_eq!(chain.step(), step);
            let mut failed = chain;
            failed.advance((0..acquired).map(|position| position > 0));
            failed.advance(repeat_n(true, acquired));
            assert_eq!(failed.step(), Step::Fail(0));
            chain.advance(repeat_n(true, acquired));
        }
        assert_eq!((chain.step(), Chain::new(0)), (Step::Grant, None));
    }

    #[test]
    fn a_new_lease_has_not_aged() {
        let renewal = Renewal { ttl: Duration::from_secs(10), drift: Drift::default() };
        assert!(!renewal.has_aged(Duration::from_millis(8_300)));
        assert!(renewal.has_aged(Duration::from_millis(7_300)));
    }

    #[test]
    fn an_interrupted_acquisition_is_repeated() {
        let mut chain = Chain::new(2).unwrap();
        for _ in 0..2 {
            chain.advance(repeat_n(true, 1));
            assert_eq!(chain.step(), Step::Acquire(1));
        }
    }

    #[test]
    fn names_are_ordered_by_their_bytes() {
        assert_eq!(order(vec!["b", "é", "B", "a/2", "b", "a/10"]), ["B", "a/10", "a/2", "b", "é"]);
    }
}
