//! A search contradicts a wrong expectation, and gives no verdict unless it is complete.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use redfence_model::checker::registry::{self, Entry};
use redfence_model::checker::{AnyModel, Control, Search, named_properties, now};
use redfence_model::world::Property;
use redfence_model::world::scenario::{self, Expect, Scenario, Verdict};

/// A search that is given no thread takes one.
#[test]
fn a_wrong_expectation_is_contradicted() {
    let expect = |property, verdict| Expect { property, verdict, steps: None };
    let check = |name, expect| {
        let scenario = Scenario { expect, ..scenario::find(name).expect("a scenario") };
        let outcome = Entry::from(scenario).check(0, &Control::default());
        assert!(!outcome.is_ok(), "{name}");
        outcome.found.iter().map(|found| (found.verdict, found.steps)).collect::<Vec<_>>()
    };
    let safe = [Property::ReleaseSafety, Property::MutualExclusion].map(|p| expect(p, Verdict::Holds));
    assert_eq!(check("s6-failover", safe.to_vec()), [(Verdict::Holds, None), (Verdict::Violated, Some(7))]);
    let joins =
        vec![expect(Property::TokenOrder, Verdict::Holds), expect(Property::Joined, Verdict::Reached)];
    assert_eq!(check("v2-two-nodes", joins), [(Verdict::Holds, None), (Verdict::Unreached, None)]);
}

#[test]
fn a_search_that_ends_at_a_limit_gives_no_verdict() {
    let stopped = Control::default();
    stopped.stop.store(true, Ordering::Relaxed);
    let controls = [
        stopped,
        Control { deadline: Some(now()), ..Control::default() },
        Control { max_states: Some(1_000), ..Control::default() },
        Control { max_bytes: Some(100_000), ..Control::default() },
    ];
    let entry = registry::find("s10-pause-after-check-repaired").expect("a scenario");
    for control in controls {
        let outcome = entry.check(2, &control);
        assert!(!outcome.complete, "{control:?}");
        assert!(outcome.found.iter().all(|found| found.verdict != Verdict::Holds), "{:?}", outcome.found);
    }
}

#[test]
fn every_scenario_fits_into_one_stateright_model() {
    for scenario in scenario::everything() {
        let fits = (1..=redfence_model::model::MAX_PROPERTIES).contains(&scenario.expect.len());
        assert!(fits, "{}", scenario.name);
    }
}

/// Counts to 200 and fails there.
struct Panicking;

impl stateright::Model for Panicking {
    type State = u8;
    type Action = ();

    fn init_states(&self) -> Vec<u8> {
        vec![0]
    }

    fn actions(&self, _: &u8, actions: &mut Vec<()>) {
        actions.push(());
    }

    fn next_state(&self, state: &u8, (): ()) -> Option<u8> {
        assert!(*state < 200, "too far");
        Some(state + 1)
    }

    fn properties(&self) -> Vec<stateright::Property<Self>> {
        vec![stateright::Property::always("true", |_, _| true)]
    }
}

#[test]
fn a_thread_that_fails_ends_the_search() {
    for strategy in [Search::Shortest, Search::Verdict(2)] {
        let search = || {
            let model = Arc::new(AnyModel::new(Arc::new(Panicking), named_properties(&Panicking)));
            model.find(strategy, &Control::default(), &["true"], &[]).states
        };
        assert!(std::panic::catch_unwind(search).is_err(), "{strategy:?}");
    }
}
