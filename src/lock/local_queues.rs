//! Orders the waiters of one process for each lock. Only the first asks the nodes, so the load on the
//! nodes does not depend on how many tasks wait.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::shared_guard::SharedGuard;
use crate::backend::LatestError;
use crate::lease::Lease;
use crate::lease::error::AcquireError;
use crate::proto::primitives::semaphore::Size;
use crate::sync::Mutex;

const MAX_SPARE: usize = 1024;

/// A reader's TTL and maximum hold at the gate. Either can end the lease for all that share it.
type Limits = (Duration, Option<Duration>);

/// Gives a waiting reader the gate.
type Reader = oneshot::Sender<Arc<SharedGuard>>;

#[derive(Debug, Default)]
pub(super) struct LocalQueues(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    queues: HashMap<Arc<str>, Queue>,
    /// Reused from queues that have ended, so that an uncontended acquisition allocates nothing.
    spare: Vec<LatestError>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The latest ticket.
    last: u64,
    /// All waiters but the first, by ticket. Dropping a sender wakes its waiter.
    behind: BTreeMap<u64, oneshot::Sender<()>>,
    /// Those that wait for a semaphore of this size.
    offers: BTreeMap<u64, (Size, mpsc::Sender<u32>)>,
    /// Those that wait as readers of a read-write lock.
    readers: BTreeMap<u64, (Limits, Reader)>,
    /// The first waiter's latest error, which the others report too.
    latest_error: LatestError,
    /// The lease of the last waiter that acquired the lock.
    holder: Option<Lease>,
}

/// One task's position in a queue. Dropping it leaves the queue, and wakes the next task if this was the
/// first.
pub(super) struct LocalWaiter<'a> {
    local_queues: &'a LocalQueues,
    lock_name: &'a str,
    ticket: u64,
    /// Resolves when this waiter becomes the first. `None` if the queue was empty.
    pub(super) until_first: Option<oneshot::Receiver<()>>,
    pub(super) latest_error: LatestError,
}

impl LocalQueues {
    pub(super) fn is_empty(&self, lock_name: &str) -> bool {
        !self.0.lock().queues.contains_key(lock_name)
    }

    /// Adds a waiter to the end of the lock's queue.
    pub(super) fn queue<'a>(&'a self, lock_name: &'a Arc<str>) -> LocalWaiter<'a> {
        let State { queues, spare } = &mut *self.0.lock();
        let (queue, until_first) = match queues.entry(Arc::clone(lock_name)) {
            Entry::Vacant(entry) => (
                entry.insert(Queue {
                    latest_error: spare.pop().unwrap_or_else(LatestError::new),
                    ..Queue::default()
                }),
                None,
            ),
            Entry::Occupied(entry) => {
                let queue = entry.into_mut();
                let (wake, until_first) = oneshot::channel();
                queue.last += 1;
                queue.behind.insert(queue.last, wake);
                (queue, Some(until_first))
            }
        };
        LocalWaiter {
            local_queues: self,
            lock_name,
            ticket: queue.last,
            until_first,
            latest_error: queue.latest_error.clone(),
        }
    }

    /// Offers one free permit to each of the earliest waiters for a semaphore's `queue`. They would
    /// otherwise pass through it one at a time, at several round trips each, however many permits are free.
    pub(super) fn offer(&self, queue: &str, size: Size, permits: impl Iterator<Item = u32>) {
        let state = self.0.lock();
        let waiters = state.queues.get(queue).into_iter().flat_map(|queue| queue.offers.values());
        for ((_, waiter), permit) in waiters.filter(|(theirs, _)| *theirs == size).zip(permits) {
            // Ignore a full channel: the waiter has not read its previous offer yet.
            let _ = waiter.try_send(permit);
        }
    }
}

impl LocalWaiter<'_> {
    fn queue<T>(&self, visit: impl FnOnce(&mut Queue) -> T) -> Option<T> {
        self.local_queues.0.lock().queues.get_mut(self.lock_name).map(visit)
    }

    pub(super) fn accept_offers(&self, size: Size, offers: mpsc::Sender<u32>) {
        self.queue(|queue| queue.offers.insert(self.ticket, (size, offers)));
    }

    pub(super) fn accept_gate(&self, limits: Limits) -> oneshot::Receiver<Arc<SharedGuard>> {
        let (reader, offer) = oneshot::channel();
        self.queue(|queue| queue.readers.insert(self.ticket, (limits, reader)));
        offer
    }

    /// The readers that follow this one, up to the next waiter of another kind or with other limits.
    pub(super) fn next_readers(&self, max_readers: usize) -> Vec<Reader> {
        let take = |queue: &mut Queue| {
            let (own, _) = queue.readers.remove(&self.ticket)?;
            let next = |ticket| {
                queue.readers.get(ticket).filter(|(limits, _)| *limits == own)?;
                queue.readers.remove(ticket).map(|(_, reader)| reader)
            };
            Some(queue.behind.keys().map_while(next).take(max_readers).collect())
        };
        self.queue(take).flatten().unwrap_or_default()
    }

    pub(super) fn holder(&self) -> Option<Lease> {
        self.queue(|queue| queue.holder.clone()).flatten()
    }

    /// Tells the other waiters, if there are any, that this one has acquired the lock.
    pub(super) fn acquired(&self, lease: &Lease, held: impl FnOnce() -> AcquireError) {
        let set_holder =
            |queue: &mut Queue| (!queue.behind.is_empty()).then(|| queue.holder.replace(lease.clone()));
        if self.queue(set_holder).flatten().is_some() {
            self.latest_error.set(held());
        }
    }
}

impl Drop for LocalWaiter<'_> {
    fn drop(&mut self) {
        let State { queues, spare } = &mut *self.local_queues.0.lock();
        let Some(queue) = queues.get_mut(self.lock_name) else { return };
        queue.offers.remove(&self.ticket);
        queue.readers.remove(&self.ticket);
        let was_first = queue.behind.remove(&self.ticket).is_none();
        if was_first && queue.behind.pop_first().is_none() {
            let ended = queues.remove(self.lock_name);
            if spare.len() < MAX_SPARE {
                spare.extend(ended.map(|queue| queue.latest_error.cleared()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn waiters_advance_in_order_and_one_that_leaves_is_skipped() {
        let (local_queues, name) = (LocalQueues::default(), Arc::from("a"));
        let waits = |waiter: &mut LocalWaiter<'_>| {
            waiter.until_first.as_mut().unwrap().try_recv() == Err(TryRecvError::Empty)
        };
        let [a, mut b, c, mut d] = [(); 4].map(|()| local_queues.queue(&name));
        a.latest_error.set(AcquireError::Shutdown);
        drop(c);
        assert!(a.until_first.is_none() && waits(&mut b) && waits(&mut d));
        drop(a);
        assert!(!waits(&mut b) && waits(&mut d));
        drop(b);
        assert!(!waits(&mut d) && d.latest_error.get().is_some());
        drop(d);
        assert!(local_queues.is_empty("a") && local_queues.queue(&name).latest_error.get().is_none());
    }
}
