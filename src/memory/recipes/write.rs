//! One key's part of a recipe's transaction.

use crate::memory::{Put, REMEMBERED};
use crate::proto::memory::update::remembers;

/// Like [`Put`], but owns its key and value.
pub(super) struct Write {
    pub(super) key: String,
    action: Action,
    pub(super) expected: Option<u64>,
    /// A lower bound for the new version. Only a store with transactions applies it.
    min_version: u64,
}

enum Action {
    Set(Vec<u8>),
    Forget,
    Check,
}

impl Write {
    fn new(key: String, action: Action) -> Self {
        Self { key, action, expected: None, min_version: 0 }
    }

    pub(super) fn set(key: String, value: Vec<u8>) -> Self {
        Self::new(key, Action::Set(value))
    }

    pub(super) fn forget(key: String) -> Self {
        Self::new(key, Action::Forget)
    }

    /// Needs a store with transactions.
    pub(super) fn check(key: String, version: u64) -> Self {
        Self::new(key, Action::Check).expecting(version)
    }

    pub(super) fn expecting(self, version: u64) -> Self {
        Self { expected: Some(version), ..self }
    }

    pub(super) fn at_least(self, min_version: u64) -> Self {
        Self { min_version, ..self }
    }

    pub(super) fn put(&self, transactions: bool) -> Put<'_> {
        let mut put = match &self.action {
            Action::Set(value) => Put::set(&self.key, value),
            Action::Forget if transactions => Put::forget(&self.key),
            // Only remove the value, because `Store::forget` cannot check a version.
            Action::Forget => Put::remove(&self.key),
            Action::Check => Put::check(&self.key),
        };
        put.expected = self.expected;
        put.origin.version = self.min_version;
        put
    }

    /// Whether a key that is now at `version` would still remember this write, had it been applied.
    pub(super) fn is_remembered_at(&self, version: u64) -> bool {
        let since = self.expected.map(|expected| expected.max(self.min_version.saturating_sub(1)));
        matches!(self.action, Action::Set(_))
            && since.is_some_and(|since| remembers(since, version, REMEMBERED as u64))
    }
}
