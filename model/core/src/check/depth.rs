//! Parallel depth-first search, which visits all states with little memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use super::erased::DynState;
use super::expand::{Expander, SearchContext};

/// A discovered state that has not been expanded.
struct PendingState {
    /// Steps from the start.
    depth: usize,
    /// The action that led to the state; `None` for the initial state.
    action: Option<usize>,
    state: Box<dyn DynState>,
}

/// Pending states for one thread. The path to each is a prefix of `trail`, followed by its own action.
struct Batch {
    trail: Vec<usize>,
    pending: Vec<PendingState>,
}

/// The queue through which busy threads hand pending states to idle ones.
struct WorkQueue {
    inner: Mutex<QueueState>,
    changed: Condvar,
    threads: usize,
    /// The number of idle threads for which no batch is queued.
    demand: AtomicUsize,
}

struct QueueState {
    batches: Vec<Batch>,
    waiting: usize,
}

/// Returns a path to a target state, if one is found.
pub(super) fn search(
    context: &SearchContext<'_>,
    threads: usize,
    start: Box<dyn DynState>,
) -> Option<Vec<usize>> {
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

fn explore(context: &SearchContext<'_>, queue: &WorkQueue) -> Option<Vec<usize>> {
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
                let emit = |action, state: &dyn DynState| {
                    pending.push(PendingState {
                        depth: depth + 1,
                        action: Some(action),
                        state: state.boxed(),
                    })
                };
                if expander.expand(&slots, &*state, emit) {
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
struct StopOnExit<'a> {
    context: &'a SearchContext<'a>,
    queue: &'a WorkQueue,
}

impl Drop for StopOnExit<'_> {
    fn drop(&mut self) {
        // Hold the lock, so that no thread is between its check of `over` and its wait.
        let _guard = self.queue.lock();
        self.context.over.store(true, Ordering::Relaxed);
        self.queue.changed.notify_all();
    }
}

impl WorkQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_demand(&self) -> bool {
        self.demand.load(Ordering::Relaxed) > 0
    }

    fn push(&self, batch: Batch) {
        let mut inner = self.lock();
        inner.batches.push(batch);
        self.update_demand(&inner);
        self.changed.notify_one();
    }

    /// Waits for a batch; `None` when the search is over.
    fn take(&self, context: &SearchContext<'_>) -> Option<Batch> {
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

    fn update_demand(&self, inner: &QueueState) {
        self.demand.store(inner.waiting.saturating_sub(inner.batches.len()), Ordering::Relaxed);
    }
}
