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
use crate::proto::semaphore::Size;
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
    lines: HashMap<Arc<str>, Line>,
    /// Reused from queues that have ended, so that an uncontended acquisition allocates nothing.
    spare: Vec<LatestError>,
}

#[derive(Debug, Default)]
struct Line {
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
    resource: &'a str,
    ticket: u64,
    /// Resolves when this waiter becomes the first. `None` if the queue was empty.
    pub(super) turn: Option<oneshot::Receiver<()>>,
    pub(super) latest_error: LatestError,
}

impl LocalQueues {
    pub(super) fn is_empty(&self, resource: &str) -> bool {
        !self.0.lock().lines.contains_key(resource)
    }

    /// Adds a waiter to the end of the lock's queue.
    pub(super) fn queue<'a>(&'a self, resource: &'a Arc<str>) -> LocalWaiter<'a> {
        let State { lines, spare } = &mut *self.0.lock();
        let (line, turn) = match lines.entry(Arc::clone(resource)) {
            Entry::Vacant(entry) => (
                entry.insert(Line {
                    latest_error: spare.pop().unwrap_or_else(LatestError::new),
                    ..Line::default()
                }),
                None,
            ),
            Entry::Occupied(entry) => {
                let (line, (call, turn)) = (entry.into_mut(), oneshot::channel());
                line.last += 1;
                line.behind.insert(line.last, call);
                (line, Some(turn))
            }
        };
        LocalWaiter {
            local_queues: self,
            resource,
            ticket: line.last,
            turn,
            latest_error: line.latest_error.clone(),
        }
    }

    /// Offers one free permit to each of the earliest waiters for a semaphore's `queue`. They would
    /// otherwise pass through it one at a time, at several round trips each, however many permits are free.
    pub(super) fn offer(&self, queue: &str, size: Size, permits: impl Iterator<Item = u32>) {
        let state = self.0.lock();
        let waiters = state.lines.get(queue).into_iter().flat_map(|line| line.offers.values());
        for ((_, waiter), permit) in waiters.filter(|(theirs, _)| *theirs == size).zip(permits) {
            // It may not have read its previous offer yet.
            let _ = waiter.try_send(permit);
        }
    }
}

impl LocalWaiter<'_> {
    fn line<T>(&self, visit: impl FnOnce(&mut Line) -> T) -> Option<T> {
        self.local_queues.0.lock().lines.get_mut(self.resource).map(visit)
    }

    pub(super) fn accept_offers(&self, size: Size, offers: mpsc::Sender<u32>) {
        self.line(|line| line.offers.insert(self.ticket, (size, offers)));
    }

    pub(super) fn accept_gate(&self, limits: Limits) -> oneshot::Receiver<Arc<SharedGuard>> {
        let (reader, offer) = oneshot::channel();
        self.line(|line| line.readers.insert(self.ticket, (limits, reader)));
        offer
    }

    /// The readers that follow this one, up to the next waiter of another kind or with other limits.
    pub(super) fn next_readers(&self, most: usize) -> Vec<Reader> {
        let take = |line: &mut Line| {
            let (own, _) = line.readers.remove(&self.ticket)?;
            let next = |ticket| {
                line.readers.get(ticket).filter(|(limits, _)| *limits == own)?;
                line.readers.remove(ticket).map(|(_, reader)| reader)
            };
            Some(line.behind.keys().map_while(next).take(most).collect())
        };
        self.line(take).flatten().unwrap_or_default()
    }

    pub(super) fn holder(&self) -> Option<Lease> {
        self.line(|line| line.holder.clone()).flatten()
    }

    /// Tells the other waiters, if there are any, that this one has acquired the lock.
    pub(super) fn acquired(&self, lease: &Lease, held: impl FnOnce() -> AcquireError) {
        let tell = |line: &mut Line| (!line.behind.is_empty()).then(|| line.holder.replace(lease.clone()));
        if self.line(tell).flatten().is_some() {
            self.latest_error.set(held());
        }
    }
}

impl Drop for LocalWaiter<'_> {
    fn drop(&mut self) {
        let State { lines, spare } = &mut *self.local_queues.0.lock();
        let Some(line) = lines.get_mut(self.resource) else { return };
        line.offers.remove(&self.ticket);
        line.readers.remove(&self.ticket);
        let had_the_turn = line.behind.remove(&self.ticket).is_none();
        if had_the_turn && line.behind.pop_first().is_none() {
            let ended = lines.remove(self.resource).filter(|_| spare.len() < MAX_SPARE);
            spare.extend(ended.map(|line| line.latest_error.cleared()));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn turns_come_in_order_and_a_waiter_that_leaves_is_passed_over() {
        let (local_queues, name) = (LocalQueues::default(), Arc::from("a"));
        let waits =
            |place: &mut LocalWaiter<'_>| place.turn.as_mut().unwrap().try_recv() == Err(TryRecvError::Empty);
        let [a, mut b, c, mut d] = [(); 4].map(|()| local_queues.queue(&name));
        a.latest_error.set(AcquireError::Shutdown);
        drop(c);
        assert!(a.turn.is_none() && waits(&mut b) && waits(&mut d));
        drop(a);
        assert!(!waits(&mut b) && waits(&mut d));
        drop(b);
        assert!(!waits(&mut d) && d.latest_error.get().is_some());
        drop(d);
        assert!(local_queues.is_empty("a") && local_queues.queue(&name).latest_error.get().is_none());
    }
}
