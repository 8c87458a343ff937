//! The settings and the shared state of the claims that wait for a task in this process.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// How a queue handle waits for a task.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitOptions {
    pub(super) timeout: Duration,
    pub(super) respects_backoff: bool,
    pub(super) cancelled: CancellationToken,
}

/// The queues that have waiters, by name.
#[derive(Default)]
pub(in super::super) struct Waiters(Mutex<HashMap<String, Weak<SharedPoll>>>);

#[derive(Default)]
pub(super) struct SharedPoll {
    pub(super) poller: tokio::sync::Mutex<()>,
    pub(super) changed: Notify,
}

impl Waiters {
    fn queues(&self) -> MutexGuard<'_, HashMap<String, Weak<SharedPoll>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn join(&self, queue: &str) -> Arc<SharedPoll> {
        let mut queues = self.queues();
        queues.get(queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            queues.retain(|_, poll| poll.strong_count() > 0);
            let poll = Arc::default();
            queues.insert(queue.to_owned(), Arc::downgrade(&poll));
            poll
        })
    }

    pub(super) fn wake(&self, queue: &str) {
        if let Some(poll) = self.queues().get(queue).and_then(Weak::upgrade) {
            poll.changed.notify_one();
        }
    }
}
