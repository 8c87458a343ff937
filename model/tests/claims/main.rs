//! stateright decides the headline claims, and finds a counterexample to each without its safeguard.
//!
//! Each test also compares the scenario's other verdicts, state count and trace lengths with the
//! recorded ones. The program `model` skips these scenarios.

use redfence_model::checker::{Control, registry};
use redfence_model::explorer::report;
use redfence_model::world::scenario::Verdict;
use redfence_model::world::{Property, question};
use redfence_testing::print_uncaptured;

macro_rules! claims {
    ($($test:ident: $scenario:literal, $property:ident $verdict:ident;)+) => {
        $(#[test]
        fn $test() {
            crate::decide($scenario, crate::Property::$property, crate::Verdict::$verdict);
        })+
    };
}

mod claims;

/// The scenarios whose size and faults `scripts/test` reports.
const HEADLINES: [&str; 3] = ["fact9-five-nodes", "fact10-empty-restart", "fact11-two-attempts"];

fn decide(name: &str, property: Property, verdict: Verdict) {
    let scenario = registry::find(name).expect("a scenario of this name");
    let outcome = scenario.check(2, &Control::default());
    let claim = outcome.found.iter().find(|found| found.property == property.as_str());
    let claim = claim.expect("a property of this scenario");
    assert_eq!(claim.verdict, verdict, "{}", report::line(&outcome));
    assert!(outcome.is_ok(), "{}", report::line(&outcome));

    let verdict = match claim.verdict {
        Verdict::Holds => "holds",
        _ => "is violated, as expected,",
    };
    print_uncaptured(&format!("model: {} {verdict} in {name} ({} states)", claim.property, outcome.states));
    if HEADLINES.contains(&name) {
        let scenario = scenario.scenario().expect("a scenario of the main model");
        let bounds = question::bounds_in_words(&scenario.settings);
        print_uncaptured(&format!("deployment: {bounds} ({} reduced states)", outcome.states));
    }
}
