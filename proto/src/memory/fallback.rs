//! When an update falls back on the locks of its keys. No outcome depends on this: its write checks every version.
//!
//! An update of several keys, or one under the caller's lease, has *starved* after two refused runs or one refused
//! wait for its [priorities](super::priority). It then queues for the locks of its keys, in order and for at most
//! [`MAX_LOCK_WAIT`]. It holds all of them for one attempt and at most a priority's
//! [limit](super::priority::limit), or else none.
//!
//! The queues are first passed one after another, so their waits add up. After a miss, it joins all at once, which
//! can get it a lock that the holder of an earlier one needs. So it [alternates](Fallback::after_misses). If it misses or
//! loses a lock, or the store refuses its lease, it releases all, and goes on without them until it starves
//! again.
//!
//! Its write counts as that of another lock's holder. A lease that has written one of the keys before must
//! therefore read it again before its next write without a version.

use std::time::Duration;

use super::priority::Obstacle;
use crate::primitives::several::order;

/// How long one wait for the priorities lasts.
pub const MAX_PRIORITY_WAIT: Duration = Duration::from_secs(5);

/// The longest first wait for all locks together. It ends a cycle with a lock that the caller holds.
pub const MAX_LOCK_WAIT: Duration = Duration::from_secs(30);

const MAX_REFUSED_RUNS: u8 = 2;

/// How far one update is from starving.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Starvation {
    /// Since the call began, or last asked for the locks.
    refused_runs: u8,
}

/// How a starved update asks for its locks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Fallback {
    /// The time for all locks together.
    pub wait: Duration,
    /// Whether it [waits](super::priority::delays_lock) for a key's priority before it asks for that lock. A write
    /// under a lease overtakes a priority, so a series of quick updates would otherwise starve a slow one.
    pub yields: bool,
}

impl Fallback {
    /// The time for the locks of an update that has missed them this often, and whether it queues for all at once.
    /// That time doubles after each pair of misses, so it ends up longer than any wait that has a bound.
    pub fn after_misses(self, misses: u32, wait_left: Duration) -> (Duration, bool) {
        let wait = self.wait.saturating_mul(2_u32.saturating_pow(misses / 2));
        (wait.min(wait_left), misses % 2 == 1)
    }
}

impl Starvation {
    /// Records that the write of a run was refused.
    pub fn note_refused_run(&mut self) {
        self.refused_runs = (self.refused_runs + 1).min(MAX_REFUSED_RUNS);
    }

    /// The fallback that precedes the next run, if the update has starved.
    ///
    /// `refusal` is the result of its wait for the priorities. An update under a lease has no such wait.
    /// `wait_left` is what remains of the caller's own limit.
    pub fn fallback(&mut self, refusal: Option<Obstacle>, wait_left: Duration) -> Option<Fallback> {
        let has_starved = match refusal {
            Some(_) => !wait_left.is_zero(),
            None => self.refused_runs == MAX_REFUSED_RUNS,
        };
        if !has_starved {
            return None;
        }
        self.refused_runs = 0;
        Some(Fallback { wait: wait_left.min(MAX_LOCK_WAIT), yields: refusal == Some(Obstacle::Update) })
    }
}

/// Whether a refused wait does not yet count, because of a reservation under another lock than the key's own.
///
/// Its holder is in no wait list, and a write under a lease would overtake it. So the update first waits until that
/// key is written or freed, but only for the version that it `found` at its first refusal. `reserved` is the key's
/// version, if it is still reserved.
pub fn awaits_reservation(found: u64, reserved: Option<u64>) -> bool {
    reserved == Some(found)
}

/// The locks to ask for, in order: those of the keys, except those that the caller holds.
pub fn locks<T: Ord>(of_keys: Vec<T>, is_held: impl Fn(&T) -> bool) -> Vec<T> {
    let mut names = order(of_keys);
    names.retain(|name| !is_held(name));
    names
}

/// The one lock's lease under which the attempt reads and writes. The caller's is never replaced, because only it
/// stops the write of a holder that has lost that lock.
pub fn sent_lease<L>(of_caller: Option<L>, of_fallback: Option<L>) -> Option<L> {
    of_caller.or(of_fallback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_starves_after_every_second_refused_run() {
        let mut starvation = Starvation::default();
        for _ in 0..2 {
            starvation.note_refused_run();
            assert_eq!(starvation.fallback(None, Duration::MAX), None);
            starvation.note_refused_run();
            let fallback = starvation.fallback(None, Duration::MAX);
            assert_eq!(fallback, Some(Fallback { wait: MAX_LOCK_WAIT, yields: false }));
        }
    }

    #[test]
    fn the_ways_to_queue_alternate_and_their_time_doubles() {
        let fallback = Fallback { wait: MAX_LOCK_WAIT, yields: false };
        let tries = [0, 1, 2, 3, 4].map(|misses| fallback.after_misses(misses, Duration::from_secs(100)));
        let expected = [(30, false), (30, true), (60, false), (60, true), (100, false)];
        assert_eq!(tries.map(|(wait, at_once)| (wait.as_secs(), at_once)), expected);
    }

    #[test]
    fn a_refused_wait_leads_to_the_locks_only_within_the_callers_limit() {
        let left = Duration::from_secs(3);
        let after = |obstacle, left| Starvation::default().fallback(Some(obstacle), left);
        assert_eq!(after(Obstacle::Update, left), Some(Fallback { wait: left, yields: true }));
        assert_eq!(after(Obstacle::Reservation, left), Some(Fallback { wait: left, yields: false }));
        assert_eq!(after(Obstacle::Update, Duration::ZERO), None);
    }
}
