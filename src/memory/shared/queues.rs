//! Hosts a [`Queue`] for each key that is being updated: wakes its waiters, and holds what they inherit.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use redfence_proto::memory::update::Update;
use redfence_proto::memory::update::queue::{Handover, Limits, Queue, Ticket, Wait};
use tokio::sync::Notify;

use super::Strategy;
use super::lease::KeyLease;
use crate::lock::clock::Clock;
use crate::sync::Mutex;

#[derive(Default)]
pub(super) struct Queues(Mutex<HashMap<String, KeyQueue>>);

struct KeyQueue {
    machine: Queue,
    waiters: BTreeMap<Ticket, (Strategy, Arc<Notify>)>,
    offer: Offer,
}

/// What an update leaves for the next. The machine knows which parts count.
#[derive(Default)]
pub(super) struct Offer {
    pub(super) value: Option<Vec<u8>>,
    pub(super) lease: Option<KeyLease>,
}

/// Dropping it leaves the queue, and passes the turn on.
pub(super) struct QueueEntry<'a> {
    queues: &'a Queues,
    clock: &'a dyn Clock,
    key: &'a str,
    ticket: Ticket,
    called: Arc<Notify>,
}

impl Queues {
    pub(super) fn join<'a>(
        &'a self,
        key: &'a str,
        strategy: Strategy,
        clock: &'a dyn Clock,
    ) -> QueueEntry<'a> {
        let (now, called) = (clock.now(), Arc::default());
        let mut queues = self.0.lock();
        let queue = queues.entry(key.to_owned()).or_insert_with(|| KeyQueue {
            machine: Queue::new(Limits::DEFAULT, now),
            waiters: BTreeMap::new(),
            offer: Offer::default(),
        });
        let ticket = queue.machine.join();
        queue.waiters.insert(ticket, (strategy, Arc::clone(&called)));
        QueueEntry { queues: self, clock, key, ticket, called }
    }
}

impl QueueEntry<'_> {
    fn queue<T>(&self, visit: impl FnOnce(&mut KeyQueue) -> T) -> T {
        visit(self.queues.0.lock().get_mut(self.key).expect("a queue lasts as long as its entries"))
    }

    pub(super) fn is_first(&self) -> bool {
        self.queue(|queue| queue.machine.first() == Some(self.ticket))
    }

    /// The strategy of the update that gets the next turn.
    pub(super) fn next_strategy(&self) -> Option<Strategy> {
        self.queue(|queue| Some(queue.waiters.get(&queue.machine.second()?)?.0))
    }

    /// Waits for the turn. Returns `None` if the update is to proceed without one.
    pub(super) async fn wait(self, timeout: Duration, locks: impl Fn() -> bool) -> Option<Self> {
        let mut now = self.clock.now();
        let deadline = now + timeout;
        loop {
            let locks = locks();
            let until = match self.queue(|queue| queue.machine.wait(self.ticket, locks, now)) {
                Wait::Turn => return Some(self),
                Wait::Until(until) if now < deadline => until.min(deadline),
                Wait::Until(_) | Wait::Leave => return None,
            };
            tokio::select! {
                biased;
                () = self.called.notified() => {}
                // A caller's clock may stand still.
                () = self.clock.sleep(until.since(now)) => now = self.clock.now().max(until),
            }
        }
    }

    /// See [`Queue::begin`].
    pub(super) fn begin(&self, update: &mut Update, accepts_value: bool) -> Offer {
        let now = self.clock.now();
        let (inherited, Offer { value, lease }) = self.queue(|queue| {
            (queue.machine.begin(update, accepts_value, now), std::mem::take(&mut queue.offer))
        });
        Offer { value: value.filter(|_| inherited.value), lease: lease.filter(|_| inherited.lease) }
    }

    /// See [`Queue::advance`]. Returns whether the outcome is decided.
    pub(super) fn advance(
        &self,
        update: &mut Update,
        usable: Handover,
        offer: impl FnOnce(Handover) -> Offer,
    ) -> bool {
        let now = self.clock.now();
        self.queue(|queue| {
            let Some(handover) = queue.machine.advance(update, usable, now) else { return false };
            queue.offer = offer(handover);
            true
        })
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let Some(queue) = queues.get_mut(self.key) else { return };
        queue.machine.leave(self.ticket);
        queue.waiters.remove(&self.ticket);
        let first = queue.machine.first().and_then(|first| queue.waiters.get(&first));
        let called = first.map(|(_, called)| Arc::clone(called));
        let _ended = called.is_none().then(|| queues.remove(self.key));
        // A waker, and the release of a lease that nobody inherited, can run the caller's code.
        drop(queues);
        if let Some(called) = called {
            called.notify_one();
        }
    }
}
