//! Checks named properties with stateright or with the native search.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use stateright::{HasDiscoveries, Model};

use super::any_model::{AnyModel, AnyProperty};
use super::breadth::Watch;
use super::control::Control;
use super::erased::DynState;
use super::native::{Search, SearchOutcome, search_dyn};
use crate::LockModel;

/// The model checker that runs a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Checker {
    /// The built-in search, which is faster and uses less memory.
    Native,
    /// The stateright model checker.
    Stateright,
}

impl Checker {
    /// Searches until one of `targets` has a *discovery*, or all states are visited. A discovery is a state
    /// that violates an invariant or reaches a goal. Also returns the properties in `observed` that had one.
    ///
    /// stateright's breadth-first path is a shortest one only for a single target with nothing
    /// observed; see [`LockModel`].
    ///
    /// # Panics
    /// If a name is not that of a property of the model.
    pub fn find(
        self,
        model: &Arc<AnyModel>,
        strategy: Search,
        control: &Control,
        targets: &[&str],
        observed: &[&str],
    ) -> (SearchOutcome, Vec<&'static str>) {
        let targets = &model.named(targets)[..];
        let observed = &model.named(observed)[..];
        if self == Self::Native {
            return native(model, strategy, control, targets, observed);
        }
        let builder = LockModel::new(model.clone(), [targets, observed].concat())
            .stopped_by(control.stop.clone())
            .checker()
            .finish_when(HasDiscoveries::AnyOf(targets.iter().map(|target| target.name).collect()));
        let (mut outcome, mut discoveries) = match strategy {
            // Use one thread, because with several, stateright's breadth-first search does not go level by
            // level.
            Search::Shortest | Search::Length(_) => finish(&mut builder.spawn_bfs(), control),
            Search::Verdict(threads) => finish(&mut builder.threads(threads).spawn_dfs(), control),
        };
        let names = observed.iter().map(|property| property.name);
        let seen = names.filter(|name| discoveries.contains_key(name)).collect();
        outcome.path = targets.iter().find_map(|target| discoveries.remove(target.name));
        outcome.cut &= outcome.path.is_none();
        (outcome, seen)
    }

    /// Searches breadth first until every property of the model has a discovery, or all states are visited. Returns a
    /// shortest path for each property that has one. stateright uses one thread.
    pub fn find_each(
        self,
        model: &Arc<AnyModel>,
        threads: usize,
        control: &Control,
    ) -> (SearchOutcome, Vec<Option<Vec<usize>>>) {
        let properties = model.properties().iter();
        if self == Self::Native {
            let watch = |&property| Watch::new(move |state| model.discovers(property, state));
            let watches: Vec<_> = properties.map(watch).collect();
            let all_passed = |_: &dyn DynState| watches.iter().all(Watch::has_passed);
            return search_dyn(&*model.system, Search::Length(threads), control, &all_passed, &watches);
        }
        let checked = LockModel::new(model.clone(), model.properties().to_vec());
        let checked = checked.stopped_by(control.stop.clone()).keeping_first_discoveries();
        let (mut outcome, mut discoveries) = finish(&mut checked.checker().spawn_bfs(), control);
        let paths: Vec<_> = properties.map(|property| discoveries.remove(property.name)).collect();
        if paths.iter().all(Option::is_some) {
            outcome.path = paths.iter().flatten().max_by_key(|path| path.len()).cloned();
            outcome.cut = false;
        }
        (outcome, paths)
    }
}

impl AnyModel {
    /// Searches natively for a shortest path to a discovery of one of `targets`. The search is cut once it has
    /// visited `max_states`.
    ///
    /// # Panics
    /// If a name is not that of a property of the model.
    pub fn find_within(&self, max_states: u64, control: &Control, targets: &[&str]) -> SearchOutcome {
        let targets = self.named(targets);
        let visited = AtomicU64::new(0);
        let is_last = |state: &dyn DynState| {
            targets.iter().any(|&target| self.discovers(target, state))
                || visited.fetch_add(1, Ordering::Relaxed) >= max_states
        };
        let (outcome, _) = search_dyn(&*self.system, Search::Shortest, control, &is_last, &[]);
        if visited.into_inner() > max_states {
            return SearchOutcome { path: None, cut: true, ..outcome };
        }
        outcome
    }
}

fn native(
    model: &AnyModel,
    strategy: Search,
    control: &Control,
    targets: &[AnyProperty],
    observed: &[AnyProperty],
) -> (SearchOutcome, Vec<&'static str>) {
    let flags: Vec<_> = observed.iter().map(|&property| (property, AtomicBool::new(false))).collect();
    let is_target = |state: &dyn DynState| {
        for (property, seen) in &flags {
            if !seen.load(Ordering::Relaxed) && model.discovers(*property, state) {
                seen.store(true, Ordering::Relaxed);
            }
        }
        targets.iter().any(|&target| model.discovers(target, state))
    };
    let (outcome, _) = search_dyn(&*model.system, strategy, control, &is_target, &[]);
    (
        outcome,
        flags.into_iter().filter_map(|(property, seen)| seen.into_inner().then_some(property.name)).collect(),
    )
}

/// A path for each property that has a discovery.
type Discoveries = HashMap<&'static str, Vec<usize>>;

/// Waits for a running stateright checker. The outcome has no path, and is cut if the search was told to stop.
fn finish(
    checker: &mut impl stateright::Checker<LockModel<AnyModel>>,
    control: &Control,
) -> (SearchOutcome, Discoveries) {
    let threads = checker.handles();
    let states = || checker.unique_state_count() as u64;
    // Subtract 1, because stateright measures depth in states, not in steps.
    let depth = || checker.max_depth().saturating_sub(1) as u64;
    for thread in threads {
        while !thread.is_finished() {
            std::thread::sleep(Duration::from_millis(5));
            if control.stop.load(Ordering::Relaxed) {
                checker.model().set_draining(true);
            }
            let frontier = states().saturating_sub(checker.model().expanded());
            control.progress.states.store(states(), Ordering::Relaxed);
            control.progress.frontier.store(frontier, Ordering::Relaxed);
            control.progress.depth.store(depth(), Ordering::Relaxed);
        }
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }
    checker.model().set_draining(false);
    let outcome = SearchOutcome {
        path: None,
        states: states(),
        generated: checker.state_count() as u64,
        depth: depth(),
        cut: control.stop.load(Ordering::Relaxed),
    };
    let mut discoveries = Discoveries::new();
    for (name, path) in checker.discoveries() {
        discoveries.insert(name, path.into_actions().into_iter().map(|(index, _)| index).collect());
    }
    (outcome, discoveries)
}
