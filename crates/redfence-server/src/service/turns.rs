//! Lets the updates of a key take turns. This only saves work: every write still checks its version.
//!
//! A turn begins with a read. It ends when the key is written, when its client gives it up, or after its time. A turn
//! with a [`Priority`] also delays the updates of other processes.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::{Clock, Entropy, SystemEntropy};
use redfence::memory::{Priority, Store, StoreError};
use redfence_proto::Timestamp;
use redfence_proto::memory::priority::{Obstacle, Request};

use super::update_queues::{Entry, Position, UpdateQueues, Written};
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
    /// By key. These updates have no lease to pass on.
    pub(crate) queues: UpdateQueues<!>,
}

impl Turns {
    pub(super) fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>) -> Self {
        let queues = UpdateQueues::new(Arc::clone(&clock), false);
        Self { store, clock, entropy: SystemEntropy::default(), queues }
    }

    /// Begins the turn of the update `name` within `wait`. With a `priority`, it lasts that long.
    pub(crate) async fn begin(
        &self,
        key: &str,
        name: &[u8],
        priority: Option<Wanted>,
        wait: Duration,
    ) -> Result<(), Obstacle> {
        self.begin_as_heir(key, name, priority, wait, None).await.map(drop)
    }

    /// The same. Returns the value of the previous turn, if the client `heir_of` wrote it, and it needs no read.
    pub(crate) async fn begin_as_heir(
        &self,
        key: &str,
        name: &[u8],
        priority: Option<Wanted>,
        wait: Duration,
        heir_of: Option<Arc<str>>,
    ) -> Result<Option<Written>, Obstacle> {
        let until = self.clock.now() + wait;
        // A read must wait neither for its own turn, nor for the updates that wait for its priority.
        let has_turn = !self.queues.time_left(key, name).is_zero();
        let is_first =
            has_turn || (priority.is_some() && self.priority_holder(key).await.as_deref() == Some(name));
        let mut entry = None;
        if !is_first {
            // Others can write while an update waits for its priority.
            let heir_of = if priority.is_some() { None } else { heir_of };
            entry = Some(self.become_first(key, heir_of, wait).await.ok_or(Obstacle::Update)?);
        }
        if let Some(wanted) = priority {
            self.take_priorities(&[key], name, wanted, until).await?;
        }
        let length = priority.map_or(SHORT_TURN, |wanted| wanted.length);
        match entry {
            Some(mut entry) => {
                let inherited = entry.begin().value;
                entry.take_turn(name, length, inherited.as_ref().map(|written| written.version));
                return Ok(inherited);
            }
            None if has_turn => self.queues.extend_turn(key, name, length),
            None => self.queues.seize_turn(key, name, length),
        }
        Ok(None)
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
            for key in keys {
                self.queues.extend_turn(key, name, length);
            }
        }
        Ok(())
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
            self.queues.end_turn(key, name);
        }
    }

    /// Waits briefly for the updates that are queued, which a series of lock holders would otherwise starve.
    pub(super) async fn give_way(&self, key: &str) {
        if self.queues.is_in_use(key) {
            self.become_first(key, None, SHORT_TURN).await;
        }
    }

    /// `None` unless the earlier turns end within `wait`. No later one begins while the entry is first.
    async fn become_first<'a>(
        &'a self,
        key: &'a str,
        heir_of: Option<Arc<str>>,
        wait: Duration,
    ) -> Option<Entry<'a, !>> {
        let entry = self.queues.join(key, heir_of);
        tokio::select! {
            biased;
            () = self.wait_until_first(&entry, key) => Some(entry),
            () = self.clock.sleep(wait) => None,
        }
    }

    async fn wait_until_first(&self, entry: &Entry<'_, !>, key: &str) {
        let mut pause = FIRST_PAUSE;
        loop {
            let left = match entry.position() {
                Position::First => return,
                Position::Next { left, .. } => left,
                Position::Behind => {
                    entry.moved().await;
                    continue;
                }
            };
            tokio::select! {
                biased;
                () = entry.moved() => continue,
                () = self.clock.sleep(pause.min(left)) => pause = MAX_PAUSE.min(pause * 2),
            }
            // The turn's write may have gone to another server.
            if let Position::Next { version: Some(read), .. } = entry.position()
                && has_changed(&*self.store, key, read).await.unwrap_or(false)
                && matches!(entry.position(), Position::Next { version, .. } if version == Some(read))
            {
                entry.end_current_turn();
            }
        }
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
}

#[cfg(test)]
mod tests;
