//! Every quick scenario has its expected verdicts, state count and shortest trace lengths. Those of
//! `claims` are not searched again.

use std::collections::BTreeSet;

use redfence_model::checker::registry::{self, Entry, LOCK};
use redfence_model::world::scenario::{self, Scenario, Size, Verdict};
use redfence_proto::mutant::Mutant;

macro_rules! claims {
    ($($test:ident: $scenario:literal, $claim:expr;)+) => {
        pub(super) const SCENARIOS: &[&str] = &[$($scenario),+];
    };
}

#[path = "../claims/claims.rs"]
mod claims;

fn check_quick_scenarios(is_selected: impl Fn(&Entry) -> bool) {
    crate::registry::assert_expected_results(|entry| {
        entry.model == LOCK
            && entry.size == Size::Quick
            && !claims::SCENARIOS.contains(&entry.name)
            && is_selected(entry)
    });
}

#[test]
fn scenarios_of_the_shipped_protocol_have_the_expected_results() {
    check_quick_scenarios(|scenario| scenario.mutant.is_none());
}

#[test]
fn every_mutant_is_caught() {
    check_quick_scenarios(|scenario| scenario.mutant.is_some());
}

#[test]
fn there_are_many_mutants_and_each_is_expected_to_be_caught() {
    let mutants: Vec<Scenario> =
        scenario::everything().into_iter().filter(|s| s.mutant().is_some()).collect();
    let names: BTreeSet<_> = mutants.iter().filter_map(|scenario| scenario.mutant()).collect();
    assert!(names.len() >= 20, "only {} mutants", names.len());
    for scenario in mutants.into_iter().filter(|scenario| !scenario.name.starts_with("h-")) {
        let is_caught = |verdict| matches!(verdict, Verdict::Violated | Verdict::Reached);
        assert!(scenario.expect.iter().all(|expect| is_caught(expect.verdict)), "{}", scenario.name);
    }
}

#[test]
fn every_mutant_of_copying_and_of_stateless_rounds_has_a_quick_scenario() {
    let quick = registry::everything().into_iter().filter(|entry| entry.size == Size::Quick);
    let caught: BTreeSet<_> = quick.filter_map(|entry| entry.mutant).collect();
    let mutants = Mutant::REDLOCK.iter().filter(|mutant| **mutant >= Mutant::ExtensionWithoutVote);
    let missed: Vec<_> = mutants.filter(|mutant| !caught.contains(mutant.name())).collect();
    assert!(missed.is_empty(), "{missed:?}");
}

#[test]
fn names_are_unique_and_every_row_of_the_failure_list_has_one() {
    let names: Vec<&str> = scenario::everything().iter().map(|scenario| scenario.name).collect();
    let unique: BTreeSet<&str> = names.iter().copied().collect();
    assert_eq!(unique.len(), names.len());
    let rows = (1..=18).map(|row| format!("s{row}-")).chain((1..=6).map(|row| format!("l{row}-")));
    let rows = rows.chain((1..=6).map(|row| format!("f{row}-"))).chain(["s8p-".to_owned()]);
    for row in rows {
        assert!(names.iter().any(|name| name.starts_with(&row)), "no scenario for row {row}");
    }
}
