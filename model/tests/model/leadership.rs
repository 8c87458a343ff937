//! Leader election (R25), decided by stateright: every property holds, and each wrong host is caught.

use redfence_model::leadership::{LeadershipModel, Mutant};
use stateright::{Checker, HasDiscoveries, Model};

const MODEL: LeadershipModel = LeadershipModel { grants: 3, mutant: None };

#[test]
fn terms_start_valid_do_not_overlap_and_are_reported_in_order() {
    let checker = MODEL.checker().spawn_dfs().join();
    checker.assert_properties();
    assert_eq!(checker.unique_state_count(), 25_455);
}

#[test]
fn each_faulty_driver_is_caught() {
    for (mutant, property) in [
        (Mutant::TrustsGrant, "term-starts-valid"),
        (Mutant::SkipsWait, "work-ends-before-release"),
        (Mutant::SkipsWait, "work-ends-before-next-term"),
        (Mutant::GivesUp, "keeps-campaigning"),
        (Mutant::ForgetsTerms, "terms-reported-in-order"),
    ] {
        let checker = LeadershipModel { mutant: Some(mutant), ..MODEL }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{mutant:?} does not violate {property}");
    }
}
