//! Hosts the protocol's [`Queue`] for updates whose functions run in clients.
//!
//! An update waits within one request, as an [`Entry`]. It then has its *turn*, which spans its further requests. The
//! server follows the update's steps with an [`Update`] of its own, from which the queue decides what the next inherits.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redfence::lock::clock::Clock;
use redfence::sync::Mutex;
use redfence_proto::Timestamp;
use redfence_proto::memory::update::queue::{Handover, Limits, Queue, Ticket, Wait};
use redfence_proto::memory::update::{Bounds, Event, Step, Update};
use tokio::sync::Notify;

/// A queue that has written nothing for this long no longer keeps its locked updates from the lock's own wait list.
/// Its holder is slow then, or has written through another server.
const STALL: Duration = Duration::from_millis(10);

/// The queues of one kind of update, by name. `L` is the lease that they pass on; dropping one must release it.
pub(crate) struct UpdateQueues<L> {
    clock: Arc<dyn Clock>,
    /// Whether the updates begin with the lock.
    locks: bool,
    queues: Mutex<HashMap<String, KeyQueue<L>>>,
}

struct KeyQueue<L> {
    machine: Queue,
    /// All entries of `machine` but that of `turn`.
    waiters: BTreeMap<Ticket, Waiter>,
    turn: Option<Turn>,
    inheritance: Inheritance<L>,
    /// Whether one of its turns has ended without this server, so that waiting for the next would waste time.
    is_bypassed: bool,
}

struct Waiter {
    /// The client from whose writes it accepts a value.
    heir_of: Option<Arc<str>>,
    /// Whether it no longer waits for a queue that has stalled.
    has_moved_on: bool,
    wakeup: Arc<Notify>,
}

struct Turn {
    name: Vec<u8>,
    deadline: Timestamp,
    /// The version that it has read or inherited.
    version: Option<u64>,
    /// `None` if it did not come through the queue. It then passes nothing on.
    queued: Option<(Ticket, Update)>,
}

/// A value that a client has written.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) client: Arc<str>,
    pub(crate) version: u64,
    pub(crate) value: Vec<u8>,
}

/// What an update leaves for the next.
pub(crate) struct Inheritance<L> {
    pub(crate) value: Option<Written>,
    pub(crate) lease: Option<L>,
}

impl<L> Default for Inheritance<L> {
    fn default() -> Self {
        Self { value: None, lease: None }
    }
}

/// An update that waits. Dropping it leaves the queue, unless it has taken its turn.
pub(crate) struct Entry<'a, L> {
    queues: &'a UpdateQueues<L>,
    queue_name: &'a str,
    ticket: Ticket,
    wakeup: Arc<Notify>,
    /// `None` until it is first.
    update: Option<Update>,
}

/// Where an [`Entry`] stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Position {
    First,
    /// Only a turn is ahead of it, which has this time left, and has read this version.
    Next {
        left: Duration,
        version: Option<u64>,
    },
    Behind,
}

impl<L> KeyQueue<L> {
    fn new(now: Timestamp) -> Self {
        let machine = Queue::new(Limits { stall: STALL, ..Limits::DEFAULT }, now);
        Self {
            machine,
            waiters: BTreeMap::new(),
            turn: None,
            inheritance: Inheritance::default(),
            is_bypassed: false,
        }
    }

    fn is_in_use(&self, now: Timestamp) -> bool {
        !self.waiters.is_empty() || self.turn.as_ref().is_some_and(|turn| now < turn.deadline)
    }

    fn turn_of(&mut self, name: &[u8]) -> Option<&mut Turn> {
        self.turn.as_mut().filter(|turn| turn.name == name)
    }

    fn end_turn(&mut self) {
        let Some(turn) = self.turn.take() else { return };
        if let Some((ticket, _)) = turn.queued {
            self.machine.leave(ticket);
        }
        if let Some(next) = self.waiters.values().next() {
            next.wakeup.notify_one();
        }
    }

