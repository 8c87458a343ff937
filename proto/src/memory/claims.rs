//! The identity of a task's claim, which is the task's name and the claim's number.
//!
//! A commit under a claim also expects a version of the task's record at which that claim [was current](is_current).
//! A purge or a cancellation deletes the record, so it first raises the name's [floor](Floors). If the name is added again, its claim
//! numbers and its record's versions [begin above](start) that floor, and so never repeat.

use std::collections::VecDeque;
use std::num::NonZeroU32;

/// The numbers that a new task has left, at least.
const MIN_REMAINING: u32 = 1 << 20;

/// Whether claim `number` may write and complete: it is the task's `latest`, and its holder has not ended it. It
/// may have expired.
pub const fn is_current(number: u32, latest: u32, has_holder: bool) -> bool {
    number == latest && has_holder
}

/// Whether a claim's reservations must be charged in full. A claim that has only expired can still complete its task.
pub const fn has_ended(is_current: bool, is_task_dead: bool) -> bool {
    !is_current || is_task_dead
}

/// How many of the claims up to `latest` count as attempts. Those up to `start` do not.
pub const fn attempts(latest: u32, start: u32) -> u32 {
    latest.saturating_sub(start)
}

/// Whether the task dies if this attempt fails. That holds for every multiple of the limit, because the count does not
/// restart when a dead task is retried.
pub fn is_last_attempt(attempts: u32, max_attempts: Option<NonZeroU32>) -> bool {
    max_attempts.is_some_and(|limit| attempts % limit == 0)
}

/// The `start` with which the `latest` claim is no [attempt](attempts). Its number is not issued again.
pub fn start_after_interruption(latest: u32, start: u32) -> u32 {
    start.saturating_add(1).min(latest)
}

/// The `start` with which a dead task has all its attempts again. It changes only if the task has died early, by a
/// permanent failure.
pub fn start_after_retry(latest: u32, start: u32, max_attempts: Option<NonZeroU32>) -> u32 {
    match max_attempts {
        Some(limit) => start + attempts(latest, start) % limit,
        None => start,
    }
}

/// The number that precedes a new task's first claim, and also the first version of its record. `None` if the name
/// has used up its numbers.
pub fn start(floor: u32) -> Option<u32> {
    (floor <= u32::MAX - MIN_REMAINING).then_some(floor)
}

/// For each purged name, a number that none of its claims or versions has exceeded.
///
/// Names are given by their hashes, and a collision only raises a floor. To bound its size, the table keeps the
/// latest names, and one common floor for all others.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Floors {
    common: u32,
    /// Oldest first.
    named: VecDeque<(u64, u32)>,
}

impl Floors {
    /// Restores a stored table.
    pub fn new(common: u32, named: impl IntoIterator<Item = (u64, u32)>) -> Self {
        Self { common, named: named.into_iter().collect() }
    }

    /// The floor of the names that are not [listed](Self::named).
    pub const fn common(&self) -> u32 {
        self.common
    }

    /// The latest names and their floors, oldest first.
    pub fn named(&self) -> impl Iterator<Item = (u64, u32)> {
        self.named.iter().copied()
    }

    /// The floor of one name.
    pub fn of(&self, name: u64) -> u32 {
        self.named().filter(|(listed, _)| *listed == name).map(|(_, floor)| floor).fold(self.common, u32::max)
    }

    /// Records the `latest` claim and the `version` of a record that is about to be deleted. At most `capacity`
    /// names stay listed.
    pub fn raise(&mut self, name: u64, latest: u32, version: u64, capacity: usize) {
        let version = u32::try_from(version).unwrap_or(u32::MAX);
        let floor = self.of(name).max(latest).max(version);
        self.named.retain(|(listed, _)| *listed != name);
        self.named.push_back((name, floor));
        while self.named.len() > capacity
            && let Some((_, oldest)) = self.named.pop_front()
        {
            self.common = self.common.max(oldest);
        }
        debug_assert!(self.of(name) >= floor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floor_concerns_other_names_only_once_the_table_is_full() {
        let mut floors = Floors::default();
        floors.raise(1, 5, 3, 2);
        floors.raise(2, 1, 9, 2);
        floors.raise(1, 1, 1, 2);
        assert_eq!([1, 2, 3].map(|name| floors.of(name)), [5, 9, 0]);
        floors.raise(3, 1, 1, 2);
        assert_eq!([1, 2, 3, 4].map(|name| floors.of(name)), [9; 4]);
        assert_eq!(floors.named().count(), 2);
    }

    #[test]
    fn numbers_start_at_the_floor_and_never_wrap() {
        assert_eq!(start(4), Some(4));
        assert_eq!(start(u32::MAX - 1), None);
    }
}
