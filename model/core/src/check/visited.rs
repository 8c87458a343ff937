//! The set of visited states, stored as 64-bit fingerprints.
//!
//! Every generated state is looked up here, so a hash set behind a mutex would serialize the threads. This is
//! an open-addressing table with atomic inserts. Fingerprints are uniform, so a slot's index is proportional
//! to its fingerprint: growing copies from front to back, and most look-ups read one cache line.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard};

/// Marks an empty slot. No stored fingerprint has this value.
const FREE: u64 = 0;

/// How many states a thread may insert before it checks the capacity again. It can exceed this by the
/// successors of one state.
pub(super) const BLOCK_SIZE: u64 = 1_024;

/// A set of fingerprints that grows.
#[derive(Debug)]
pub(super) struct Visited {
    slots: RwLock<Table>,
    /// Serializes the acquisition of `slots`.
    turnstile: Mutex<()>,
    /// The free capacity needed for every thread to finish its block of inserts.
    reserve: u64,
}

/// The hash table. A thread holds it for at most one [`BLOCK_SIZE`] of inserts.
#[derive(Debug)]
pub(super) struct Table {
    slots: Vec<AtomicU64>,
    count: AtomicU64,
}

impl Visited {
    pub(super) fn new(threads: usize) -> Self {
        let reserve = 4 * BLOCK_SIZE * threads as u64;
        Self { slots: RwLock::new(Table::new(4 * reserve)), turnstile: Mutex::new(()), reserve }
    }

    /// Locks the table for inserts, first growing it unless every thread's next block fits.
    pub(super) fn lock_for_inserts(&self) -> RwLockReadGuard<'_, Table> {
        // Without this mutex, overlapping readers could starve the thread that must grow the table.
        let _guard = self.turnstile.lock().unwrap_or_else(PoisonError::into_inner);
        let read = || self.slots.read().unwrap_or_else(PoisonError::into_inner);
        let slots = read();
        if slots.has_capacity(self.reserve) {
            return slots;
        }
        drop(slots);
        self.slots.write().unwrap_or_else(PoisonError::into_inner).grow();
        read()
    }
}

impl Table {
    fn new(size: u64) -> Self {
        Self { slots: (0..size).map(|_| AtomicU64::new(FREE)).collect(), count: AtomicU64::new(0) }
    }

    /// Limits the load factor to two thirds, which keeps probe sequences short.
    fn has_capacity(&self, reserve: u64) -> bool {
        3 * (self.count.load(Ordering::Relaxed) + reserve) <= 2 * self.slots.len() as u64
    }

    fn grow(&mut self) {
        let larger = Self::new(2 * self.slots.len() as u64);
        for slot in &mut self.slots {
            if *slot.get_mut() != FREE {
                larger.insert(*slot.get_mut());
            }
        }
        self.slots = larger.slots;
    }

    fn slot_index(&self, fingerprint: u64) -> usize {
        // Scale the fingerprint to the table: the upper 64 bits of the product are less than its length.
        usize::try_from((u128::from(fingerprint) * self.slots.len() as u128) >> 64).unwrap_or(0)
    }

    /// Loads the slots of these fingerprints into the CPU cache together. Consecutive cache misses would
    /// dominate the search time.
    pub(super) fn prefetch(&self, fingerprints: &[u64]) {
        let sum = fingerprints.iter().fold(0, |sum: u64, &fingerprint| {
            sum.wrapping_add(self.slots[self.slot_index(fingerprint)].load(Ordering::Relaxed))
        });
        std::hint::black_box(sum);
    }

    /// Returns whether the fingerprint is new. Report new ones to `record_inserts` before unlocking the
    /// table.
    pub(super) fn insert(&self, fingerprint: u64) -> bool {
        let fingerprint = fingerprint.max(FREE + 1);
        let mut index = self.slot_index(fingerprint);
        loop {
            let slot = &self.slots[index];
            let mut found = slot.load(Ordering::Relaxed);
            if found == FREE {
                match slot.compare_exchange(FREE, fingerprint, Ordering::Relaxed, Ordering::Relaxed) {
                    Ok(_) => return true,
                    Err(other) => found = other,
                }
            }
            if found == fingerprint {
                return false;
            }
            index = if index + 1 == self.slots.len() { 0 } else { index + 1 };
        }
    }

    /// Adds to the number of occupied slots.
    pub(super) fn record_inserts(&self, count: u64) {
        self.count.fetch_add(count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Maps distinct numbers to distinct, evenly distributed fingerprints.
    fn fingerprint_of(number: u64) -> u64 {
        number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    #[test]
    fn concurrent_inserts_report_each_fingerprint_as_new_once() {
        const PER_THREAD: u64 = 100_000;
        let visited = Visited::new(2);
        let add = |from: u64| {
            let mut new = 0;
            for block in (from..from + PER_THREAD).collect::<Vec<_>>().chunks(BLOCK_SIZE as usize) {
                let slots = visited.lock_for_inserts();
                let added =
                    block.iter().filter(|&&number| slots.insert(fingerprint_of(number))).count() as u64;
                slots.record_inserts(added);
                new += added;
            }
            new
        };
        // The two threads' ranges overlap by half.
        let new = std::thread::scope(|scope| {
            let other = scope.spawn(|| add(PER_THREAD / 2));
            add(0) + other.join().unwrap()
        });
        assert_eq!(new, PER_THREAD + PER_THREAD / 2);
        assert_eq!(add(0) + add(PER_THREAD / 2), 0, "all are known, after it has grown, too");
    }

    #[test]
    fn the_smallest_and_largest_fingerprints_are_stored() {
        let visited = Visited::new(1);
        let slots = visited.lock_for_inserts();
        for fingerprint in [u64::MAX, u64::MAX - 1, 0] {
            assert!(slots.insert(fingerprint), "{fingerprint}");
            assert!(!slots.insert(fingerprint), "{fingerprint}");
        }
    }
}
