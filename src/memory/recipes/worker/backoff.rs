//! The pause of a worker whose tasks keep failing, as in an outage of the model.

use std::collections::BTreeSet;
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The tasks that have failed since the worker last completed one. A task counts once, because it has a backoff of
/// its own, and must not delay the others more and more.
#[derive(Default)]
pub(super) struct Backoff {
    failed: BTreeSet<String>,
}

impl Backoff {
    /// Returns the pause: none after the first task, and then doubling.
    pub(super) fn after_failure(&mut self, task: String) -> Duration {
        if self.pause() < MAX_PAUSE {
            self.failed.insert(task);
        }
        self.pause()
    }

    fn pause(&self) -> Duration {
        let doublings = self.failed.len().checked_sub(2);
        doublings.map_or(Duration::ZERO, |doublings| MAX_PAUSE.min(FIRST_PAUSE * (1 << doublings)))
    }
}
