//! stateright decides the headline claims, and finds a counterexample to each without its safeguard.
//!
//! Each test also compares the scenario's other verdicts, state count and trace lengths with the
//! recorded ones. The program `model` skips these scenarios.

use redfence_model::checker::Control;
use redfence_model::checker::registry::{self, Outcome};
use redfence_model::explorer::report;
use redfence_model::world::Property::{self, MutualExclusion, NoLostUpdate, TokenOrder};
use redfence_model::world::scenario::Verdict;
use redfence_model::world::{Settings, question};
use redfence_testing::{print_uncaptured, with_commas};

macro_rules! claims {
    ($($test:ident: $scenario:literal, $claim:expr;)+) => {
        use crate::Claim::{Safe, Without};
        use crate::{MutualExclusion, NoLostUpdate, TokenOrder};

        $(#[test]
        fn $test() {
            crate::decide($scenario, $claim);
        })+
    };
}

mod claims;

#[derive(Clone, Copy)]
enum Claim {
    /// The three properties hold in every state.
    Safe,
    /// A control: without this safeguard, this property is violated.
    Without(&'static str, Property),
}

fn decide(name: &str, claim: Claim) {
    let entry = registry::find(name).expect("a scenario of this name");
    let outcome = entry.check(2, &Control::default());
    assert!(outcome.is_ok(), "{}", report::line(&outcome));

    let settings = &entry.scenario().expect("a scenario of the main model").settings;
    let result = match claim {
        Claim::Safe => {
            for property in [MutualExclusion, TokenOrder, NoLostUpdate] {
                assert_verdict(&outcome, property, Verdict::Holds);
            }
            assert!(outcome.complete, "{}", report::line(&outcome));
            let bounds = question::bounds_in_words(settings);
            format!("safe: {bounds} (all {} reduced states)", with_commas(outcome.states))
        }
        Claim::Without(safeguard, property) => {
            assert_verdict(&outcome, property, Verdict::Violated);
            // Random runs come first, and no search follows if one of them finds the violation.
            let method = if outcome.states == 0 { "a random run" } else { "a search" };
            format!("control: without {safeguard}, {} ({}, {method})", harm(property), size(settings))
        }
    };
    print_uncaptured(&format!("model: {result}"));
}

#[track_caller]
fn assert_verdict(outcome: &Outcome, property: Property, verdict: Verdict) {
    let finding = outcome.found.iter().find(|found| found.property == property.as_str());
    let finding = finding.expect("a property of this scenario");
    assert_eq!(finding.verdict, verdict, "{}", report::line(outcome));
}

fn harm(violated: Property) -> &'static str {
    match violated {
        MutualExclusion => "two clients hold the lock",
        TokenOrder => "tokens are out of order",
        NoLostUpdate => "an update is lost",
        other => panic!("{} is not one of the three properties", other.as_str()),
    }
}

fn size(settings: &Settings) -> String {
    if settings.attempts > 1 {
        return format!("{} nodes, {} attempts each", settings.nodes, settings.attempts);
    }
    format!("{} nodes", settings.nodes)
}
