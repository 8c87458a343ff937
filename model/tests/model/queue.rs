//! Contenders in a queue: verdicts, exact numbers of states, exact lengths of shortest traces.

use std::collections::BTreeSet;
use std::sync::Arc;

use redfence_model::check::{Checker, Control, Search, search};
use redfence_model::queue::{Contenders, Faults, Property, Scenario, everything};
use redfence_model::registry::{Entry, QUEUE};
use redfence_model::scenario::Verdict;
use redfence_model::world::Kind;
use redfence_proto::mutant::Mutant;

fn assert_expected_results(is_selected: impl Fn(&Entry) -> bool) {
    crate::registry::assert_expected_results(Checker::Native, |entry| {
        entry.model == QUEUE && is_selected(entry)
    });
}

#[test]
fn the_shipped_machine_has_the_expected_results() {
    assert_expected_results(|scenario| !scenario.name.starts_with("qm-"));
}

#[test]
fn every_mutant_is_caught() {
    assert_expected_results(|scenario| scenario.name.starts_with("qm-"));
    let caught: BTreeSet<&str> =
        everything().iter().filter_map(|scenario| scenario.settings.mutants.name()).collect();
    let all: BTreeSet<&str> = Mutant::QUEUE.iter().map(|mutant| mutant.name()).collect();
    assert_eq!(caught, all);
}

/// A property that no scenario expects would never be checked.
#[test]
fn every_property_is_checked_by_a_scenario() {
    let all = everything();
    for property in Property::ALL {
        let required_verdict = match property.kind() {
            Kind::Always => Verdict::Holds,
            Kind::Sometimes => Verdict::Reached,
        };
        let expects_it =
            |s: &Scenario| s.expect.iter().any(|e| (e.property, e.verdict) == (*property, required_verdict));
        assert!(all.iter().any(expects_it), "{}", property.name());
    }
}

/// A verdict is vacuous if the fault never occurs.
#[test]
fn every_fault_that_a_scenario_allows_happens() {
    fn check_faults<const C: usize>(scenario: &Scenario) {
        let counts = |faults: &Faults| {
            let Faults { unanswered, removals, deaths, watches, slow, fast } = *faults;
            [unanswered, removals, deaths, watches, slow, fast]
        };
        let world = Arc::new(Contenders::<C>::new(scenario.settings));
        let allowed = counts(&scenario.settings.faults);
        for (index, _) in allowed.iter().enumerate().filter(|(_, count)| **count > 0) {
            let spent = search(&world, Search::Shortest, &Control::default(), move |_, state| {
                counts(&state.faults)[index] == 0
            });
            assert!(spent.path.is_some(), "{}: fault {index} of {allowed:?}", scenario.name);
        }
    }
    for scenario in everything() {
        match scenario.settings.clients {
            2 => check_faults::<2>(&scenario),
            _ => check_faults::<3>(&scenario),
        }
    }
}
