//! Decides, for each key, whether the adaptive strategy takes the lock.

use std::collections::HashMap;
use std::sync::MutexGuard;

use crate::sync::Mutex;

/// The thresholds at which [`Strategy::Adaptive`](crate::memory::Strategy::Adaptive) starts and stops taking
/// the lock. Each [`SharedMemory`](crate::memory::SharedMemory) decides separately for each key:
///
/// * Updates start optimistically. One that meets `persist` consecutive conflicts takes the lock, and
///   so do later updates of that key.
/// * A locked update is uncontended if it neither waited for the lock nor met a conflict. After `calm`
///   of these in a row, the key is updated optimistically again. An update that inherits its lease from
///   another task is not counted.
///
/// Unless a rule is [set](crate::memory::SharedMemory::adaptive), two more apply. After a function that took at most
/// 5 ms, later updates start optimistically. An update that has waited a second for the function of another
/// task starts with the lock.
///
/// Locked and optimistic updates both check versions, so they can safely share a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct AdaptiveRule {
    /// The number of consecutive conflicts after which the lock is taken; at least one. Default: 3.
    pub persist: u32,
    /// The number of consecutive uncontended updates after which the lock is no longer taken. Default:
    /// 16.
    pub calm: u32,
}

impl Default for AdaptiveRule {
    fn default() -> Self {
        Self { persist: 3, calm: 16 }
    }
}

/// The maximum number of keys that are tracked. An evicted key is updated optimistically again, which can
/// cause conflicts but loses no update.
const MAX_KEYS: usize = 10_000;

/// The keys whose updates take the lock, each with its number of consecutive uncontended updates.
#[derive(Debug, Default)]
pub(in crate::memory) struct LockedKeys(Mutex<HashMap<String, u32>>);

impl LockedKeys {
    pub(in crate::memory) fn is_locked(&self, key: &str) -> bool {
        self.keys().contains_key(key)
    }

    /// Makes the updates of `key` take the lock.
    pub(in crate::memory) fn insert(&self, key: &str) {
        let mut keys = self.keys();
        if keys.len() >= MAX_KEYS
            && let Some(evicted) = keys.keys().next().cloned()
        {
            keys.remove(&evicted);
        }
        keys.insert(key.to_owned(), 0);
    }

    /// Makes the updates of `key` optimistic.
    pub(in crate::memory) fn remove(&self, key: &str) {
        self.keys().remove(key);
    }

    /// Counts a locked update. After enough uncontended ones, the key is updated optimistically again.
    pub(in crate::memory) fn record_locked_update(&self, key: &str, uncontended: bool, rule: AdaptiveRule) {
        let mut keys = self.keys();
        let Some(streak) = keys.get_mut(key) else { return };
        *streak = if uncontended { *streak + 1 } else { 0 };
        if *streak >= rule.calm {
            keys.remove(key);
        }
    }

    fn keys(&self) -> MutexGuard<'_, HashMap<String, u32>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_locked_until_enough_consecutive_updates_are_uncontended() {
        let (locked_keys, rule) = (LockedKeys::default(), AdaptiveRule { persist: 1, calm: 2 });
        locked_keys.record_locked_update("k", true, rule);
        assert!(!locked_keys.is_locked("k"), "it begins optimistic");
        locked_keys.insert("k");
        assert!(locked_keys.is_locked("k") && !locked_keys.is_locked("other"));
        for uncontended in [true, false, true] {
            locked_keys.record_locked_update("k", uncontended, rule);
            assert!(locked_keys.is_locked("k"), "not yet two in a row");
        }
        locked_keys.record_locked_update("k", true, rule);
        assert!(!locked_keys.is_locked("k"));
    }

    #[test]
    fn the_number_of_tracked_keys_is_bounded() {
        let locked_keys = LockedKeys::default();
        for number in 0..=MAX_KEYS {
            locked_keys.insert(&number.to_string());
        }
        assert_eq!(locked_keys.keys().len(), MAX_KEYS);
        assert!(locked_keys.is_locked(&MAX_KEYS.to_string()), "the newest is among them");
    }
}
