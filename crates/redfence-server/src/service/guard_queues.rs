//! Keeps this server's writes of a key from overtaking a [guarded write](super::guarded_write) without limit.
//!
//! Guarded writes of one key run one at a time, and any other write lets the earlier ones go first. This only saves
//! work: a guarded write still expects its version.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::sync::Mutex;
use tokio::sync::OwnedMutexGuard;

/// How long another write waits, as when the nodes are slow to confirm a guard.
const MAX_DELAY: Duration = Duration::from_millis(250);

/// Tokio's mutex is fair.
type Queue = tokio::sync::Mutex<()>;

/// The queue of each key that has a guarded write.
pub(super) struct GuardQueues {
    clock: Arc<dyn Clock>,
    queues: Mutex<HashMap<String, Weak<Queue>>>,
}

impl GuardQueues {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, queues: Mutex::default() }
    }

    /// Waits for the earlier guarded writes, and delays later writes until the result is dropped. `None` after `wait`.
    pub(super) async fn become_first(&self, key: &str, wait: Duration) -> Option<OwnedMutexGuard<()>> {
        let queue = self.queue(key);
        tokio::select! {
            biased;
            first = queue.lock_owned() => Some(first),
            () = self.clock.sleep(wait) => None,
        }
    }

    /// Waits briefly for the guarded writes of these keys that have begun.
    pub(super) async fn give_way(&self, keys: &[&str]) {
        let queues: Vec<_> = {
            let queues = self.queues();
            keys.iter().filter_map(|key| queues.get(*key)?.upgrade()).collect()
        };
        if queues.is_empty() {
            return;
        }
        let passed = async {
            for queue in queues {
                drop(queue.lock().await);
            }
        };
        tokio::select! {
            biased;
            () = passed => {}
            () = self.clock.sleep(MAX_DELAY) => {}
        }
    }

    fn queue(&self, key: &str) -> Arc<Queue> {
        let mut queues = self.queues();
        if let Some(queue) = queues.get(key).and_then(Weak::upgrade) {
            return queue;
        }
        if queues.len() == queues.capacity() {
            // Before the map grows, drop the queues that nobody is in.
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::default();
        queues.insert(key.to_owned(), Arc::downgrade(&queue));
        queue
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, Weak<Queue>>> {
        self.queues.lock()
    }
}
