//! Contenders in a queue: verdicts, exact numbers of states, exact lengths of shortest traces.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use redfence_model::checker::registry::{self, Entry, QUEUE};
use redfence_model::checker::{AnyState, System};
use redfence_model::smaller::queue::{Faults, Property, State};
use redfence_model::world::Kind;
use redfence_model::world::scenario::Verdict;
use redfence_proto::mutant::Mutant;

fn everything() -> Vec<Entry> {
    registry::everything().into_iter().filter(|entry| entry.model == QUEUE).collect()
}

fn assert_expected_results(is_selected: impl Fn(&Entry) -> bool) {
    crate::registry::assert_expected_results(|entry| entry.model == QUEUE && is_selected(entry));
}

#[test]
fn the_shipped_machine_has_the_expected_results() {
    assert_expected_results(|scenario| !scenario.name.starts_with("qm-"));
}

#[test]
fn every_mutant_is_caught() {
    assert_expected_results(|scenario| scenario.name.starts_with("qm-"));
    let caught: BTreeSet<&str> = everything().iter().filter_map(|scenario| scenario.mutant).collect();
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
        let expects_it = |s: &Entry| {
            s.expect.iter().any(|e| (e.property, e.verdict) == (property.name(), required_verdict))
        };
        assert!(all.iter().any(expects_it), "{}", property.name());
    }
}

/// A verdict is vacuous if the fault never occurs.
#[test]
fn every_fault_that_a_scenario_allows_happens() {
    for scenario in everything() {
        let system = scenario.system();
        let mut unspent = faults_left(&system.start());
        let hasher = RandomState::new();
        let mut seen = HashSet::new();
        let mut waiting = VecDeque::from([system.start()]);
        while unspent != [0; 6] {
            let state = waiting.pop_front().unwrap_or_else(|| panic!("{}: {unspent:?}", scenario.name));
            for (fewest, left) in unspent.iter_mut().zip(faults_left(&state)) {
                *fewest = left.min(*fewest);
            }
            let mut actions = Vec::new();
            system.enabled(&state, &mut actions);
            let successors = actions.into_iter().map(|action| system.step(&state, action));
            waiting.extend(successors.filter(|next| seen.insert(hasher.hash_one(next))));
        }
    }
}

fn faults_left(state: &AnyState) -> [u8; 6] {
    let Faults { unanswered, removals, deaths, watches, slow, fast } = match state.downcast_ref::<State<2>>()
    {
        Some(state) => state.faults,
        None => state.downcast_ref::<State<3>>().expect("two or three contenders").faults,
    };
    [unanswered, removals, deaths, watches, slow, fast]
}
