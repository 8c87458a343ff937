//! The search: every state that a system can get into, each once.
//!
//! ```text
//! checker   named properties, checked by stateright or by the native search below
//! depth     all states, on any number of threads: for verdicts
//! breadth   level by level: for shortest paths
//! expand    what both do with one state
//! visited   the states met, one word each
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
    /// What there is at one moment; hashes as its canonical form.
    type State: Clone + Hash + PartialEq + Send + Sync + std::fmt::Debug + 'static;
    /// One step.
    type Action: Clone + PartialEq + Send + Sync + std::fmt::Debug + 'static;

    /// Where it begins.
    fn start(&self) -> Self::State;
    /// What may happen, in a fixed order; every action changes something.
    fn enabled(&self, state: &Self::State, actions: &mut Vec<Self::Action>);
    /// What comes of it.
    fn step(&self, state: &Self::State, action: Self::Action) -> Self::State;
    /// The same, written over a state that is no longer needed: for large states.
    fn step_into(&self, state: &Self::State, action: Self::Action, next: &mut Self::State) {
        *next = self.step(state, action);
    }
}

/// How a search is watched and ended.
#[derive(Clone, Debug, Default)]
pub struct Control {
    /// Set to end every search early.
    pub stop: Arc<AtomicBool>,
    /// How far the search is.
    pub progress: Arc<Progress>,
}

/// How far a search is.
#[derive(Debug, Default)]
pub struct Progress {
    /// Different states found.
    pub states: AtomicU64,
    /// Of these, states whose successors are not known yet. stateright does not report this.
    pub frontier: AtomicU64,
    /// Length of the longest path so far.
    pub depth: AtomicU64,
}

/// The outcome of a search.
#[derive(Clone, Debug)]
pub struct SearchOutcome<Y: System> {
    /// A path to a state where the question is answered with "stop here".
    pub path: Option<Trace<Y>>,
    /// Different states found, up to symmetry.
    pub states: u64,
    /// States generated, repetitions counted.
    pub generated: u64,
    /// Length of the longest path searched.
    pub depth: u64,
    /// The search ended before it was complete, and found nothing.
    pub cut: bool,
}

/// A path: where it begins, and each step with the state it leads to.
#[derive(Clone, Debug)]
pub struct Trace<Y: System> {
    /// Where it begins.
    pub start: Y::State,
    /// Steps.
    pub steps: Vec<(Y::Action, Y::State)>,
}

/// How to search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Search {
    /// Breadth first, one thread: the path found is a shortest one, and always the same.
    Shortest,
    /// The same on this many threads: for lengths. Of several shortest paths any may be found.
    Length(usize),
    /// Depth first, on this many threads: for verdicts.
    Verdict(usize),
}

/// Searches for a state where `target` is true.
///
/// # Panics
/// If a state is left over though nobody has ended the search: nothing could be said then.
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
    /// Takes these steps from the start.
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
            // As long as a step of the worlds takes.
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
