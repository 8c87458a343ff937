//! What a running shared server says about itself.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// The first release whose server this build can use.
pub(crate) const OLDEST_SERVER: &str = "0.9.0";

/// What a ready server writes to its lock file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) version: String,
    pub(crate) prefix: String,
    pub(crate) namespace: String,
    /// Always written as true. Otherwise, a command of 0.8.0 would open SQLite itself whenever it cannot connect.
    #[serde(skip_deserializing)]
    pub(crate) offers_store: bool,
}

impl Announcement {
    /// `None` unless the file holds an announcement.
    pub(crate) fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path).ok()?).ok()
    }

    /// Whether an earlier release than this build runs the server.
    pub(crate) fn is_outdated(&self) -> bool {
        self.precedes(env!("CARGO_PKG_VERSION"))
    }

    /// Whether this build must refuse the server.
    pub(crate) fn is_too_old(&self) -> bool {
        self.precedes(OLDEST_SERVER)
    }

    fn precedes(&self, version: &str) -> bool {
        numbers(&self.version).lt(numbers(version))
    }
}

fn numbers(version: &str) -> impl Iterator<Item = u64> {
    version.split(['.', '-', '+']).take(3).map_while(|part| part.parse().ok())
}
