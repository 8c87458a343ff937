//! Lets the updates of a key take turns. This only saves work: every write still checks its version.
//!
//! A turn begins with a read. It ends when the key is written, when its client gives it up, or after its time. A turn
//! with a [`Priority`] also delays the updates of other processes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::clock::{Clock, Entropy, SystemEntropy};
use redfence::memory::{Priority, Store, StoreError};
use redfence_proto::Timestamp;
use redfence_proto::memory::priority::{Obstacle, Request};
use tokio::sync::Notify;

use super::versions::has_changed;

/// How long a turn without priority lasts, and how long a lock holder's read waits for turns.
const SHORT_TURN: Duration = Duration::from_millis(250);

/// The bounds of the pause between two requests to the store while a client waits.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The pause before an attempt to take a priority is at most this fraction of its length and the wait so far.
const PAUSE_DIVISOR: u32 = 50;

/// The update that a request belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub(crate) name: &'a [u8],
    /// Whether it renews its priority, and gives it up when its call ends.
    pub(crate) renews: bool,
}

/// The priority that an update asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) length: Duration,
    pub(crate) request: Request,
}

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

    /// Begins the turn of the update `name` within `wait`. With a `priority`, it lasts that long.
    pub(crate) async fn begin(
        &self,
        key: &str,
        name: &[u8],
        priority: Option<Wanted>,
        wait: Duration,
    ) -> Result<(), Obstacle> {
        let queue = self.queue(key);
        let now = self.clock.now();
        // A read must wait neither for its own turn, nor for the updates that wait for its priority.
        let has_turn = queue.current().as_ref().is_some_and(|turn| turn.name == name && now < turn.deadline);
        let is_first =
            has_turn || (priority.is_some() && self.priority_holder(key).await.as_deref() == Some(name));
        let _next = match is_first {
            true => None,
            false => Some(self.become_next(&queue, key, wait).await.ok_or(Obstacle::Update)?),
        };
        if let Some(wanted) = priority {
            self.take_priorities(&[key], name, wanted, now + wait).await?;
        }
        let deadline = self.clock.now() + priority.map_or(SHORT_TURN, |wanted| wanted.length);
        let mut current = queue.current();
        if !has_turn || current.as_ref().is_some_and(|turn| turn.name == name) {
            *current = Some(Turn { name: name.to_vec(), deadline, version: None });
        }
        Ok(())
    }

    /// The name of the update that has the key's priority. `None` also if the store fails.
    pub(crate) async fn priority_holder(&self, key: &str) -> Option<Vec<u8>> {
        Some(Priority::of(&*self.store, key)?.holder(&*self.store).await.ok()??.value)
    }

    /// Makes the priorities of `name`, and its turns on this server, last for `length` from now.
    pub(crate) async fn renew(
        &self,
        keys: &[&str],
        name: &[u8],
        length: Duration,
        max_hold: Duration,
    ) -> Result<(), StoreError> {
        if Priority::renew_all(&*self.store, keys, name, length, max_hold).await? {
            for queue in keys.iter().filter_map(|key| self.existing_queue(key)) {
                if let Some(turn) = queue.current().as_mut().filter(|turn| turn.name == name) {
                    turn.deadline = self.clock.now() + length;
                }
            }
        }
        Ok(())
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
        self.give_up_all(&[key], name).await;
    }

    /// The same for several keys, in one commit.
    pub(super) async fn give_up_all(&self, keys: &[&str], name: &[u8]) {
        let priorities: Vec<_> = keys.iter().filter_map(|key| Priority::of(&*self.store, key)).collect();
        // If this fails, the priorities expire.
        let _ = Priority::give_up_all(&*self.store, &priorities, name).await;
        for key in keys {
            self.end(key, name);
        }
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

    /// Waits until `name` has the priorities of all keys, and none is reserved. If the store fails, the update goes on
    /// without them.
    pub(crate) async fn take_priorities(
        &self,
        keys: &[&str],
        name: &[u8],
        Wanted { length, mut request }: Wanted,
        until: Timestamp,
    ) -> Result<(), Obstacle> {
        if !self.store.capabilities().transactions {
            return Ok(());
        }
        let begun = self.clock.now();
        loop {
            // The pause comes first, so that one server's queue cannot keep the priority from the other servers.
            let now = self.clock.now();
            let bound = ((length + now.since(begun)) / PAUSE_DIVISOR).clamp(FIRST_PAUSE, MAX_PAUSE);
            self.clock.sleep(bound.mul_f64(self.entropy.chance()).min(until.since(now))).await;
            let Ok(Err(obstacle)) = Priority::take_all(&*self.store, keys, name, length).await else {
                return Ok(());
            };
            if request.takes_early(obstacle) {
                let _ = Priority::take_early(&*self.store, keys, name, length).await;
            }
            if self.clock.now() >= until {
                return Err(obstacle);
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
