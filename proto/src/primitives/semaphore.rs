//! A semaphore made of ordinary locks (`R18`).
//!
//! Counting holders on each node is unsound: clients that reach different majorities can each see a free
//! permit. So each permit is a lock of its own, and at most one client holds it. One more lock, the queue,
//! orders the waiters: only its holder waits for a permit.
//!
//! A client reads all of these locks in one round, and [`Survey`] says what to do. That is advice, since
//! only acquiring a permit's lock admits a client.
//!
//! `cargo run --release --bin explore -- semaphore` shows why counting fails: three nodes that admit two
//! holders each give three clients a majority.

use crate::{Owner, Quorum};

const PERMIT_INFIX: &str = "/permit-";
const QUEUE: &str = "queue";

/// The bits of an owner value that record the semaphore's size.
const SIZE_BITS: u128 = Size::MAX as u128 - 1;

/// The number of permits: 1 to [`Size::MAX`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Size(u32);

impl Size {
    /// The largest number of permits.
    pub const MAX: u32 = 1024;

    /// `None` if `permits` is out of range.
    pub const fn new(permits: u32) -> Option<Self> {
        if permits >= 1 && permits <= Self::MAX { Some(Self(permits)) } else { None }
    }

    /// The number of permits.
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Records this size in an owner value, which every back end stores with the lock.
    pub const fn record(self, owner: Owner) -> Owner {
        let other_bits = owner.to_bits() & !SIZE_BITS;
        Owner::from_bits(other_bits | (self.0 - 1) as u128)
    }

    /// The size that the holder of a permit or of the queue has recorded.
    pub fn recorded(owner: Owner) -> Option<Self> {
        // A conflict value is written by a rejoin, and not by a holder.
        if owner == Owner::CONFLICT {
            return None;
        }
        Some(Self((owner.to_bits() & SIZE_BITS) as u32 + 1))
    }
}

/// The name of a permit's lock. `index` counts from 0.
pub fn permit_name(semaphore: &str, index: u32) -> String {
    format!("{semaphore}{PERMIT_INFIX}{index}")
}

/// The name of the lock that orders the waiters.
pub fn queue_name(semaphore: &str) -> String {
    format!("{semaphore}{PERMIT_INFIX}{QUEUE}")
}

/// The name under which the releases of all permits are announced.
pub fn channel_name(semaphore: &str) -> String {
    format!("{semaphore}{PERMIT_INFIX}any")
}

/// The semaphore and the index of a permit's lock.
pub fn parse_permit(lock: &str) -> Option<(&str, u32)> {
    let prefix = lock.trim_end_matches(|char: char| char.is_ascii_digit());
    let semaphore = prefix.strip_suffix(PERMIT_INFIX)?;
    let index: u32 = lock[prefix.len()..].parse().ok()?;
    (index < Size::MAX).then_some((semaphore, index))
}

/// One lock at one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Sighting {
    /// There is no key, and no waiter has the turn.
    Free,
    /// The lock is held or reserved. The value is the semaphore size that its client uses, if known.
    Taken(Option<Size>),
}

/// What a client should do.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Advice {
    /// Try to acquire this permit.
    Take(u32),
    /// This permit is free, but a waiter has precedence.
    Yield(u32),
    /// Every permit is taken.
    Full,
    /// A holder or waiter uses this size instead.
    Mismatch(Size),
}

/// The state of one semaphore's locks, as the nodes have reported it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Survey {
    size: Size,
    quorum: Quorum,
    /// For each node that answered: the permits in order, then the queue.
    nodes: Vec<Vec<Sighting>>,
}

impl Survey {
    /// A survey without replies.
    pub const fn new(size: Size, quorum: Quorum) -> Self {
        Self { size, quorum, nodes: Vec::new() }
    }

    /// Adds one node's reply: the permits in order, then the queue.
    pub fn note(&mut self, lock_states: Vec<Sighting>) {
        self.nodes.push(lock_states);
    }

    /// Whether enough nodes have answered for [`advice`](Self::advice).
    pub fn has_quorum(&self) -> bool {
        self.quorum.is_reached_by(self.nodes.len())
    }

    /// Whether the remaining nodes need not be waited for.
    pub fn is_decided(&self) -> bool {
        if !self.has_quorum() {
            return false;
        }
        let has_free_permit = self.free().next().is_some();
        let cannot_be_free = |index| self.quorum.is_blocked_by(self.nodes.len() - self.free_at(index));
        has_free_permit || (0..self.size.0).all(cannot_be_free)
    }