    /// Passes an event to the update of a turn, if that is at a step which `fits` it.
    fn handle(&mut self, name: &[u8], fits: fn(Step) -> bool, event: Event, now: Timestamp) {
        if let Some(Turn { name: current, queued: Some((_, update)), .. }) = &mut self.turn
            && current == name
            && fits(update.step())
        {
            update.handle(event);
            self.machine.advance(update, Handover::default(), now);
        }
    }

    fn wake_after(&self, ticket: Ticket) {
        if let Some((_, waiter)) = self.waiters.range(ticket..).find(|(other, _)| **other != ticket) {
            waiter.wakeup.notify_one();
        }
    }
}

impl Turn {
    fn is_writing(&self) -> bool {
        self.queued.as_ref().is_some_and(|(_, update)| is_write(update.step()))
    }
}

fn is_write(step: Step) -> bool {
    matches!(step, Step::Write { .. })
}

impl<L> UpdateQueues<L> {
    pub(crate) fn new(clock: Arc<dyn Clock>, locks: bool) -> Self {
        Self { clock, locks, queues: Mutex::default() }
    }

    /// Appends an update, which accepts the values of the client `heir_of`.
    pub(crate) fn join<'a>(&'a self, queue_name: &'a str, heir_of: Option<Arc<str>>) -> Entry<'a, L> {
        let wakeup = Arc::<Notify>::default();
        let waiter = Waiter { heir_of, has_moved_on: false, wakeup: Arc::clone(&wakeup) };
        let ticket = self.visit_or_create(queue_name, |queue, _| {
            let ticket = queue.machine.join();
            queue.waiters.insert(ticket, waiter);
            ticket
        });
        Entry { queues: self, queue_name, ticket, wakeup, update: None }
    }

    /// Whether an update waits in this queue, or has its turn.
    pub(crate) fn is_in_use(&self, queue_name: &str) -> bool {
        self.visit(queue_name, |queue, now| queue.is_in_use(now)).unwrap_or(false)
    }

    /// The time that the turn of `name` has left, which is zero if it has none.
    pub(crate) fn time_left(&self, queue_name: &str, name: &[u8]) -> Duration {
        let left = self.visit(queue_name, |queue, now| Some(queue.turn_of(name)?.deadline.since(now)));
        left.flatten().unwrap_or_default()
    }

    /// Gives `name` a turn ahead of the queue.
    pub(crate) fn seize_turn(&self, queue_name: &str, name: &[u8], length: Duration) {
        self.visit_or_create(queue_name, |queue, now| {
            queue.end_turn();
            queue.turn =
                Some(Turn { name: name.to_vec(), deadline: now + length, version: None, queued: None });
        });
    }

    /// Makes the turn of `name` last for `length` from now.
    pub(crate) fn extend_turn(&self, queue_name: &str, name: &[u8], length: Duration) {
        self.visit(queue_name, |queue, now| {
            if let Some(turn) = queue.turn_of(name) {
                turn.deadline = now + length;
            }
        });
    }

    /// Records what the turn of `name` has read.
    pub(crate) fn note_read(&self, queue_name: &str, name: &[u8], version: u64) {
        self.visit(queue_name, |queue, now| {
            if let Some(turn) = queue.turn_of(name) {
                turn.version = Some(version);
            }
            queue.handle(name, |step| step == Step::Read, Event::Version(version), now);
        });
    }

    /// Precedes the write of a turn. An update that joins later does not inherit its value.
    pub(crate) fn note_write(&self, queue_name: &str, name: &[u8], expected: u64) {
        self.visit(queue_name, |queue, now| {
            // The read may have gone to another server.
            queue.handle(name, |step| step == Step::Read, Event::Version(expected), now);
            queue.handle(name, |step| step == Step::Compute, Event::Computed, now);
        });
    }

    /// Records that the write of a turn has met this other version.
    pub(crate) fn note_conflict(&self, queue_name: &str, name: &[u8], version: u64) {
        self.visit(queue_name, |queue, now| queue.handle(name, is_write, Event::Version(version), now));
    }

    /// Whether the write of `name` has begun, and its turn has not ended.
    pub(crate) fn is_writing(&self, queue_name: &str, name: &[u8]) -> bool {
        self.visit(queue_name, |queue, _| queue.turn_of(name).is_some_and(|turn| turn.is_writing()))
            == Some(true)
    }

