//! Hosts a [`Queue`] for each key that is being updated: wakes its waiters, and holds what they inherit.

use std::collections::{BTreeMap, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use redfence_proto::memory::update::Update;
use redfence_proto::memory::update::queue::{Handover, Limits, Queue, Ticket, Wait};
use tokio::sync::Notify;

use super::Strategy;
use super::lease::KeyLease;
use crate::lock::clock::Clock;
use crate::proto::Timestamp;
use crate::sync::Mutex;

#[derive(Default)]
pub(super) struct UpdateQueues(Mutex<HashMap<String, KeyQueue>>);

struct KeyQueue {
    machine: Queue,
    waiters: BTreeMap<Ticket, (Strategy, Arc<Notify>)>,
    inheritance: Inheritance,
}

/// The value and the lease that an update leaves for the next. The [`Queue`] decides which may be inherited.
#[derive(Default)]
pub(super) struct Inheritance {
    pub(super) value: Option<Vec<u8>>,
    pub(super) lease: Option<KeyLease>,
}

/// An update's position in its key's queue. Dropping it wakes the update that is then first.
pub(super) struct QueueEntry<'a> {
    queues: &'a Arc<UpdateQueues>,
    clock: &'a dyn Clock,
    key: &'a str,
    ticket: Ticket,
    joined_at: Timestamp,
    wakeup: Arc<Notify>,
}

impl UpdateQueues {
    pub(super) fn join<'a>(
        self: &'a Arc<Self>,
        key: &'a str,
        strategy: Strategy,
        clock: &'a dyn Clock,
    ) -> QueueEntry<'a> {
        let now = clock.now();
        let wakeup = Arc::default();
        let mut queues = self.0.lock();
        let queue = queues.entry(key.to_owned()).or_insert_with(|| KeyQueue {
            machine: Queue::new(Limits::DEFAULT, now),
            waiters: BTreeMap::new(),
            inheritance: Inheritance::default(),
        });
        let ticket = queue.machine.join();
        queue.waiters.insert(ticket, (strategy, Arc::clone(&wakeup)));
        QueueEntry { queues: self, clock, key, ticket, joined_at: now, wakeup }
    }
}

impl QueueEntry<'_> {
    fn queue<T>(&self, visit: impl FnOnce(&mut KeyQueue) -> T) -> T {
        visit(self.queues.0.lock().get_mut(self.key).expect("a queue lasts as long as its entries"))
    }

    /// See [`Queue::lock_wait`].
    pub(super) fn lock_wait(&self) -> Option<Duration> {
        let now = self.clock.now();
        self.queue(|queue| queue.machine.lock_wait(self.joined_at, now))
    }

    /// The strategy of the update that is second in the queue.
    pub(super) fn next_strategy(&self) -> Option<Strategy> {
        self.queue(|queue| {
            let second = queue.machine.second()?;
            queue.waiters.get(&second).map(|(strategy, _)| *strategy)
        })
    }

    /// Waits until this entry is first. Returns false if the update must proceed outside the queue.
    pub(super) async fn wait(&self, timeout: Duration, takes_lock: impl Fn() -> bool) -> bool {
        let mut now = self.joined_at;
        let deadline = now + timeout;
        loop {
            let takes_lock = takes_lock();
            let until = match self.queue(|queue| queue.machine.wait(self.ticket, takes_lock, now)) {
                Wait::Turn => return true,
                Wait::Until(until) if now < deadline => until.min(deadline),
                Wait::Until(_) | Wait::Leave => return false,
            };
            // Catch the panic that Tokio raises on a runtime without timers, and leave the queue. An update
            // without conflicts must work on such a runtime.
            let sleep = AssertUnwindSafe(async { self.clock.sleep(until.since(now)).await }).catch_unwind();
            tokio::select! {
                biased;
                () = self.wakeup.notified() => continue,
                slept = sleep => if slept.is_err() { return false },
            }
            // A custom clock may not have advanced during the sleep.
            now = self.clock.now().max(until);
        }
    }

    /// See [`Queue::lock_if_stalled`].
    pub(super) fn lock_if_stalled(&self, update: &mut Update) {
        let now = self.clock.now();
        self.queue(|queue| queue.machine.lock_if_stalled(update, now));
    }

    /// See [`Queue::begin`].
    pub(super) fn begin(&self, update: &mut Update, accepts_value: bool) -> Inheritance {
        let now = self.clock.now();
        let (inherited, mut inheritance) = self.queue(|queue| {
            let inherited = queue.machine.begin(update, accepts_value, now);
            (inherited, std::mem::take(&mut queue.inheritance))
        });
        if !inherited.value {
            inheritance.value = None;
        }
        if !inherited.lease {
            // This releases the lease, and so must happen after the queues are unlocked.
            inheritance.lease = None;
        }
        inheritance
    }

    /// See [`Queue::advance`]. Returns whether the outcome is decided.
    pub(super) fn advance(
        &self,
        update: &mut Update,
        usable: Handover,
        inheritance: impl FnOnce(Handover) -> Inheritance,
    ) -> bool {
        let now = self.clock.now();
        let handover = self.queue(|queue| {
            let handover = queue.machine.advance(update, usable, now)?;
            queue.inheritance = inheritance(handover);
            Some(handover)
        });
        let Some(handover) = handover else { return false };
        // An inherited lease already has the timer of its first handover.
        if handover.lease && !update.has_inherited_lease() {
            self.expire_at(now + Limits::DEFAULT.lease_age);
        }
        true
    }

    /// Releases a lease that no update has inherited by `time`; see [`Queue::expire`]. One timer covers all
    /// handovers of the lease.
    fn expire_at(&self, time: Timestamp) {
        let queues = Arc::clone(self.queues);
        let key = self.key.to_owned();
        let timer = self.clock.sleep(time.since(self.clock.now()));
        tokio::spawn(async move {
            timer.await;
            let take_expired = |queue: &mut KeyQueue| {
                let has_expired = queue.inheritance.lease.is_some() && queue.machine.expire(time);
                if has_expired { queue.inheritance.lease.take() } else { None }
            };
            // The binding keeps the lease until the queues are unlocked.
            let _released = queues.0.lock().get_mut(&key).and_then(take_expired);
        });
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let Some(queue) = queues.get_mut(self.key) else { return };
        queue.machine.leave(self.ticket);
        queue.waiters.remove(&self.ticket);
        let first = queue.machine.first().and_then(|first| queue.waiters.get(&first));
        let wakeup = first.map(|(_, wakeup)| Arc::clone(wakeup));
        let _empty_queue = if wakeup.is_none() { queues.remove(self.key) } else { None };
        // Unlock first: waking a task, or dropping a lease that was not inherited, can run the caller's code.
        drop(queues);
        if let Some(wakeup) = wakeup {
            wakeup.notify_one();
        }
    }
}
