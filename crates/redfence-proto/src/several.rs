//! Several locks at once (`R23`).
//!
//! Every client acquires its locks one at a time in the [`order`] of their names, so no cycle of waiters can
//! form. It keeps the earlier leases alive while it waits, and [`Chain`] grants the set only if all of them
//! are valid after the last wait.

use core::time::Duration;

/// The names in the order of acquisition: sorted by their bytes, without repetitions.
pub fn order<T: Ord>(mut names: Vec<T>) -> Vec<T> {
    names.sort_unstable();
    names.dedup();
    names
}

/// What the host does next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire the lock at this position, and renew the earlier ones meanwhile.
    Acquire(usize),
    /// Extend the leases that have [aged](Renewal::has_aged) during the wait.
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

    /// Reports that the step has finished, or was interrupted by a loss. `ended` is the position of a
    /// lease that is no longer valid, as read *after* the step.
    pub const fn advance(&mut self, ended: Option<usize>) {
        self.step = match (self.step, ended) {
            (Step::Grant | Step::Fail(_), _) => self.step,
            (_, Some(position)) => Step::Fail(position),
            (Step::Acquire(position), None) if position + 1 < self.locks => Step::Acquire(position + 1),
            (Step::Acquire(_), None) => Step::Refresh,
            (Step::Refresh, None) => Step::Grant,
        };
    }
}

/// When a lease that is not extended automatically is renewed, while its holder waits for another lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Renewal {
    /// The lease's TTL.
    pub ttl: Duration,
}

impl Renewal {
    /// The pause before the next extension. It shrinks after a failure, but not to zero.
    pub fn pause(self, remaining: Duration) -> Duration {
        (remaining / 3).max(self.ttl / 32)
    }

    /// Whether the caller would miss the time that the lease has spent waiting.
    pub fn has_aged(self, remaining: Duration) -> bool {
        remaining < self.ttl - self.ttl / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_after_any_step_fails_the_chain() {
        let steps = [Step::Acquire(0), Step::Acquire(1), Step::Refresh];
        let mut chain = Chain::new(2).unwrap();
        for step in steps {
            assert_eq!(chain.step(), step);
            let mut failed = chain;
            failed.advance(Some(0));
            failed.advance(None);
            assert_eq!(failed.step(), Step::Fail(0));
            chain.advance(None);
        }
        assert_eq!((chain.step(), Chain::new(0)), (Step::Grant, None));
    }

    #[test]
    fn names_are_ordered_by_their_bytes() {
        assert_eq!(order(vec!["b", "é", "B", "a/2", "b", "a/10"]), ["B", "a/10", "a/2", "b", "é"]);
    }
}
