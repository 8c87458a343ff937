//! The model reaches the same coverage marks as the simulation.

use redfence_model::world::scenario::marks::{Coverage, coverage};
use redfence_model::world::scenario::{self, Scenario, Verdict};
use redfence_model::world::{Kind, Property};
use redfence_trace::marks::Mark;

/// Whether a scenario expects a violation or an instance of `property`. Other tests verify the expectations.
fn is_covered(all: &[Scenario], property: Property) -> bool {
    let required_verdict = match property.kind() {
        Kind::Always => Verdict::Violated,
        Kind::Sometimes => Verdict::Reached,
    };
    let expected = |scenario: &Scenario| {
        scenario.expect.iter().any(|expect| (expect.property, expect.verdict) == (property, required_verdict))
    };
    all.iter().any(expected)
}

#[test]
fn every_coverage_mark_is_reached_or_has_a_reason() {
    let all: Vec<Scenario> = scenario::everything().into_iter().filter(|s| s.mutant().is_none()).collect();
    let mut uncovered = Vec::new();
    for mark in Mark::ALL {
        match coverage(*mark) {
            Coverage::Fault(fault) => {
                assert!(is_covered(&all, Property::Happens(fault)), "{mark}: {fault:?}")
            }
            Coverage::Property(property) => assert!(is_covered(&all, property), "{mark}: {property:?}"),
            Coverage::Scenario(name) => {
                assert!(all.iter().any(|s| s.name == name), "{mark}: no scenario {name}")
            }
            Coverage::Everywhere => {}
            Coverage::Nowhere(reason) => uncovered.push(format!("{mark}: {reason}")),
        }
    }
    println!("not in the model:\n{}", uncovered.join("\n"));
    assert!(uncovered.len() < Mark::ALL.len() / 8, "{uncovered:?}");
}
