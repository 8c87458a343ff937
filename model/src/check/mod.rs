//! The model checkers, which visit each reachable state of a system once.
//!
//! ```text
//! system    the traits that a model implements
//! checker   checks named properties, with stateright or with the native search
//! native    the entry point of the native search
//! depth     depth-first search, for verdicts
//! breadth   breadth-first search, for shortest paths
//! expand    generates successors for both
//! visited   the fingerprints of visited states
//! control   cancellation and progress
//! ```
//!
//! The native search exists for speed: stateright copies the whole path into every pending state.
//! `tests/model/checker.rs` checks that both find the same states, verdicts and shortest paths.

mod breadth;
mod checker;
mod depth;
mod expand;
mod visited;

use std::hash::Hash;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

pub use checker::{Checker, Specification};
use expand::{Counts, Work};
use visited::Visited;

/// A system that can be searched.
pub trait System: Send + Sync + 'static {
    /// The global state. Symmetric states should have the same hash.
    type State: Clone + Hash + PartialEq + Send + Sync + std::fmt::Debug + 'static;
    /// A transition of the model.
    type Action: Clone + PartialEq + Send + Sync + std::fmt::Debug + 'static;

    /// The initial state.
    fn start(&self) -> Self::State;
    /// Appends the enabled actions, in a fixed order. Each of them changes the state.
    fn enabled(&self, state: &Self::State, actions: &mut Vec<Self::Action>);
    /// Returns the state after `action`.
    fn step(&self, state: &Self::State, action: Self::Action) -> Self::State;
    /// Like [`step`](Self::step), but overwrites `next`, so that a large state can reuse its allocations.
    fn step_into(&self, state: &Self::State, action: Self::Action, next: &mut Self::State) {
        *next = self.step(state, action);
    }
}

/// Cancels a search, and exposes its progress.
#[derive(Clone, Debug, Default)]
pub struct Control {
    /// Set to end every search early.
    pub stop: Arc<AtomicBool>,
    /// The counters of a running search.
    pub progress: Arc<Progress>,
}

/// The counters of a running search.
#[derive(Debug, Default)]
pub struct Progress {
    /// Distinct states found.
    pub states: AtomicU64,
    /// States that were found but not yet expanded. stateright does not report this.
    pub frontier: AtomicU64,
    /// Length of the longest path so far.
    pub depth: AtomicU64,
}

/// The outcome of a search.
#[derive(Clone, Debug)]
pub struct SearchOutcome<Y: System> {
    /// A path to a target state, if one was found.
    pub path: Option<Trace<Y>>,
    /// Different states found, up to symmetry.
    pub states: u64,
    /// States generated, including duplicates.
    pub generated: u64,
    /// Length of the longest path searched.
    pub depth: u64,
    /// Whether the search was cancelled before it completed or found a target.
    pub cut: bool,
}

/// A path through the state space.
#[derive(Clone, Debug)]
pub struct Trace<Y: System> {
    /// The initial state.
    pub start: Y::State,
    /// Each action, with the state that it leads to.
    pub steps: Vec<(Y::Action, Y::State)>,
}

/// The search strategy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Search {
    /// Breadth first, one thread: the path found is a shortest one, and always the same.
    Shortest,
    /// Breadth first on this many threads: finds a shortest path, but not always the same one.
    Length(usize),
    /// Depth first, on this many threads: for verdicts.
    Verdict(usize),
}

/// Searches for a state where `target` is true.
///
/// # Panics
/// If states remain unexpanded although the search was not cancelled, which would invalidate its verdict.
pub fn search<Y: System>(
    system: &Arc<Y>,
    how: Search,
    control: &Control,
    target: impl Fn(&Y, &Y::State) -> bool + Send + Sync + 'static,
) -> SearchOutcome<Y> {
    search_dyn(&**system, how, control, &target)
}

/// The body of [`search`], compiled once per system instead of once per closure and crate.
#[inline(never)]
fn search_dyn<Y: System>(
    system: &Y,
    how: Search,
    control: &Control,
    target: &(dyn Fn(&Y, &Y::State) -> bool + Sync),
) -> SearchOutcome<Y> {
    let threads = match how {
        Search::Shortest => 1,
        Search::Length(threads) | Search::Verdict(threads) => threads,
    };
    let (over, counts) = (AtomicBool::new(false), Mutex::new(Counts::default()));
    let visited = Visited::new(threads);
    let work = Work { system, target, control, visited, over, counts };
    let start = system.start();
    work.begin(&start);
    let steps = match how {
        _ if target(system, &start) => Some(Vec::new()),
        Search::Shortest | Search::Length(_) => breadth::search(&work, threads, start),
        Search::Verdict(_) => depth::search(&work, threads, start),
    };
    let Counts { states, expanded, generated, depth } =
        work.counts.into_inner().unwrap_or_else(PoisonError::into_inner);
    let path = steps.map(|steps| Trace::of(system, steps));
    let cut = path.is_none() && expanded < states;
    assert!(!cut || control.stop.load(Ordering::Relaxed), "{expanded} of {states} states were expanded");
    SearchOutcome { path, states, generated, depth, cut }
}

impl<Y: System> Trace<Y> {
    /// Replays `actions` from the initial state.
    fn of(system: &Y, actions: Vec<Y::Action>) -> Self {
        let start = system.start();
        let mut steps: Vec<(Y::Action, Y::State)> = Vec::new();
        for action in actions {
            let before = steps.last().map_or(&start, |(_, state)| state);
            let after = system.step(before, action.clone());
            steps.push((action, after));
        }
        Self { start, steps }
    }

    /// The position of each step among the actions that were enabled.
    pub(crate) fn indices(&self, system: &Y) -> Vec<usize> {
        let states = std::iter::once(&self.start).chain(self.steps.iter().map(|(_, state)| state));
        let index = |(before, (action, _)): (&Y::State, &(Y::Action, Y::State))| {
            let mut enabled = Vec::new();
            system.enabled(before, &mut enabled);
            enabled.iter().position(|possible| possible == action)
        };
        states.zip(&self.steps).filter_map(index).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::thread::ThreadId;

    use super::*;

    /// Three counters that grow one by one. Notes which thread has expanded how many states.
    #[derive(Default)]
    struct Counters(Mutex<HashMap<ThreadId, u64>>);

    const SIDE: u8 = 80;

    impl System for Counters {
        type State = [u8; 3];
        type Action = usize;

        fn start(&self) -> [u8; 3] {
            [0; 3]
        }

        fn enabled(&self, state: &[u8; 3], actions: &mut Vec<usize>) {
            *self.0.lock().unwrap().entry(std::thread::current().id()).or_default() += 1;
            actions.extend((0..3).filter(|&at| state[at] < SIDE - 1));
        }

        fn step(&self, state: &[u8; 3], action: usize) -> [u8; 3] {
            // Simulate the cost of a step of the real models.
            (0..300u64).for_each(|number| _ = std::hint::black_box(number));
            let mut next = *state;
            next[action] += 1;
            next
        }
    }

    #[test]
    fn both_threads_have_a_part_in_a_search() {
        let counters = Arc::new(Counters::default());
        let found = search(&counters, Search::Verdict(2), &Control::default(), |_, _| false);
        assert_eq!(found.states, u64::from(SIDE).pow(3));
        let expanded: Vec<u64> = counters.0.lock().unwrap().values().copied().collect();
        let least = expanded.iter().min().filter(|_| expanded.len() == 2);
        assert!(least.is_some_and(|&least| least > found.states / 20), "{expanded:?}");
    }
}
