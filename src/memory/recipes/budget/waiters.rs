//! The reservations of this process that wait for a budget.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, oneshot};

use crate::proto::Timestamp;
use crate::sync::Mutex;

/// The budgets that have waiters, by key.
#[derive(Default)]
pub(in super::super) struct Waiters(Mutex<HashMap<String, Weak<SharedPoll>>>);

pub(super) struct SharedPoll {
    /// The waiter that reads the account for all holds this. It guards the time of the latest read.
    pub(super) poller: tokio::sync::Mutex<Timestamp>,
    /// This process has changed the budget.
    pub(super) changed: Notify,
    waiting: Mutex<VecDeque<Waiter>>,
}

struct Waiter {
    amount: u64,
    has_idempotency_key: bool,
    wake: oneshot::Sender<()>,
}

impl Waiters {
    pub(super) fn join(&self, budget: &str, now: Timestamp) -> Arc<SharedPoll> {
        let mut budgets = self.0.lock();
        if let Some(poll) = budgets.get(budget).and_then(Weak::upgrade) {
            return poll;
        }
        if budgets.len() == budgets.capacity() {
            // Before the map grows, drop the budgets whose waiters have all left.
            budgets.retain(|_, poll| poll.strong_count() > 0);
        }
        let poller = tokio::sync::Mutex::new(now);
        let poll = Arc::new(SharedPoll { poller, changed: Notify::new(), waiting: Mutex::default() });
        budgets.insert(budget.to_owned(), Arc::downgrade(&poll));
        poll
    }

    pub(super) fn note_change(&self, budget: &str) {
        if let Some(poll) = self.0.lock().get(budget).and_then(Weak::upgrade) {
            poll.changed.notify_one();
        }
    }
}

impl SharedPoll {
    /// The receiver completes when `amount` seems to be available.
    pub(super) fn wait_for(&self, amount: u64, has_idempotency_key: bool) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.waiting.lock().push_back(Waiter { amount, has_idempotency_key, wake });
        woken
    }

    /// Wakes waiters whose amounts together fit into `available`. One that does not fit holds up no other: it may be
    /// waiting for the settlement of a spender that needs a second reservation first.
    pub(super) fn wake(&self, mut available: u64) {
        let mut waiting = self.waiting.lock();
        for waiter in std::mem::take(&mut *waiting) {
            if waiter.wake.is_closed() {
                continue;
            }
            if waiter.amount > available {
                waiting.push_back(waiter);
            } else if waiter.wake.send(()).is_ok() {
                available -= waiter.amount;
            }
        }
        // Another copy of an idempotent call may have reserved the amount. Only its receipt shows that, so such
        // waiters read theirs in turn, one per poll.
        let next = waiting.iter().position(|waiter| waiter.has_idempotency_key);
        if let Some(waiter) = next.and_then(|index| waiting.remove(index)) {
            let _ = waiter.wake.send(());
        }
    }

    pub(super) fn wake_all(&self) {
        for waiter in self.waiting.lock().drain(..) {
            let _ = waiter.wake.send(());
        }
    }
}