    /// Whether an update waits in this queue.
    pub(crate) fn has_waiters(&self, queue_name: &str) -> bool {
        self.visit(queue_name, |queue, _| !queue.waiters.is_empty()).unwrap_or(false)
    }

    /// Records that `client` has written this version in the turn of `name`, and leaves the next update what it may
    /// inherit. The turn ends if the lease is passed on. Otherwise the lease is dropped, and the caller ends the turn.
    pub(crate) fn pass_on(
        &self,
        queue_name: &str,
        name: &[u8],
        client: &Arc<str>,
        version: u64,
        value: Option<&[u8]>,
        lease: Option<L>,
    ) {
        self.visit(queue_name, |queue, now| {
            let Some(Turn { name: current, queued: Some((_, update)), .. }) = &mut queue.turn else { return };
            if current != name || !is_write(update.step()) {
                return;
            }
            let has_heir =
                queue.waiters.values().next().is_some_and(|next| next.heir_of.as_ref() == Some(client));
            let usable = Handover { value: has_heir && value.is_some(), lease: lease.is_some() };
            update.handle(Event::Applied(version));
            let handover = queue.machine.advance(update, usable, now).unwrap_or_default();
            if let Some(value) = value
                && handover.value
            {
                queue.inheritance.value =
                    Some(Written { client: Arc::clone(client), version, value: value.to_vec() });
            }
            if handover.lease {
                queue.inheritance.lease = lease;
                queue.end_turn();
            }
        });
    }

    /// Ends the turn of `name`, if it is the current one.
    pub(crate) fn end_turn(&self, queue_name: &str, name: &[u8]) {
        self.visit(queue_name, |queue, _| {
            if queue.turn_of(name).is_some() {
                queue.end_turn();
            }
        });
    }

    /// `None` if there is no such queue. One that is empty afterwards is dropped, with what nobody has inherited.
    fn visit<T>(&self, queue_name: &str, visit: impl FnOnce(&mut KeyQueue<L>, Timestamp) -> T) -> Option<T> {
        let mut queues = self.queues();
        let queue = queues.get_mut(queue_name)?;
        let result = visit(queue, self.clock.now());
        if queue.waiters.is_empty() && queue.turn.is_none() {
            queues.remove(queue_name);
        }
        Some(result)
    }

    fn visit_or_create<T>(
        &self,
        queue_name: &str,
        visit: impl FnOnce(&mut KeyQueue<L>, Timestamp) -> T,
    ) -> T {
        let mut queues = self.queues();
        let now = self.clock.now();
        if let Some(queue) = queues.get_mut(queue_name) {
            return visit(queue, now);
        }
        if queues.len() == queues.capacity() {
            // Before the map grows, drop the queues of abandoned turns.
            queues.retain(|_, queue| queue.is_in_use(now));
        }
        visit(queues.entry(queue_name.to_owned()).or_insert_with(|| KeyQueue::new(now)), now)
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, KeyQueue<L>>> {
        self.queues.lock()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.queues().len()
    }
}

impl<L> Entry<'_, L> {
    fn visit<T>(&self, visit: impl FnOnce(&mut KeyQueue<L>, Timestamp) -> T) -> T {
        self.queues.visit(self.queue_name, visit).expect("a queue lasts as long as its entries")
    }

    /// Ends the current turn first, if its time is over.
    pub(crate) fn position(&self) -> Position {
        self.visit(|queue, now| {
            if queue.turn.as_ref().is_some_and(|turn| turn.deadline <= now) {
                queue.end_turn();
            }
            let ahead = queue.turn.as_ref().is_some_and(|turn| turn.queued.is_some());
            let next = if ahead { queue.machine.second() } else { queue.machine.first() };
            match &queue.turn {
                _ if next != Some(self.ticket) => Position::Behind,
                None => Position::First,
                Some(turn) => Position::Next { left: turn.deadline.since(now), version: turn.version },
            }
        })
    }

    /// Completes when the [`position`](Self::position) may have changed, except by the passing of time.
    pub(crate) async fn moved(&self) {
        self.wakeup.notified().await;
    }