    /// What to do. `queued` says that this client holds the queue.
    ///
    /// `random` in 0..1 chooses among the free permits. Pass 0 at first, so that clients with different sizes
    /// notice each other at the lowest permits. Pass a random number after losing a permit to another client.
    pub fn advice(&self, queued: bool, random: f64) -> Advice {
        let queue_index = self.size.0;
        if let Some(size) = (0..=queue_index).find_map(|index| self.other_size(index)) {
            return Advice::Mismatch(size);
        }
        let free: Vec<_> = self.free().collect();
        if free.is_empty() {
            return Advice::Full;
        }
        let choice = (free.len() as f64 * random) as usize;
        let permit = free[choice.min(free.len() - 1)];
        let is_queue_free = self.quorum.is_reached_by(self.free_at(queue_index));
        if queued || is_queue_free { Advice::Take(permit) } else { Advice::Yield(permit) }
    }

    /// The free permits that the first waiter, which takes `own`, may offer to the next waiters of its
    /// process. A quarter stays for other processes.
    pub fn spare(&self, own: u32) -> impl Iterator<Item = u32> {
        let free = self.free().count();
        let for_other_processes = free.div_ceil(4);
        let spare = free.saturating_sub(1 + for_other_processes);
        self.free().filter(move |index| *index != own).take(spare)
    }

    fn lock_states(&self, index: u32) -> impl Iterator<Item = Sighting> {
        self.nodes.iter().filter_map(move |node| node.get(index as usize).copied())
    }

    fn free_at(&self, index: u32) -> usize {
        self.lock_states(index).filter(|state| *state == Sighting::Free).count()
    }

    fn free(&self) -> impl Iterator<Item = u32> {
        (0..self.size.0).filter(|index| self.quorum.is_reached_by(self.free_at(*index)))
    }

    /// Another size that holders of this lock use. It needs a quorum, since a minority's keys may be
    /// leftovers.
    fn other_size(&self, index: u32) -> Option<Size> {
        let others = self.lock_states(index).filter_map(|state| match state {
            Sighting::Taken(Some(size)) if size != self.size => Some(size),
            _ => None,
        });
        let others: Vec<_> = others.collect();
        if self.quorum.is_reached_by(others.len()) { others.first().copied() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One word per node: `-` is free, a digit is a holder with that size.
    fn survey(nodes: &str) -> Survey {
        let mut survey = Survey::new(Size(2), Quorum::of(3));
        let state =
            |char: char| char.to_digit(10).map_or(Sighting::Free, |size| Sighting::Taken(Size::new(size)));
        nodes.split(' ').for_each(|node| survey.note(node.chars().map(state).collect()));
        survey
    }

    #[test]
    fn a_permit_is_free_if_a_quorum_says_so() {
        assert_eq!(survey("--- ---").advice(false, 0.0), Advice::Take(0));
        assert_eq!(survey("--- ---").advice(false, 1.0), Advice::Take(1));
        assert_eq!(survey("2-- ---").advice(false, 0.0), Advice::Take(1));
        assert_eq!(survey("22- 22-").advice(true, 0.0), Advice::Full);
        assert!(survey("22- 22-").is_decided() && !survey("---").is_decided());
        assert!(!survey("22- 2--").is_decided());
        assert_eq!(survey("22- 2-- 2--").advice(false, 0.0), Advice::Take(1));
    }

    #[test]
    fn the_holder_of_the_queue_has_precedence() {
        assert_eq!(survey("2-2 2-2").advice(false, 0.0), Advice::Yield(1));
        assert_eq!(survey("2-2 2-2").advice(true, 0.0), Advice::Take(1));
    }

    #[test]
    fn a_quarter_of_the_free_permits_is_not_offered() {
        let spare = |size| {
            let mut survey = Survey::new(Size(size), Quorum::of(1));
            survey.note(vec![Sighting::Free; size as usize + 1]);
            Vec::from_iter(survey.spare(1))
        };
        assert_eq!([2, 3, 8].map(spare), [vec![], vec![0], vec![0, 2, 3, 4, 5]]);
    }

    #[test]
    fn another_size_counts_only_on_a_quorum() {
        assert_eq!(survey("3-- 3--").advice(false, 0.0), Advice::Mismatch(Size(3)));
        assert_eq!(survey("--1 --1").advice(false, 0.0), Advice::Mismatch(Size(1)));
        assert_eq!(survey("3-- --- ---").advice(false, 0.0), Advice::Take(0));
    }

    #[test]
    fn sizes_and_names_round_trip() {
        let owner = Owner::from_bits(u128::MAX).marked(crate::redlock::Mode::Fenced);
        for size in [1, 2, Size::MAX].map(Size) {
            assert_eq!(Size::recorded(size.record(owner)), Some(size));
            assert_eq!(size.record(owner).mark(), owner.mark());
        }
        assert_eq!([0, Size::MAX + 1].map(Size::new), [None, None]);
        assert_eq!(parse_permit(&permit_name("a/permit-1", 7)), Some(("a/permit-1", 7)));
        assert_eq!([&*queue_name("a"), "a/permit-+1", "a/permit-1024", "a"].map(parse_permit), [None; 4]);
    }
}
