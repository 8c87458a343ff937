//! Limits the paths of one session's znodes.
//!
//! ZooKeeper ends a session with one transaction that lists all its paths, and cannot read a transaction of more than
//! 2 MiB from its log (ZOOKEEPER-4306).

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) const MAX_PATH_BYTES: usize = 1 << 20;

/// The transaction has the length of each path before it.
const LENGTH_BYTES: usize = 4;

/// The bytes of one path. Dropping it gives them back.
pub(super) type PathShare = OwnedSemaphorePermit;

#[derive(Debug)]
pub(super) struct PathBudget(Arc<Semaphore>);

impl PathBudget {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_PATH_BYTES)))
    }

    pub(super) fn reserve(&self, path: &str) -> Option<PathShare> {
        let bytes = u32::try_from(LENGTH_BYTES + path.len()).ok()?;
        Arc::clone(&self.0).try_acquire_many_owned(bytes).ok()
    }
}
