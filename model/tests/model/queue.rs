//! Contenders in a queue: verdicts, exact numbers of states, exact lengths of shortest traces.

use std::collections::BTreeSet;
use std::sync::Arc;

use redfence_model::check::{Checker, Control, Search, search};
use redfence_model::queue::{Contenders, Faults, Property, Scenario, everything};
use redfence_model::registry::{Entry, QUEUE};
use redfence_model::scenario::Verdict;
use redfence_model::world::Kind;
use redfence_proto::mutant::Mutant;

fn are_as_expected(fits: impl Fn(&Entry) -> bool) {
    crate::registry::are_as_expected(Checker::Native, |entry| entry.model == QUEUE && fits(entry));
}

#[test]
fn the_shipped_machine_is_found_as_expected() {
    are_as_expected(|scenario| !scenario.name.starts_with("qm-"));
}

#[test]
fn every_mutant_is_caught() {
    are_as_expected(|scenario| scenario.name.starts_with("qm-"));
    let caught: BTreeSet<&str> =
        everything().iter().filter_map(|scenario| scenario.settings.mutants.name()).collect();
    let all: BTreeSet<&str> = Mutant::QUEUE.iter().map(|mutant| mutant.name()).collect();
    assert_eq!(caught, all);
}

/// A property that no scenario expects would never be checked.
#[test]
fn every_property_is_met() {
    let all = everything();
    for property in Property::ALL {
        let wanted = match property.kind() {
            Kind::Always => Verdict::Holds,
            Kind::Sometimes => Verdict::Reached,
        };
        let met = |s: &Scenario| s.expect.iter().any(|e| (e.property, e.verdict) == (*property, wanted));
        assert!(all.iter().any(met), "{}", property.name());
    }
}

/// A verdict is vacuous if the fault never occurs.
#[test]
fn every_fault_that_a_scenario_allows_happens() {
    fn each<const C: usize>(scenario: &Scenario) {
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
            2 => each::<2>(&scenario),
            _ => each::<3>(&scenario),
        }
    }
}
