//! One mark per lock (R9), decided by stateright: no update is lost, and each wrong rule is caught.

use redfence_model::two_locks::{Mutant, TwoLocksModel};
use stateright::{Checker, HasDiscoveries, Model};

/// The locks have token 2 in common.
const NAMED: TwoLocksModel =
    TwoLocksModel { holders: &[("a", 1), ("a", 2), ("b", 2), ("b", 4)], writes: 4, mutant: None };

const MIXED: TwoLocksModel =
    TwoLocksModel { holders: &[("a", 1), ("b", 1), ("", 2), ("a", 3), ("b", 4)], writes: 5, mutant: None };

/// The number of states in a complete search, in which all properties hold.
fn states(model: TwoLocksModel) -> usize {
    let checker = model.checker().spawn_dfs().join();
    checker.assert_properties();
    checker.unique_state_count()
}

fn violates(model: TwoLocksModel, property: &'static str) -> bool {
    let checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    checker.discovery(property).is_some()
}

#[test]
fn holders_of_two_locks_lose_no_update() {
    assert_eq!(states(NAMED), 9_733);
}

#[test]
fn an_unnamed_token_is_ordered_with_both_locks() {
    assert_eq!(states(MIXED), 74_571);
}

#[test]
fn each_wrong_rule_is_caught() {
    for (model, mutant, property) in [
        (NAMED, Mutant::NoStaleFlag, "no-lost-update"),
        (NAMED, Mutant::CheckIsRead, "no-lost-update"),
        (NAMED, Mutant::RenewalIsRead, "no-lost-update"),
        (NAMED, Mutant::RefusalKeepsMark, "refusal-is-final"),
        (NAMED, Mutant::ReadKeepsStale, "no-needless-refusal"),
        (NAMED, Mutant::ReadLeavesNoMark, "no-lost-update"),
        (NAMED, Mutant::OneMark, "no-lost-update"),
        (NAMED, Mutant::OneMark, "no-needless-refusal"),
        (MIXED, Mutant::UnnamedIsALock, "late-holder-refused"),
    ] {
        let mutated = TwoLocksModel { mutant: Some(mutant), ..model };
        assert!(violates(mutated, property), "{mutant:?} does not violate {property}");
    }
}

/// The unnamed mark is never stale, so only the order of tokens protects its holder.
#[test]
fn an_unnamed_token_must_differ_from_those_of_other_holders() {
    assert!(violates(TwoLocksModel { holders: &[("a", 1), ("", 1)], ..NAMED }, "no-lost-update"));
}
