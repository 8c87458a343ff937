//! Lets the updates of a key take turns. This only saves work: every write still checks its version.
//!
//! A turn begins with a read. It ends when the key is written, when its client gives it up, or after its time. A turn
//! with a [`Priority`] also delays the updates of other processes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::clock::{Clock, Entropy, SystemEntropy};
use redfence::memory::{Priority, Store};
use redfence::proto::Timestamp;
use tokio::sync::Notify;

use super::versions::has_changed;

/// How long a turn without priority lasts, and how long a lock holder's read waits for turns.
const SHORT_TURN: Duration = Duration::from_millis(250);

/// The bounds of the pause between two requests to the store while a client waits.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The pause before an attempt to take a priority is at most this fraction of its length and the wait so far.
const PAUSE_DIVISOR: u32 = 50;

/// The turns of all keys on this server.
pub(crate) struct Turns {
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    entropy: SystemEntropy,
    queues: Mutex<HashMap<String, Arc<Queue>>>,
}

#[derive(Default)]
struct Queue {
    /// Held by the client that is next. Tokio's mutex is fair.
    order: tokio::sync::Mutex<()>,
    current: Mutex<Option<Turn>>,
    ended: Notify,
}

type Next<'a> = tokio::sync::MutexGuard<'a, ()>;

struct Turn {
    name: Vec<u8>,
    deadline: Timestamp,
    /// The version that it has read.
    version: Option<u64>,
}

impl Queue {
    fn current(&self) -> MutexGuard<'_, Option<Turn>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The remaining time and the version of the current turn.
    fn running(&self, now: Timestamp) -> Option<(Duration, Option<u64>)> {
        let current = self.current();
        current
            .as_ref()
            .filter(|turn| now < turn.deadline)
            .map(|turn| (turn.deadline.since(now), turn.version))
    }
}

impl Turns {
    pub(super) fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>) -> Self {
        Self { store, clock, entropy: SystemEntropy::default(), queues: Mutex::default() }
    }

    /// Whether the turn of the update `name` has begun within `wait`. With a `priority`, it lasts that long.
    pub(crate) async fn begin(
        &self,
        key: &str,
        name: &[u8],
        priority: Option<Duration>,
        wait: Duration,
    ) -> bool {
        let queue = self.queue(key);
        let now = self.clock.now();
        // A repeated read must not wait for itself.
        let has_turn = queue.current().as_ref().is_some_and(|turn| turn.name == name && now < turn.deadline);
        let next = if has_turn { None } else { self.become_next(&queue, key, wait).await };
        if !has_turn && next.is_none() {
            return false;
        }
        if let Some(length) = priority
            && !self.take_priority(key, name, length, now + wait).await
        {
            return false;
        }
        let deadline = self.clock.now() + priority.unwrap_or(SHORT_TURN);
        let mut current = queue.current();
        if next.is_some() || current.as_ref().is_some_and(|turn| turn.name == name) {
            *current = Some(Turn { name: name.to_vec(), deadline, version: None });
        }
        true
    }

    /// Records what a turn has read, because its write may go to another server.
    pub(crate) fn note_version(&self, key: &str, name: &[u8], version: u64) {
        if let Some(queue) = self.existing_queue(key)
            && let Some(turn) = queue.current().as_mut().filter(|turn| turn.name == name)
        {
            turn.version = Some(version);
        }
    }

    /// Ends the turn of `name` on this server, if it is the current one.
    pub(super) fn end(&self, key: &str, name: &[u8]) {
        if let Some(queue) = self.existing_queue(key)
            && queue.current().take_if(|turn| turn.name == name).is_some()
        {
            queue.ended.notify_one();
        }
    }

    /// Ends the turn of `name`, and its priority.
    pub(crate) async fn give_up(&self, key: &str, name: &[u8]) {
        if let Some(priority) = Priority::of(&*self.store, key) {
            // If this fails, the priority expires.
            let _ = priority.give_up(&*self.store, name).await;
        }
        self.end(key, name);
    }

    /// Waits briefly for the updates that are queued, which a series of lock holders would otherwise starve.
    pub(super) async fn give_way(&self, key: &str) {
        if let Some(queue) = self.existing_queue(key) {
            self.become_next(&queue, key, SHORT_TURN).await;
        }
    }

    /// `None` unless the earlier turns end within `wait`. No later one begins until the guard is dropped.
    async fn become_next<'a>(&self, queue: &'a Queue, key: &str, wait: Duration) -> Option<Next<'a>> {
        tokio::select! {
            biased;
            next = self.wait_until_free(queue, key) => Some(next),
            () = self.clock.sleep(wait) => None,
        }
    }

    async fn wait_until_free<'a>(&self, queue: &'a Queue, key: &str) -> Next<'a> {
        let next = queue.order.lock().await;
        let mut pause = FIRST_PAUSE;
        while let Some((left, _)) = queue.running(self.clock.now()) {
            tokio::select! {
                biased;
                () = queue.ended.notified() => continue,
                () = self.clock.sleep(pause.min(left)) => pause = MAX_PAUSE.min(pause * 2),
            }
            if let Some((_, Some(read))) = queue.running(self.clock.now())
                && has_changed(&*self.store, key, read).await.unwrap_or(false)
            {
                *queue.current() = None;
            }
        }
        next
    }

    /// Whether the turn may begin. If the store fails, it begins without the priority.
    async fn take_priority(&self, key: &str, name: &[u8], length: Duration, until: Timestamp) -> bool {
        let Some(priority) = Priority::of(&*self.store, key) else { return true };
        let begun = self.clock.now();
        loop {
            // The pause comes first, so that one server's queue cannot keep the priority from the other servers.
            let now = self.clock.now();
            let bound = ((length + now.since(begun)) / PAUSE_DIVISOR).clamp(FIRST_PAUSE, MAX_PAUSE);
            self.clock.sleep(bound.mul_f64(self.entropy.chance()).min(until.since(now))).await;
            if priority.try_take(&*self.store, key, name, length).await.unwrap_or(true) {
                return true;
            }
            if self.clock.now() >= until {
                return false;
            }
        }
    }

    fn queue(&self, key: &str) -> Arc<Queue> {
        let mut queues = self.queues();
        if let Some(queue) = queues.get(key) {
            return Arc::clone(queue);
        }
        if queues.len() == queues.capacity() {
            // Before the map grows, drop the queues that have neither a waiter nor a turn.
            let now = self.clock.now();
            queues.retain(|_, queue| Arc::strong_count(queue) > 1 || queue.running(now).is_some());
        }
        Arc::clone(queues.entry(key.to_owned()).or_default())
    }

    fn existing_queue(&self, key: &str) -> Option<Arc<Queue>> {
        self.queues().get(key).cloned()
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, Arc<Queue>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
