//! Lets the observers of one election share a poll.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use redfence::DistributedLock;
use redfence::primitives::LeaderWatch;
use redfence::sync::Mutex;

/// One watch for each election that has observers.
#[derive(Default)]
pub(super) struct ElectionObservers(Mutex<HashMap<String, Weak<LeaderWatch>>>);

impl ElectionObservers {
    /// The watch to clone. Later observers get the same one for as long as the caller keeps it.
    pub(super) fn join(&self, locks: &DistributedLock, election: &str) -> Arc<LeaderWatch> {
        let mut watches = self.0.lock();
        watches.get(election).and_then(Weak::upgrade).unwrap_or_else(|| {
            watches.retain(|_, watch| watch.strong_count() > 0);
            let watch = Arc::new(locks.election(election).watch());
            watches.insert(election.to_owned(), Arc::downgrade(&watch));
            watch
        })
    }
}
