//! Generates the successors of a state, for both the breadth-first and the depth-first search.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use ahash::RandomState;

use super::control::Control;
use super::system::System;
use super::visited::{BLOCK_SIZE, Table, Visited};

/// The state of a search that all its threads share.
pub(super) struct SearchContext<'a, Y: System> {
    pub(super) system: &'a Y,
    /// Recognizes the states that end the search.
    pub(super) target: &'a (dyn Fn(&Y, &Y::State) -> bool + Sync),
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

impl<Y: System> SearchContext<'_, Y> {
    /// Whether the search has finished or was cancelled.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed) || self.control.stop.load(Ordering::Relaxed)
    }

    /// Records the initial state as visited.
    pub(super) fn begin(&self, start: &Y::State) {
        let slots = self.visited.lock_for_inserts();
        slots.insert(fingerprint(start));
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

fn fingerprint(state: &impl std::hash::Hash) -> u64 {
    const KEYS: RandomState = RandomState::with_seeds(0x243F_6A88, 0x85A3_08D3, 0x1319_8A2E, 0x0370_7344);
    KEYS.hash_one(state)
}

/// One thread's reusable buffers and unpublished counts.
pub(super) struct Expander<'a, Y: System> {
    context: &'a SearchContext<'a, Y>,
    actions: Vec<Y::Action>,
    /// The successor for each action. Further elements are stale, and kept for reuse.
    next: Vec<Y::State>,
    fingerprints: Vec<u64>,
    counts: Counts,
}

impl<'a, Y: System> Expander<'a, Y> {
    pub(super) fn new(context: &'a SearchContext<'a, Y>) -> Self {
        let (actions, next, fingerprints) = (Vec::new(), Vec::new(), Vec::new());
        Self { context, actions, next, fingerprints, counts: Counts::default() }
    }

    /// Calls `emit` for each unvisited successor of `state`. Returns `true` as soon as it has emitted a
    /// target.
    pub(super) fn expand(
        &mut self,
        slots: &Table,
        state: &Y::State,
        mut emit: impl FnMut(Y::Action, Y::State),
    ) -> bool {
        let SearchContext { system, target, .. } = *self.context;
        self.actions.clear();
        self.fingerprints.clear();
        system.enabled(state, &mut self.actions);
        for (index, action) in self.actions.iter().enumerate() {
            match self.next.get_mut(index) {
                Some(next) => system.step_into(state, action.clone(), next),
                None => self.next.push(system.step(state, action.clone())),
            }
            self.fingerprints.push(fingerprint(&self.next[index]));
        }
        self.counts.expanded += 1;
        self.counts.generated += self.actions.len() as u64;
        slots.prefetch(&self.fingerprints);
        let next = self.next.iter().zip(&self.fingerprints);
        for (action, (next, &fingerprint)) in self.actions.drain(..).zip(next) {
            if slots.insert(fingerprint) {
                self.counts.states += 1;
                emit(action, next.clone());
                if target(system, next) {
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