    /// Ends the current turn, whose update is known to have ended at another server.
    pub(crate) fn end_current_turn(&self) {
        self.visit(|queue, _| {
            queue.is_bypassed |= queue.turn.is_some();
            queue.end_turn();
        });
    }

    /// Waits until this entry is first, or the queue has stalled. The entries of a stalled queue return in order.
    ///
    /// It does not wait if the turn ahead may have ended unseen: if that is all that is ahead and its write has not
    /// arrived, or if an earlier turn has ended so.
    pub(crate) async fn wait_unless_stalled(&self) {
        let may_have_ended = self.visit(|queue, _| {
            let is_alone = queue.waiters.len() == 1;
            queue.is_bypassed || (is_alone && queue.turn.as_ref().is_some_and(|turn| !turn.is_writing()))
        });
        if may_have_ended {
            return;
        }
        while self.position() != Position::First {
            let pause = self.visit(|queue, now| {
                if queue
                    .waiters
                    .range(..self.ticket)
                    .next_back()
                    .is_some_and(|(_, ahead)| !ahead.has_moved_on)
                {
                    return None;
                }
                // An update that waited for the lock only here would lose its place among the lock's other waiters.
                match queue.machine.wait(self.ticket, false, now) {
                    Wait::Until(until) => Some(until.since(now)),
                    Wait::Turn | Wait::Leave => Some(Duration::ZERO),
                }
            });
            match pause {
                None => self.moved().await,
                Some(Duration::ZERO) => return,
                Some(pause) => tokio::select! {
                    biased;
                    () = self.moved() => {}
                    () = self.queues.clock.sleep(pause) => {}
                },
            }
        }
    }

    /// Lets the next entry return from [`wait_unless_stalled`](Self::wait_unless_stalled). This one keeps its place.
    pub(crate) fn move_on(&self) {
        self.visit(|queue, _| {
            if let Some(waiter) = queue.waiters.get_mut(&self.ticket) {
                waiter.has_moved_on = true;
            }
            queue.wake_after(self.ticket);
        });
    }

    /// Starts the update of an entry that is [first](Position::First), and returns what it inherits. Later calls
    /// return nothing.
    pub(crate) fn begin(&mut self) -> Inheritance<L> {
        if self.update.is_some() {
            return Inheritance::default();
        }
        // The client decides about retries, so only the lock matters here.
        let lock_after = self.queues.locks.then_some(0);
        let mut update = Update::new(Bounds { attempts: u32::MAX, resends: 0, lock_after, window: 0 });
        let inheritance = self.visit(|queue, now| {
            let Inheritance { value, lease } = std::mem::take(&mut queue.inheritance);
            let heir_of = queue.waiters.get(&self.ticket).and_then(|waiter| waiter.heir_of.as_ref());
            let accepts_value = value.as_ref().is_some_and(|written| Some(&written.client) == heir_of);
            let inherited = queue.machine.begin(&mut update, accepts_value, now);
            queue.machine.advance(&mut update, Handover::default(), now);
            Inheritance {
                value: if inherited.value { value } else { None },
                lease: if inherited.lease { lease } else { None },
            }
        });
        self.update = Some(update);
        inheritance
    }

    /// Gives an update that has [begun](Self::begin) its turn, with the `version` that it has inherited. A locked one
    /// holds the lock by now.
    pub(crate) fn take_turn(mut self, name: &[u8], length: Duration, version: Option<u64>) {
        let update = self.update.take().expect("an update begins before its turn");
        self.visit(|queue, now| {
            queue.waiters.remove(&self.ticket);
            queue.wake_after(self.ticket);
            let queued = Some((self.ticket, update));
            queue.turn = Some(Turn { name: name.to_vec(), deadline: now + length, version, queued });
            queue.handle(name, |step| step == Step::Acquire, Event::Acquired(None), now);
        });
    }
}

impl<L> Drop for Entry<'_, L> {
    fn drop(&mut self) {
        self.queues.visit(self.queue_name, |queue, _| {
            if queue.waiters.remove(&self.ticket).is_some() {
                queue.machine.leave(self.ticket);
                queue.wake_after(self.ticket);
            }
        });
    }
}

#[cfg(test)]
mod tests;
