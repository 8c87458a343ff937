//! Checks named properties with stateright.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stateright::{Checker, HasDiscoveries, Model};

use super::any_model::AnyModel;
use super::control::Control;
use crate::LockModel;

/// How often a running search is compared with its limits.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What stateright keeps of each visited state, with the spare room of its table.
const BYTES_PER_VISITED: u64 = 40;
/// What a waiting state takes beside its own size and its path: stateright's job, and the state's allocations.
const BYTES_PER_WAITING: u64 = 256;
/// stateright copies the whole path into each waiting state, and doubles the copy's capacity.
const BYTES_PER_STEP: u64 = 16;

/// The search strategy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Search {
    /// Breadth first: the path found is a shortest one, and always the same. It uses one thread, because with
    /// several, stateright does not go level by level.
    Shortest,
    /// Depth first, on this many threads: for verdicts.
    Verdict(usize),
}

/// The outcome of a search.
#[derive(Clone, Debug, Default)]
pub struct SearchOutcome {
    /// A path to a discovery of a target, if one was found: the index of each step among the enabled actions.
    pub path: Option<Vec<usize>>,
    /// The observed properties that have a discovery.
    pub discovered: Vec<&'static str>,
    /// Whether every state was visited.
    pub is_complete: bool,
    /// Different states found, up to symmetry.
    pub states: u64,
    /// States generated, including duplicates.
    pub generated: u64,
    /// Length of the longest path searched.
    pub depth: u64,
}

impl SearchOutcome {
    /// Whether the search was cancelled, or has reached a limit, before it completed or found a target.
    pub fn is_cut(&self) -> bool {
        self.path.is_none() && !self.is_complete
    }
}

impl AnyModel {
    /// Searches until one of `targets` has a *discovery*, or all states are visited. A discovery is a state
    /// that violates an invariant or reaches a goal.
    ///
    /// The breadth-first path is a shortest one only for a single target with nothing `observed`; see [`LockModel`].
    ///
    /// # Panics
    /// If a name is not that of a property of the model.
    pub fn find(
        self: &Arc<Self>,
        strategy: Search,
        control: &Control,
        targets: &[&str],
        observed: &[&str],
    ) -> SearchOutcome {
        if control.has_ended() {
            return SearchOutcome::default();
        }
        let targets = &self.named(targets)[..];
        let observed = &self.named(observed)[..];
        let builder = LockModel::new(self.clone(), [targets, observed].concat())
            .checker()
            .finish_when(HasDiscoveries::AnyOf(targets.iter().map(|target| target.name).collect()));
        let (mut outcome, mut discoveries) = match strategy {
            Search::Shortest => self.finish(&mut builder.spawn_bfs(), control),
            Search::Verdict(threads) => {
                self.finish(&mut builder.threads(threads.max(1)).spawn_dfs(), control)
            }
        };
        let names = observed.iter().map(|property| property.name);
        outcome.discovered = names.filter(|name| discoveries.contains_key(name)).collect();
        outcome.path = targets.iter().find_map(|target| discoveries.remove(target.name));
        outcome.is_complete &= outcome.path.is_none();
        outcome
    }

    /// Waits for a running checker. The outcome has no discoveries, and is complete unless the search was cut.
    fn finish(
        &self,
        checker: &mut impl Checker<LockModel<Self>>,
        control: &Control,
    ) -> (SearchOutcome, Discoveries) {
        let threads = checker.handles();
        let states = || checker.unique_state_count() as u64;
        // Subtract 1, because stateright measures depth in states, not in steps.
        let depth = || checker.max_depth().saturating_sub(1) as u64;
        let mut is_cut = false;
        for thread in threads {
            while !thread.is_finished() {
                std::thread::sleep(POLL_INTERVAL);
                let frontier = states().saturating_sub(checker.model().expanded());
                let per_waiting = self.state_bytes + BYTES_PER_WAITING + depth() * BYTES_PER_STEP;
                let bytes = states() * BYTES_PER_VISITED + frontier * per_waiting;
                is_cut |= control.has_ended()
                    || control.max_states.is_some_and(|max| states() >= max)
                    || control.max_bytes.is_some_and(|max| bytes >= max);
                // stateright cannot cancel a search, so the model stops offering actions.
                checker.model().set_draining(is_cut);
                control.progress.states.store(states(), Ordering::Relaxed);
                control.progress.frontier.store(frontier, Ordering::Relaxed);
                control.progress.depth.store(depth(), Ordering::Relaxed);
            }
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        checker.model().set_draining(false);
        let outcome = SearchOutcome {
            is_complete: !is_cut,
            states: states(),
            generated: checker.state_count() as u64,
            depth: depth(),
            ..SearchOutcome::default()
        };
        let mut discoveries = Discoveries::new();
        for (name, path) in checker.discoveries() {
            discoveries.insert(name, path.into_actions().into_iter().map(|(index, _)| index).collect());
        }
        (outcome, discoveries)
    }
}

/// A path for each property that has a discovery.
type Discoveries = HashMap<&'static str, Vec<usize>>;
