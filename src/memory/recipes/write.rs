//! One key's part of a recipe's transaction.

use crate::memory::{Expiry, Idempotency, Put, REMEMBERED};
use crate::proto::memory::update::remembers;

/// Like [`Put`], but owns its key and value.
pub(super) struct Write {
    pub(super) key: String,
    /// `None` forgets the key.
    value: Option<Vec<u8>>,
    pub(super) expected: Option<u64>,
    pub(super) is_receipt: bool,
}

impl Write {
    pub(super) fn set(key: String, value: Vec<u8>) -> Self {
        Self { key, value: Some(value), expected: None, is_receipt: false }
    }

    pub(super) fn forget(key: String) -> Self {
        Self { key, value: None, expected: None, is_receipt: false }
    }

    pub(super) fn receipt(key: String, value: Vec<u8>) -> Self {
        Self { is_receipt: true, ..Self::set(key, value).expecting(0) }
    }

    pub(super) fn expecting(self, version: u64) -> Self {
        Self { expected: Some(version), ..self }
    }

    pub(super) fn put(&self, transactions: bool) -> Put<'_> {
        let mut put = match &self.value {
            Some(value) => Put::set(&self.key, value),
            None if transactions => Put::forget(&self.key),
            // Only remove the value, because `Store::forget` cannot check a version.
            None => Put::remove(&self.key),
        };
        put.expected = self.expected;
        if self.is_receipt { put.expiry(Expiry::After(Idempotency::RETENTION)) } else { put }
    }

    /// Whether a key that is now at `version` would still remember this write, had it been applied.
    pub(super) fn is_remembered_at(&self, version: u64) -> bool {
        self.value.is_some()
            && self.expected.is_some_and(|since| remembers(since, version, REMEMBERED as u64))
    }
}
