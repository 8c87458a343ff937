//! The model reaches the same coverage marks as the simulation.

use redfence_model::scenario::marks::{Coverage, coverage};
use redfence_model::scenario::{self, Scenario, Verdict};
use redfence_model::world::{Kind, Property};
use redfence_trace::marks::Mark;

/// Whether a scenario expects a violation or an instance of `property`. Other tests verify the expectations.
fn is_met(all: &[Scenario], property: Property) -> bool {
    let wanted = match property.kind() {
        Kind::Always => Verdict::Violated,
        Kind::Sometimes => Verdict::Reached,
    };
    let expected = |scenario: &Scenario| {
        scenario.expect.iter().any(|expect| (expect.property, expect.verdict) == (property, wanted))
    };
    all.iter().any(expected)
}

#[test]
fn every_mark_is_met_by_the_model_or_says_why_not() {
    let all: Vec<Scenario> = scenario::all().into_iter().filter(|s| s.mutant().is_none()).collect();
    let mut nowhere = Vec::new();
    for mark in Mark::ALL {
        match coverage(*mark) {
            Coverage::Fault(fault) => assert!(is_met(&all, Property::Happens(fault)), "{mark}: {fault:?}"),
            Coverage::Property(property) => assert!(is_met(&all, property), "{mark}: {property:?}"),
            Coverage::Scenario(name) => {
                assert!(all.iter().any(|s| s.name == name), "{mark}: no scenario {name}")
            }
            Coverage::Everywhere => {}
            Coverage::Nowhere(why) => nowhere.push(format!("{mark}: {why}")),
        }
    }
    println!("not in the model:\n{}", nowhere.join("\n"));
    assert!(nowhere.len() < Mark::ALL.len() / 8, "{nowhere:?}");
}
