//! stateright decides the headline claims, and finds a counterexample to each without its safeguard.
//!
//! Each test also compares the scenario's other verdicts, state count and trace lengths with the
//! recorded ones. The program `model` skips these scenarios.

use redfence_model::check::{Checker, Control};
use redfence_model::scenario::Verdict;
use redfence_model::world::Property;
use redfence_model::{registry, report};

macro_rules! claims {
    ($($test:ident: $scenario:literal, $property:ident $verdict:ident;)+) => {
        $(#[test]
        fn $test() {
            crate::decide($scenario, crate::Property::$property, crate::Verdict::$verdict);
        })+
    };
}

mod claims;

fn decide(name: &str, property: Property, verdict: Verdict) {
    let scenario = registry::find(name).expect("a scenario of this name");
    let outcome = scenario.check(Checker::Stateright, 2, &Control::default());
    println!("{}", report::line(&outcome));
    let claim = outcome.found.iter().find(|found| found.property == property.as_str());
    assert_eq!(claim.map(|claim| claim.verdict), Some(verdict));
    assert!(outcome.is_ok(), "{}", report::line(&outcome));
}
