//! Background workloads: many waiters for one lock, a task that takes many locks, and a client with an
//! outdated node list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redfence::lock::clock::Clock;
use redfence::{AcquireError, DistributedLock};
use redfence_testing::marks::Mark;

use crate::world::clock::WorkerClock;
use crate::world::worker::Worker;
use crate::world::{Host, NodeVotes};

/// The results of the background workloads, which survive crashes. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Background(Arc<Mutex<BackgroundState>>);

#[derive(Default)]
struct BackgroundState {
    /// For each worker, how many of its waiters have acquired the lock.
    served: BTreeMap<Host, u32>,
    /// The current waiters, by worker and order of arrival.
    waiting: BTreeSet<(Host, u64)>,
    arrivals: u64,
    /// All nodes have voted, so a client with a shorter list can no longer bootstrap its own cluster.
    bootstrapped: bool,
    marks: BTreeSet<Mark>,
    problems: Vec<String>,
}

/// An entry in `waiting`. It is removed on drop, including by a crash.
struct Ticket {
    background: Background,
    position: (Host, u64),
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.background.state().waiting.remove(&self.position);
    }
}

/// The number of simultaneous waiters that reaches [`Mark::Crowd`].
const MANY_WAITERS: usize = 100;

impl Background {
    fn state(&self) -> MutexGuard<'_, BackgroundState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn served(&self) -> u32 {
        self.state().served.values().sum()
    }

    /// Returns the coverage marks and the errors.
    pub(super) fn report(&self) -> (BTreeSet<Mark>, Vec<String>) {
        let state = self.state();
        (state.marks.clone(), state.problems.clone())
    }

    fn enqueue(&self, host: Host) -> Ticket {
        let mut state = self.state();
        state.arrivals += 1;
        let position = (host, state.arrivals);
        state.waiting.insert(position);
        if state.waiting.len() >= MANY_WAITERS {
            state.marks.insert(Mark::Crowd);
        }
        Ticket { background: self.clone(), position }
    }

    /// Records a grant, and checks that the waiters of one process are served in order of arrival.
    fn record_grant(&self, ticket: &Ticket) {
        let (host, arrival) = ticket.position;
        let mut state = self.state();
        *state.served.entry(host).or_default() += 1;
        let first = state.waiting.range((host, 0)..).next().copied();
        if first != Some(ticket.position) {
            state.problems.push(format!("{host}: waiter {arrival} has overtaken {first:?}"));
        }
    }

    /// Runs `members` tasks that each acquire the lock once, less those that were served before a crash.
    pub(super) async fn run_waiters(self, worker: TaskContext, members: u32) {
        let already_served = self.state().served.get(&worker.host).copied().unwrap_or_default();
        let member = |_| async {
            loop {
                let ticket = self.enqueue(worker.host);
                match worker.locks.acquire("counter-0").await {
                    Ok(guard) => {
                        self.record_grant(&ticket);
                        drop(ticket);
                        worker.clock.switch.wait_until_resumed().await;
                        guard.release().await;
                        return;
                    }
                    // A permanent error has ended the wait. Queue again after a delay.
                    Err(_) => drop(ticket),
                }
                worker.clock.sleep(Duration::from_millis(20)).await;
            }
        };
        let mut all: FuturesUnordered<_> = (already_served..members).map(member).collect();
        while all.next().await.is_some() {}
    }

    /// Runs a client with an outdated node list. It must never get the lock, and should report `Unusable`.
    pub(super) async fn run_outdated_client(self, worker: TaskContext) {
        loop {
            worker.clock.sleep(Duration::from_millis(250)).await;
            let bootstrapped = {
                let mut state = self.state();
                state.bootstrapped |= worker.votes.all_in_one_epoch();
                state.bootstrapped
            };
            if !bootstrapped {
                continue;
            }
            match worker.locks.try_acquire("counter-0").await {
                Ok(guard) => {
                    let text = format!("{}: {} was won with an outdated list", worker.host, guard.resource());
                    self.state().problems.push(text);
                }
                Err(AcquireError::Unusable { .. }) => {
                    self.state().marks.insert(Mark::ListOutdated);
                }
                Err(_) => {}
            }
        }
    }
}

/// Takes `count` locks at once, holds them through an extension, and releases them, until the faults end.
/// Neighbouring workers share one of these locks.
pub(super) async fn run_bulk_locks(
    worker: TaskContext,
    count: u32,
    ttl: Duration,
    is_over: impl Fn() -> bool,
) {
    let Host::Worker(index) = worker.host else { return };
    let first = u32::from(index) * (count - 1);
    while !is_over() {
        let take = |number| worker.locks.lock(format!("bulk-{number}")).auto_extend(true).try_acquire();
        let guards = join_all((first..first + count).map(take)).await;
        worker.clock.sleep(ttl / 2).await;
        join_all(guards.into_iter().flatten().map(|guard| guard.release())).await;
        worker.clock.sleep(ttl).await;
    }
}

/// The parts of a [`Worker`] that a background task needs.
pub(super) struct TaskContext {
    host: Host,
    locks: DistributedLock,
    clock: Arc<WorkerClock>,
    votes: NodeVotes,
}

impl TaskContext {
    pub(super) fn new(worker: &Worker, locks: DistributedLock) -> Self {
        let (clock, votes) = (Arc::clone(&worker.clock), worker.votes.clone());
        Self { host: worker.host, locks, clock, votes }
    }
}
