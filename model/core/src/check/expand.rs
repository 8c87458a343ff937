//! Generates the successors of a state, for both the breadth-first and the depth-first search.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use ahash::RandomState;

use super::control::Control;
use super::erased::{DynState, DynSystem, Successors};
use super::visited::{BLOCK_SIZE, Table, Visited};

/// The keys of the fingerprints.
const KEYS: RandomState = RandomState::with_seeds(0x243F_6A88, 0x85A3_08D3, 0x1319_8A2E, 0x0370_7344);

/// The state of a search that all its threads share.
pub(super) struct SearchContext<'a> {
    pub(super) system: &'a dyn DynSystem,
    /// Recognizes the states that end the search.
    pub(super) target: &'a (dyn Fn(&dyn DynState) -> bool + Sync),
    pub(super) control: &'a Control,
    pub(super) visited: Visited,
    /// Set when a target is found or no work remains.
    pub(super) over: AtomicBool,
    pub(super) counts: Mutex<Counts>,
}

/// The statistics of a search.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    /// Distinct states found.
    pub(super) states: u64,
    /// States whose successors were generated. The search is complete when this equals `states`.
    pub(super) expanded: u64,
    /// States generated, including duplicates.
    pub(super) generated: u64,
    /// Length of the longest path.
    pub(super) depth: u64,
}

impl SearchContext<'_> {
    /// Whether the search has finished or was cancelled.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed) || self.control.stop.load(Ordering::Relaxed)
    }

    /// Records the initial state as visited.
    pub(super) fn begin(&self, start: &dyn DynState) {
        let slots = self.visited.lock_for_inserts();
        slots.insert(start.fingerprint(&KEYS));
        slots.record_inserts(1);
        self.add_counts(Counts { states: 1, generated: 1, ..Counts::default() });
    }

    /// Adds one thread's counts to the totals, and publishes them as progress.
    fn add_counts(&self, new: Counts) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.states += new.states;
        counts.expanded += new.expanded;
        counts.generated += new.generated;
        counts.depth = counts.depth.max(new.depth);
        let progress = &self.control.progress;
        progress.states.store(counts.states, Ordering::Relaxed);
        // Saturating, because a state's expansion can be counted before another thread counts its discovery.
        progress.frontier.store(counts.states.saturating_sub(counts.expanded), Ordering::Relaxed);
        progress.depth.store(counts.depth, Ordering::Relaxed);
    }
}

/// One thread's reusable buffers and unpublished counts.
pub(super) struct Expander<'a> {
    context: &'a SearchContext<'a>,
    successors: Box<dyn Successors + 'a>,
    fingerprints: Vec<u64>,
    counts: Counts,
}

impl<'a> Expander<'a> {
    pub(super) fn new(context: &'a SearchContext<'a>) -> Self {
        Self {
            context,
            successors: context.system.successors(),
            fingerprints: Vec::new(),
            counts: Counts::default(),
        }
    }

    /// Calls `emit` for each unvisited successor of `state`. Returns `true` as soon as it has emitted a
    /// target.
    pub(super) fn expand(
        &mut self,
        slots: &Table,
        state: &dyn DynState,
        mut emit: impl FnMut(usize, &dyn DynState),
    ) -> bool {
        self.fingerprints.clear();
        self.successors.generate(state, &KEYS, &mut self.fingerprints);
        self.counts.expanded += 1;
        self.counts.generated += self.fingerprints.len() as u64;
        slots.prefetch(&self.fingerprints);
        for (action, &fingerprint) in self.fingerprints.iter().enumerate() {
            if slots.insert(fingerprint) {
                self.counts.states += 1;
                let next = self.successors.after(action);
                emit(action, next);
                if (self.context.target)(next) {
                    return true;
                }
            }
        }
        false
    }

    /// Whether the thread must release the visited set, so that the set can grow.
    pub(super) fn is_block_done(&self) -> bool {
        self.counts.states.max(self.counts.expanded) >= BLOCK_SIZE
    }

    /// Adds this thread's counts to the shared totals.
    pub(super) fn publish_counts(&mut self, slots: &Table, depth: usize) {
        let counts = Counts { depth: depth as u64, ..std::mem::take(&mut self.counts) };
        slots.record_inserts(counts.states);
        self.context.add_counts(counts);
    }
}
