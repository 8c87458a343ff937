//! The scenarios of the smaller models have their expected results.

use std::collections::BTreeSet;

use redfence_model::checker::Control;
use redfence_model::checker::registry::{self, Entry};
use redfence_model::explorer::report;
use redfence_model::world::scenario::{Size, Verdict};

pub(crate) fn assert_expected_results(is_selected: impl Fn(&Entry) -> bool) {
    let entries: Vec<Entry> = registry::everything().into_iter().filter(is_selected).collect();
    assert!(!entries.is_empty(), "there are such scenarios");
    let mut failures = Vec::new();
    for entry in entries {
        let outcome = entry.check(2, &Control::default());
        println!("{}", report::line(&outcome));
        failures.extend((!outcome.is_ok()).then(|| report::line(&outcome)));
    }
    assert!(failures.is_empty(), "not as expected:\n{}", failures.join("\n"));
}

/// The main model and the queue have tests of their own.
#[test]
fn the_quick_scenarios_have_the_expected_results() {
    assert_expected_results(|entry| {
        entry.size == Size::Quick && ![registry::LOCK, registry::QUEUE].contains(&entry.model)
    });
}

#[test]
#[ignore = "long"]
fn the_wait_list_holds_with_larger_bounds() {
    assert_expected_results(|entry| entry.model.name == "wait-list" && entry.size == Size::Full);
}

#[test]
fn a_wrong_expectation_is_contradicted() {
    let is_ok = |name: &str, change: fn(&mut Entry)| {
        let mut entry = registry::find(name).expect("a scenario");
        change(&mut entry);
        entry.check(2, &Control::default()).is_ok()
    };
    assert!(is_ok("semaphore-counting", |_| ()) && is_ok("store-abandoned-versioned", |_| ()));
    assert!(!is_ok("semaphore-counting", |entry| entry.expect[0].verdict = Verdict::Holds));
    assert!(!is_ok("semaphore-counting", |entry| entry.expect[0].steps = Some(5)));
    assert!(!is_ok("store-abandoned-versioned", |entry| entry.expect[0].verdict = Verdict::Violated));
    assert!(!is_ok("store-abandoned-versioned", |entry| entry.states = Some(1)));
}

#[test]
fn names_are_unique_and_every_model_in_the_source_is_registered() {
    let all = registry::everything();
    assert_eq!(all.iter().map(|entry| entry.name).collect::<BTreeSet<_>>().len(), all.len());
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let is_model = |path: &std::path::PathBuf| {
        let file = if path.is_dir() { path.join("mod.rs") } else { path.clone() };
        let text = std::fs::read_to_string(file).unwrap_or_default();
        ["\nimpl Model for ", "System for "].iter().any(|mark| text.contains(mark))
            && !path.ends_with("check")
    };
    let list = |source| std::fs::read_dir(root.join(source)).expect("a folder of sources");
    let folders = ["src/smaller", "core/src"];
    let paths = folders.into_iter().flat_map(list).map(|entry| entry.expect("an entry").path());
    let models: Vec<_> = paths.filter(is_model).collect();
    let registered: BTreeSet<&str> = all.iter().map(|entry| entry.model.name).collect();
    assert_eq!(models.len(), registered.len(), "{models:?} against {registered:?}");
}

#[test]
fn every_violated_invariant_of_a_smaller_model_is_explained() {
    for entry in registry::everything().iter().filter(|entry| entry.model != registry::LOCK) {
        for expect in entry.expect.iter().filter(|expect| expect.verdict == Verdict::Violated) {
            assert!(registry::meaning(expect.property).is_some(), "{}: {}", entry.name, expect.property);
        }
    }
}

#[test]
fn the_trace_of_an_update_shows_both_applications() {
    let entry = registry::find("update-ignores-age").expect("a scenario");
    let path = entry.shortest("at-most-once", &Control::default()).expect("a search").expect("a violation");
    let steps = entry.record(&path).expect("a trace").steps;
    let mut sentences = steps.iter().map(|step| &step.sentence);
    for part in ["gets no reply", "to version 1", "forgets", "to version 2"] {
        assert!(sentences.any(|sentence| sentence.contains(part)), "{part}");
    }
}
