//! What a client has learned from waiting: which locks are busy, and whether it can use wait lists.

use core::time::Duration;
use std::collections::HashSet;

use super::Wakeup;
use crate::Timestamp;

/// The most busy locks to remember. Forgetting one costs one refused attempt.
const MAX_BUSY_LOCKS: usize = 1024;

/// How long to do without lists after a denial, before checking whether the ACL has changed.
const ACL_RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// What the acquisitions of one client pass on to later ones. It decides their [`Start`](super::Start).
#[derive(Clone, Debug, Default)]
pub struct Contention {
    busy: HashSet<String>,
    denied_at: Option<Timestamp>,
}

impl Contention {
    /// How a new waiter is woken, and whether the last acquisition of this lock waited behind others.
    pub fn outlook(&self, lock_name: &str, now: Timestamp) -> (Wakeup, bool) {
        let is_denied = self.denied_at.is_some_and(|at| now.since(at) < ACL_RECHECK_INTERVAL);
        let wakeup = if is_denied { Wakeup::Release } else { Wakeup::Turn };
        (wakeup, self.busy.contains(lock_name))
    }

    /// Notes whether an acquisition of this lock has waited behind others.
    pub fn set_busy(&mut self, lock_name: &str, busy: bool) {
        if !busy {
            self.busy.remove(lock_name);
        } else if !self.busy.contains(lock_name) {
            if self.busy.len() >= MAX_BUSY_LOCKS {
                self.busy.clear();
            }
            self.busy.insert(lock_name.to_owned());
        }
    }

    /// Notes that the nodes deny the wait lists. Returns whether this is the first denial.
    pub fn deny(&mut self, now: Timestamp) -> bool {
        let is_first = self.denied_at.is_none();
        self.busy.clear();
        self.denied_at = Some(now);
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_forgets_the_busy_locks_and_is_checked_again_later() {
        let (mut contention, now) = (Contention::default(), Timestamp::ORIGIN);
        contention.set_busy("a", true);
        assert_eq!(contention.outlook("a", now), (Wakeup::Turn, true));
        assert_eq!(contention.outlook("b", now), (Wakeup::Turn, false));
        assert!(contention.deny(now) && !contention.deny(now));
        assert_eq!(contention.outlook("a", now + ACL_RECHECK_INTERVAL / 2), (Wakeup::Release, false));
        assert_eq!(contention.outlook("a", now + ACL_RECHECK_INTERVAL), (Wakeup::Turn, false));
    }
}
