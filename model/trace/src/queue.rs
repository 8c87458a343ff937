//! The executable specification of the queue that etcd and ZooKeeper keep for one lock.
//!
//! The model and the simulation use it as their service, and the back-end tests compare it with the real
//! services. Each request is atomic. The queue has no clock: callers report elapsed time.

/// A queue entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Place<K> {
    /// The contender that owns the entry.
    pub who: K,
    /// The entry's sequence number, which orders the queue.
    pub number: u64,
    /// The remaining TTL, which a keep-alive renews.
    pub left: u64,
}

/// The executable specification of one lock's queue.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ReferenceQueue<K> {
    /// The queue entries, head first.
    entries: Vec<Place<K>>,
    /// The last sequence number that was assigned.
    number: u64,
    /// The contenders that have left, sorted. Their leases or sessions are gone, so a late `enter` fails.
    departed: Vec<K>,
}

impl<K> Default for ReferenceQueue<K> {
    fn default() -> Self {
        Self { entries: Vec::new(), number: 0, departed: Vec::new() }
    }
}

impl<K: Copy + Ord> ReferenceQueue<K> {
    /// The queue entries, head first.
    pub fn places(&self) -> &[Place<K>] {
        &self.entries
    }

    /// The queue entry of a contender.
    pub fn place(&self, who: K) -> Option<Place<K>> {
        self.entries.iter().copied().find(|entry| entry.who == who)
    }

    /// The entry that immediately precedes this sequence number.
    pub fn before(&self, number: u64) -> Option<Place<K>> {
        self.entries.iter().copied().take_while(|entry| entry.number < number).last()
    }

    /// Appends a queue entry. Returns `None` if the contender has already left, or if `only_if_free` is set
    /// and the queue is not empty.
    pub fn enter(&mut self, who: K, only_if_free: bool, ttl: u64) -> Option<Place<K>> {
        if let Some(existing) = self.place(who) {
            // A retry after a lost reply returns the existing entry.
            return Some(existing);
        }
        if self.departed.binary_search(&who).is_ok() || (only_if_free && !self.entries.is_empty()) {
            return None;
        }
        self.number += 1;
        let entry = Place { who, number: self.number, left: ttl };
        self.entries.push(entry);
        Some(entry)
    }

    /// Handles a keep-alive. Returns whether the entry exists.
    pub fn renew(&mut self, who: K, ttl: u64) -> bool {
        let entry = self.entries.iter_mut().find(|entry| entry.who == who);
        entry.map(|entry| entry.left = entry.left.max(ttl)).is_some()
    }

    /// Removes a contender's entry, and bars it from entering again. Returns whether the entry existed.
    pub fn leave(&mut self, who: K) -> bool {
        if let Err(index) = self.departed.binary_search(&who) {
            self.departed.insert(index, who);
        }
        self.remove(who)
    }

    /// Removes an entry that has expired or is deleted externally. Returns whether it existed.
    pub fn remove(&mut self, who: K) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| entry.who != who);
        self.entries.len() < before
    }

    /// Advances time. An expired entry stays in the queue until it is removed.
    pub fn pass(&mut self, elapsed: u64) {
        self.entries.iter_mut().for_each(|entry| entry.left = entry.left.saturating_sub(elapsed));
    }
}
