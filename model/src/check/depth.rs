//! Parallel depth-first search, which visits all states with little memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use super::expand::{Expander, Work};
use super::system::System;

/// A discovered state that has not been expanded.
struct Open<Y: System> {
    /// Steps from the start.
    depth: usize,
    /// The action that led to the state; `None` for the initial state.
    action: Option<Y::Action>,
    state: Y::State,
}

/// Pending states for one thread. The path to each is a prefix of `trail`, followed by its own action.
struct Share<Y: System> {
    trail: Vec<Y::Action>,
    open: Vec<Open<Y>>,
}

/// The queue through which busy threads hand pending states to idle ones.
struct Market<Y: System> {
    stall: Mutex<Stall<Y>>,
    changed: Condvar,
    threads: usize,
    /// The number of idle threads for which no batch is queued.
    wanted: AtomicUsize,
}

struct Stall<Y: System> {
    shares: Vec<Share<Y>>,
    waiting: usize,
}

/// Returns a path to a target state, if one is found.
pub(super) fn search<Y: System>(
    work: &Work<'_, Y>,
    threads: usize,
    start: Y::State,
) -> Option<Vec<Y::Action>> {
    let first = Share { trail: Vec::new(), open: vec![Open { depth: 0, action: None, state: start }] };
    let market = Market {
        stall: Mutex::new(Stall { shares: vec![first], waiting: 0 }),
        changed: Condvar::new(),
        threads,
        wanted: AtomicUsize::new(0),
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(|| explore(work, &market))).collect();
        let ends = threads.into_iter().map(|thread| thread.join());
        ends.fold(None, |found, end| found.or(end.unwrap_or_else(|panic| std::panic::resume_unwind(panic))))
    })
}

fn explore<Y: System>(work: &Work<'_, Y>, market: &Market<Y>) -> Option<Vec<Y::Action>> {
    // Wakes the other threads when this one returns or panics.
    let _closed = Closing { work, market };
    let mut expander = Expander::new(work);
    while let Some(Share { mut trail, mut open }) = market.take(work) {
        while !open.is_empty() && !work.is_over() {
            let slots = work.visited.with_room();
            let mut deepest = 0;
            while !expander.is_block_done()
                && let Some(Open { depth, action, state }) = open.pop()
            {
                trail.truncate(depth.saturating_sub(1));
                trail.extend(action);
                deepest = deepest.max(depth);
                let pass = |action, state| open.push(Open { depth: depth + 1, action: Some(action), state });
                if expander.expand(&slots, &state, pass) {
                    expander.note(&slots, depth + 1);
                    trail.extend(open.pop().and_then(|found| found.action));
                    return Some(trail);
                }
                if market.is_wanted() && open.len() > 1 {
                    // Give away the shallowest states, which tend to have the largest subtrees.
                    let rest = open.split_off(open.len() / 2);
                    market.give(Share { trail: trail.clone(), open: std::mem::replace(&mut open, rest) });
                }
            }
            expander.note(&slots, deepest);
        }
    }
    None
}

/// Ends the search when a thread exits, because it found a target, ran out of work or panicked.
struct Closing<'a, Y: System> {
    work: &'a Work<'a, Y>,
    market: &'a Market<Y>,
}

impl<Y: System> Drop for Closing<'_, Y> {
    fn drop(&mut self) {
        // Hold the lock, so that no thread is between its check of `over` and its wait.
        let _stall = self.market.lock();
        self.work.over.store(true, Ordering::Relaxed);
        self.market.changed.notify_all();
    }
}

impl<Y: System> Market<Y> {
    fn lock(&self) -> MutexGuard<'_, Stall<Y>> {
        self.stall.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) > 0
    }

    fn give(&self, share: Share<Y>) {
        let mut stall = self.lock();
        stall.shares.push(share);
        self.count(&stall);
        self.changed.notify_one();
    }

    /// Waits for a batch; `None` when the search is over.
    fn take(&self, work: &Work<'_, Y>) -> Option<Share<Y>> {
        let mut stall = self.lock();
        stall.waiting += 1;
        while !work.is_over() && stall.waiting < self.threads + stall.shares.len() {
            if let Some(share) = stall.shares.pop() {
                stall.waiting -= 1;
                self.count(&stall);
                return Some(share);
            }
            self.count(&stall);
            stall = self.changed.wait(stall).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    fn count(&self, stall: &Stall<Y>) {
        self.wanted.store(stall.waiting.saturating_sub(stall.shares.len()), Ordering::Relaxed);
    }
}
