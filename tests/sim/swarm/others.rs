//! Who else is there beside the counting: a crowd that wants the same lock, a task that takes many locks,
//! and a program that does not know all nodes.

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
use crate::world::{Host, Votes};

/// What the crowd and the others tell; kept across crashes. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Others(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    /// Members of each worker's crowd that have had the lock.
    served: BTreeMap<Host, u32>,
    /// Members that wait, by worker, in the order in which they came.
    waiting: BTreeSet<(Host, u64)>,
    came: u64,
    /// All nodes have voted once: whoever knows too few of them starts no cluster of his own.
    started: bool,
    marks: BTreeSet<Mark>,
    problems: Vec<String>,
}

/// A place among those who wait. Gives it up when it is dropped, also by a crash.
struct Ticket {
    others: Others,
    place: (Host, u64),
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.others.inner().waiting.remove(&self.place);
    }
}

/// So many at once are a crowd.
const CROWD: usize = 100;

impl Others {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn served(&self) -> u32 {
        self.inner().served.values().sum()
    }

    /// What was met, and what was wrong.
    pub(super) fn report(&self) -> (BTreeSet<Mark>, Vec<String>) {
        let inner = self.inner();
        (inner.marks.clone(), inner.problems.clone())
    }

    fn wait(&self, host: Host) -> Ticket {
        let mut inner = self.inner();
        inner.came += 1;
        let place = (host, inner.came);
        inner.waiting.insert(place);
        if inner.waiting.len() >= CROWD {
            inner.marks.insert(Mark::Crowd);
        }
        Ticket { others: self.clone(), place }
    }

    /// Waiters of one process stand in line: nobody is overtaken.
    fn serve(&self, ticket: &Ticket) {
        let (host, came) = ticket.place;
        let mut inner = self.inner();
        *inner.served.entry(host).or_default() += 1;
        let first = inner.waiting.range((host, 0)..).next().copied();
        if first != Some(ticket.place) {
            inner.problems.push(format!("{host}: waiter {came} has overtaken {first:?}"));
        }
    }

    /// Lets `members` tasks take the lock once each, if they have not had it before a crash.
    pub(super) async fn crowd(self, worker: Lent, members: u32) {
        let had = self.inner().served.get(&worker.host).copied().unwrap_or_default();
        let member = |_| async {
            loop {
                let ticket = self.wait(worker.host);
                match worker.locks.acquire("counter-0").await {
                    Ok(guard) => {
                        self.serve(&ticket);
                        drop(ticket);
                        worker.clock.switch.pass().await;
                        guard.release().await;
                        return;
                    }
                    // Nothing that waiting helps against.
                    Err(_) => drop(ticket),
                }
                worker.clock.sleep(Duration::from_millis(20)).await;
            }
        };
        let mut all: FuturesUnordered<_> = (had..members).map(member).collect();
        while all.next().await.is_some() {}
    }

    /// A program with an outdated list of nodes: it must never get the lock, and must hear why.
    pub(super) async fn outdated(self, worker: Lent) {
        loop {
            worker.clock.sleep(Duration::from_millis(250)).await;
            let started = {
                let mut inner = self.inner();
                inner.started |= worker.votes.are_united();
                inner.started
            };
            if !started {
                continue;
            }
            match worker.locks.try_acquire("counter-0").await {
                Ok(guard) => {
                    let text = format!("{}: {} was won with an outdated list", worker.host, guard.resource());
                    self.inner().problems.push(text);
                }
                Err(AcquireError::Unusable { .. }) => {
                    self.inner().marks.insert(Mark::ListOutdated);
                }
                Err(_) => {}
            }
        }
    }
}

/// Takes `count` locks at once, holds them through an extension, and releases them, until the faults end.
/// Neighbouring workers share one of these locks.
pub(super) async fn bulk(worker: Lent, count: u32, ttl: Duration, is_over: impl Fn() -> bool) {
    let Host::Worker(index) = worker.host else { return };
    let first = u32::from(index) * (count - 1);
    while !is_over() {
        let take = |number| worker.locks.lock(&format!("bulk-{number}")).auto_extend(true).try_acquire();
        let guards = join_all((first..first + count).map(take)).await;
        worker.clock.sleep(ttl / 2).await;
        join_all(guards.into_iter().flatten().map(|guard| guard.release())).await;
        worker.clock.sleep(ttl).await;
    }
}

/// What a task beside the worker's own is given.
pub(super) struct Lent {
    host: Host,
    locks: DistributedLock,
    clock: Arc<WorkerClock>,
    votes: Votes,
}

impl Lent {
    pub(super) fn new(worker: &Worker, locks: DistributedLock) -> Self {
        let (clock, votes) = (Arc::clone(&worker.clock), worker.votes.clone());
        Self { host: worker.host, locks, clock, votes }
    }
}
