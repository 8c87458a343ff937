//! Parallel depth-first search, which visits all states with little memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use super::expand::{Expander, SearchContext};
use super::system::System;

/// A discovered state that has not been expanded.
struct PendingState<Y: System> {
    /// Steps from the start.
    depth: usize,
    /// The action that led to the state; `None` for the initial state.
    action: Option<Y::Action>,
    state: Y::State,
}

/// Pending states for one thread. The path to each is a prefix of `trail`, followed by its own action.
struct Batch<Y: System> {
    trail: Vec<Y::Action>,
    pending: Vec<PendingState<Y>>,
}

/// The queue through which busy threads hand pending states to idle ones.
struct WorkQueue<Y: System> {
    inner: Mutex<QueueState<Y>>,
    changed: Condvar,
    threads: usize,
    /// The number of idle threads for which no batch is queued.
    demand: AtomicUsize,
}

struct QueueState<Y: System> {
    batches: Vec<Batch<Y>>,
    waiting: usize,
}

/// Returns a path to a target state, if one is found.
pub(super) fn search<Y: System>(
    context: &SearchContext<'_, Y>,
    threads: usize,
    start: Y::State,
) -> Option<Vec<Y::Action>> {
    let first =
        Batch { trail: Vec::new(), pending: vec![PendingState { depth: 0, action: None, state: start }] };
    let queue = WorkQueue {
        inner: Mutex::new(QueueState { batches: vec![first], waiting: 0 }),
        changed: Condvar::new(),
        threads,
        demand: AtomicUsize::new(0),
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(|| explore(context, &queue))).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results.fold(None, |found, result| {
            found.or(result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    })
}

fn explore<Y: System>(context: &SearchContext<'_, Y>, queue: &WorkQueue<Y>) -> Option<Vec<Y::Action>> {
    // Wakes the other threads when this one returns or panics.
    let _stop = StopOnExit { context, queue };
    let mut expander = Expander::new(context);
    while let Some(Batch { mut trail, mut pending }) = queue.take(context) {
        while !pending.is_empty() && !context.is_over() {
            let slots = context.visited.lock_for_inserts();
            let mut deepest = 0;
            while !expander.is_block_done()
                && let Some(PendingState { depth, action, state }) = pending.pop()
            {
                trail.truncate(depth.saturating_sub(1));
                trail.extend(action);
                deepest = deepest.max(depth);
                let emit = |action, state| {
                    pending.push(PendingState { depth: depth + 1, action: Some(action), state })
                };
                if expander.expand(&slots, &state, emit) {
                    expander.publish_counts(&slots, depth + 1);
                    trail.extend(pending.pop().and_then(|found| found.action));
                    return Some(trail);
                }
                if queue.has_demand() && pending.len() > 1 {
                    // Give away the shallowest states, which tend to have the largest subtrees.
                    let rest = pending.split_off(pending.len() / 2);
                    queue
                        .push(Batch { trail: trail.clone(), pending: std::mem::replace(&mut pending, rest) });
                }
            }
            expander.publish_counts(&slots, deepest);
        }
    }
    None
}

/// Ends the search when a thread exits, because it found a target, ran out of work or panicked.
struct StopOnExit<'a, Y: System> {
    context: &'a SearchContext<'a, Y>,
    queue: &'a WorkQueue<Y>,
}

impl<Y: System> Drop for StopOnExit<'_, Y> {
    fn drop(&mut self) {
        // Hold the lock, so that no thread is between its check of `over` and its wait.
        let _guard = self.queue.lock();
        self.context.over.store(true, Ordering::Relaxed);
        self.queue.changed.notify_all();
    }
}

impl<Y: System> WorkQueue<Y> {
    fn lock(&self) -> MutexGuard<'_, QueueState<Y>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_demand(&self) -> bool {
        self.demand.load(Ordering::Relaxed) > 0
    }

    fn push(&self, batch: Batch<Y>) {
        let mut inner = self.lock();
        inner.batches.push(batch);
        self.update_demand(&inner);
        self.changed.notify_one();
    }

    /// Waits for a batch; `None` when the search is over.
    fn take(&self, context: &SearchContext<'_, Y>) -> Option<Batch<Y>> {
        let mut inner = self.lock();
        inner.waiting += 1;
        while !context.is_over() && inner.waiting < self.threads + inner.batches.len() {
            if let Some(batch) = inner.batches.pop() {
                inner.waiting -= 1;
                self.update_demand(&inner);
                return Some(batch);
            }
            self.update_demand(&inner);
            inner = self.changed.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    fn update_demand(&self, inner: &QueueState<Y>) {
        self.demand.store(inner.waiting.saturating_sub(inner.batches.len()), Ordering::Relaxed);
    }
}
