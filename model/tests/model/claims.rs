//! stateright decides the headline claims, and finds a counterexample to each without its safeguard.
//!
//! Each test also compares the scenario's other verdicts, state count and trace lengths with the
//! recorded ones. The `scenarios` module skips these scenarios.

use redfence_model::check::{Checker, Control};
use redfence_model::report;
use redfence_model::scenario::{self, Verdict};
use redfence_model::world::Property;

macro_rules! claims {
    ($($test:ident: $scenario:literal, $property:ident $verdict:ident;)+) => {
        pub(crate) const SCENARIOS: &[&str] = &[$($scenario),+];

        $(#[test]
        fn $test() {
            decide($scenario, Property::$property, Verdict::$verdict);
        })+
    };
}

claims! {
    exclusion_holds_under_clock_drift_and_a_gc_pause: "fact8-drift-and-pause", MutualExclusion Holds;
    exclusion_fails_with_too_small_a_drift_margin: "fact8-small-margin", MutualExclusion Violated;
    exclusion_fails_if_the_clock_stops_during_the_pause: "fact8-stopped-clock", MutualExclusion Violated;
    exclusion_holds_when_nodes_and_clients_both_drift: "fact8-both-drift", MutualExclusion Holds;

    exclusion_holds_when_an_extension_spans_a_rejoin: "r2-longer-ttl-repaired", MutualExclusion Holds;
    exclusion_fails_if_that_extension_ignores_epochs: "r2-longer-ttl", MutualExclusion Violated;

    tokens_are_ordered_without_clocks: "fact3-tokens", TokenOrder Holds;
    tokens_repeat_without_write_back: "f3-no-write-back", TokenOrder Violated;

    no_update_is_lost_with_fencing: "fact5-fence", NoLostUpdate Holds;
    an_update_is_lost_without_fencing: "f1-no-token", NoLostUpdate Violated;
    an_update_is_lost_if_only_writes_are_fenced: "f5-fence-on-writes", NoLostUpdate Violated;
}

fn decide(name: &str, property: Property, verdict: Verdict) {
    let scenario = scenario::find(name).expect("a scenario of this name");
    let outcome = scenario::check_with(Checker::Stateright, &scenario, 2, &Control::default());
    println!("{}", report::line(&outcome));
    let claim = outcome.properties.iter().find(|found| found.expect.property == property);
    assert_eq!(claim.map(|claim| claim.found), Some(verdict));
    assert!(outcome.is_ok(), "{}", report::line(&outcome));
}
