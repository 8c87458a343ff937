//! Decides the invariants of a scenario on the reduced model.

use std::sync::Arc;

use super::replay::{Discovery, find_run, shorten};
use crate::checker::{AnyModel, Checker, Control, Search, SearchOutcome, Specification, Trace};
use crate::world::scenario::{Expect, Verdict};
use crate::world::{self, Kind, Settings};

/// The reductions, for a report.
pub(crate) const NAMES: &str =
    "dead-variable reduction, stutter reduction, existential abstraction, Lipton's reduction";

/// Returns the last search of the reduced model, and a discovery for each property.
///
/// One search covers all invariants. If it meets a violation, that is replayed in the whole model, and the search
/// starts again with the others. The reductions do not keep goals, so those are searched in the whole model.
pub(crate) fn decide(
    settings: &Settings,
    expect: &[Expect],
    checker: Checker,
    threads: usize,
    control: &Control,
) -> (SearchOutcome, Vec<Discovery>) {
    let mut discoveries = vec![Discovery::Unknown; expect.len()];
    let is_invariant = |index: &usize| expect[*index].property.kind() == Kind::Always;
    let (mut undecided, goals): (Vec<usize>, Vec<usize>) = (0..expect.len()).partition(is_invariant);
    // Without an invariant nothing is searched, and the path keeps that from counting as a complete search.
    let mut search = SearchOutcome { path: Some(Vec::new()), states: 0, generated: 0, depth: 0, cut: false };
    while !undecided.is_empty() {
        let invariants = undecided.iter().map(|&index| expect[index].property).collect();
        let model = Arc::new(world::start(settings).reduced_model(invariants));
        let names: Vec<&str> = model.properties().iter().map(|invariant| invariant.name).collect();
        let should_hold = undecided.iter().all(|&index| expect[index].verdict == Verdict::Holds);
        let strategy = if should_hold { Search::Verdict(threads) } else { Search::Shortest };
        search = checker.find(&model, strategy, control, &names, &[]).0;
        let Some(path) = &search.path else {
            for &index in &undecided {
                discoveries[index] = Discovery::of_search(None, search.cut);
            }
            break;
        };
        let violated = undecided.remove(violated_after(&model, path));
        discoveries[violated] = find_run(settings, expect[violated].property, control);
        if matches!(discoveries[violated], Discovery::Unknown) {
            // The search may have passed the violation, so its depth says nothing about shorter runs.
            search = SearchOutcome { path: None, depth: 0, cut: true, ..search };
            break;
        }
    }
    for goal in goals {
        discoveries[goal] = find_run(settings, expect[goal].property, control);
    }
    for (expect, discovery) in expect.iter().zip(&mut discoveries) {
        let reports_length = expect.verdict == Verdict::Unknown || expect.steps.is_some();
        if reports_length && let Discovery::Found(run) = discovery {
            shorten(run, settings, expect.property, control);
        }
    }
    (search, discoveries)
}

/// The index of an invariant that is violated at the end of the path.
pub(crate) fn violated_after(model: &AnyModel, path: &[usize]) -> usize {
    let trace = Trace::replay(model, path);
    let violated =
        model.properties().iter().position(|&invariant| !model.satisfies(invariant, trace.last_state()));
    violated.expect("the path of a search ends in a violation")
}
