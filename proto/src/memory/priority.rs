//! When an update holds a key, and who waits for it. No outcome depends on this: every write checks its version.
//!
//! An update that has met a conflict takes the priorities of all its keys, or of none. They last for one
//! [`period`] at a time, and its caller renews them until the call ends or their limit has passed. A lock holder's
//! reservation follows the same rule, without a limit.
//!
//! The limit is 250 ms plus three times the median duration of the reads and the function, and counts from
//! the latest read. It bounds the wait behind a function that hangs, or that waits for another update.
//!
//! A locked update waits for one update's priority before it asks for the lock, and that time does not count
//! against its wait for the lock. It skips this within the function of another locked update. Python also
//! skips it if the thread or task holds a lock of that client, or runs a function with priority; Rust does
//! not know of a guard that its caller holds.

use std::time::Duration;

/// The longest time for which a dead caller holds a key.
pub const MAX_PERIOD: Duration = Duration::from_secs(10);

/// For how long after its reads an update holds its keys, if an `attempt` typically takes this long.
pub fn limit(attempt: Duration) -> Duration {
    Duration::from_millis(250) + 3 * attempt
}

/// How long a priority lasts without another renewal, if `left` remains of its limit.
pub fn period(left: Duration) -> Duration {
    left.min(MAX_PERIOD)
}

/// Whether a priority outlasts the answer to its update's write. A caller that renews nothing may not give it up
/// either, so its write always ends it.
pub const fn outlasts_write(is_renewed: bool, runs_again: bool) -> bool {
    is_renewed && runs_again
}

/// Whether a locked update goes on waiting before it locks. It waits only for the update that it `found` first,
/// because a series of priorities would starve it.
pub fn delays_lock<N: PartialEq>(found: &N, current: Option<&N>, wait_left: Duration) -> bool {
    current == Some(found) && !wait_left.is_zero()
}

/// Why an update cannot begin its next run.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Obstacle {
    /// Another update has the turn or the priority of one of the keys.
    Update,
    /// A lock holder has reserved one of the keys.
    Reservation,
}

/// An update's wait for the priorities of its next run.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Request {
    may_take_early: bool,
}

impl Request {
    /// `may_take_early` is true once after each run.
    pub const fn new(may_take_early: bool) -> Self {
        Self { may_take_early }
    }

    /// Whether to take the free priorities now, although the run must still wait.
    ///
    /// Otherwise a series of locked updates would keep the key reserved. It happens only once, and extends no
    /// priority, because the lock holder may be waiting for another of the keys.
    pub fn takes_early(&mut self, obstacle: Obstacle) -> bool {
        let takes_early = obstacle == Obstacle::Reservation && self.may_take_early;
        if takes_early {
            self.may_take_early = false;
        }
        takes_early
    }
}
