//! What a running shared server says about itself.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// The first release whose server the commands of this build can use.
const OLDEST_USABLE_SERVER: &str = "0.4.0";

/// What a ready server writes to its lock file. A server of 0.3.0 writes its URL instead.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) version: String,
    pub(crate) prefix: String,
    pub(crate) namespace: String,
    /// Whether it listens on the store socket, which release 0.4.0 does not.
    #[serde(default)]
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

    pub(crate) fn is_usable(&self) -> bool {
        !self.precedes(OLDEST_USABLE_SERVER)
    }

    pub(crate) fn precedes(&self, version: &str) -> bool {
        numbers(&self.version).lt(numbers(version))
    }
}

fn numbers(version: &str) -> impl Iterator<Item = u64> {
    version.split(['.', '-', '+']).take(3).map_while(|part| part.parse().ok())
}
