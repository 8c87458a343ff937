//! The reserved keys of one value's records. Each kind has a ring of slots, so a busy key stops growing.

use serde::{Deserialize, Serialize};

use super::super::json::FormatVersion;
use super::record::Erased;
use crate::memory::RESERVED;

const FOLDER: &str = "history/";

const PASSAGES: u64 = 1024;
const VALUES: u64 = 32;
const LARGE_VALUES: u64 = 4;

/// A value above this size counts as large. A passage above it is recorded as its whole value.
pub(super) const LARGE_BYTES: usize = 256 << 10;

/// Whether this key of a store belongs to the history of some value.
pub(in crate::memory) fn is_history(key: &str) -> bool {
    key.strip_prefix(RESERVED).is_some_and(|rest| rest.starts_with(FOLDER))
}

/// With the length, the prefix of one key does not cover another.
pub(super) fn prefix_of(key: &str) -> String {
    format!("{RESERVED}{FOLDER}{}:{key}/", key.len())
}

pub(super) fn counts_key(key: &str) -> String {
    prefix_of(key) + "counts"
}

/// How many records of each kind were written. Slots by version would let a few insertions evict a record early.
///
/// It needs no condition of its own, because it is written together with the value, which has one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counts {
    format: FormatVersion,
    /// That of the latest record.
    version: u64,
    passages: u64,
    values: u64,
    large_values: u64,
}

impl Counts {
    /// Counts one more record, and returns the key of its slot.
    pub(super) fn next_slot(&mut self, key: &str, version: u64, erased: &Erased) -> String {
        self.version = version;
        let (ring, count, slots) = match erased {
            Erased::Passage { .. } => ("passage", &mut self.passages, PASSAGES),
            Erased::Value(value) if value.len() > LARGE_BYTES => {
                ("large", &mut self.large_values, LARGE_VALUES)
            }
            Erased::Value(_) | Erased::TooLarge { .. } => ("value", &mut self.values, VALUES),
        };
        let slot = *count % slots;
        *count += 1;
        format!("{}{ring}/{slot}", prefix_of(key))
    }
}
