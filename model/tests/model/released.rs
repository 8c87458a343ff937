//! The traces that earlier releases have saved still open.
//!
//! Each folder in `testdata` is named after the commit of the first release that wrote its files; see
//! `docs/upgrading.md`. Never regenerate them.

use std::assert_matches;

use redfence_model::explorer::trace::{MarkKind, Trace};
use redfence_model::world::Action;
use serde_json::{Value, json};

use crate::cli::{explore, text};

/// Each release, and the folder with the same bytes that it saves for `s12-plain-delete`.
const PLAIN_DELETE: [(&str, &str); 9] = [
    ("0.1.0", "3f761c1"),
    ("0.2.0", "efecec4"),
    ("0.3.0", "7857852"),
    ("0.4.0", "7857852"),
    ("0.5.0", "7857852"),
    ("0.6.0", "3c2cf8d5"),
    ("0.7.0", "3c2cf8d5"),
    ("0.8.0", "3c2cf8d5"),
    ("0.9.0", "3c2cf8d5"),
];

/// The same for `s10-pause-after-check`, which is recorded since 0.3.0.
const PAUSE_AFTER_CHECK: [(&str, &str); 7] = [
    ("0.3.0", "7857852"),
    ("0.4.0", "65bacf0d"),
    ("0.5.0", "65bacf0d"),
    ("0.6.0", "3c2cf8d5"),
    ("0.7.0", "3c2cf8d5"),
    ("0.8.0", "3c2cf8d5"),
    ("0.9.0", "3c2cf8d5"),
];

fn path(name: &str) -> String {
    format!("{}/tests/testdata/{name}.json", env!("CARGO_MANIFEST_DIR"))
}

/// Reads a fixture, after checking that `explore draw` accepts it.
fn open(name: &str) -> Trace {
    let file = path(name);
    let output = explore(&["draw", &file]);
    assert!(text(&output.stdout).contains("violated from step"), "{}", text(&output.stderr));
    Trace::from_json(&std::fs::read_to_string(file).expect("a fixture")).expect("a trace")
}

#[test]
fn a_trace_of_each_release_opens() {
    for (release, folder) in PLAIN_DELETE {
        let trace = open(&format!("{folder}/s12-plain-delete-release-safety"));
        assert_eq!(trace.mutant.as_deref(), Some("plain-delete"), "{release}");
        let last = trace.steps.last().expect("a step");
        assert_eq!(last.after.violated, ["release-safety"], "{release}");
        assert!(last.marks.iter().any(|mark| mark.kind == MarkKind::Violation), "{release}");
    }
}

/// Asserts that `current` has everything that `released` has. Objects may gain fields.
fn assert_kept(released: &Value, current: &Value, at: &str) {
    match (released, current) {
        (Value::Object(fields), _) => {
            for (name, field) in fields {
                assert_kept(field, &current[name], &format!("{at}.{name}"));
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                assert_kept(old, new, &format!("{at}[{index}]"));
            }
        }
        _ => assert_eq!(released, current, "{at}"),
    }
}

#[test]
fn a_trace_of_0_3_0_or_later_loses_no_field() {
    let traces = [
        ("s10-pause-after-check-no-lost-update", &PAUSE_AFTER_CHECK[..]),
        ("s12-plain-delete-release-safety", &PLAIN_DELETE[2..]),
    ];
    for (trace, releases) in traces {
        for (release, folder) in releases {
            let name = format!("{folder}/{trace}");
            let released =
                serde_json::from_slice(&std::fs::read(path(&name)).expect("a fixture")).expect("JSON");
            let current = open(&name).to_json().expect("JSON");
            assert_kept(
                &released,
                &serde_json::from_str(&current).expect("JSON"),
                &format!("{release}: {trace}"),
            );
        }
    }
}

#[test]
fn former_names_in_a_trace_keep_their_meaning() {
    let trace = open("3f761c1/s3-empty-restart-belief");
    let last = trace.moment(11);
    assert_eq!(last.violated, ["mutual-exclusion"]);
    let holders = last.clients.iter().filter(|client| client.in_validity && client.validity_left.is_some());
    assert_eq!(holders.count(), 2);
    let action = serde_json::from_value(json!({"hear": {"client": 1, "nodes": 3, "order": 0}}));
    assert_matches!(action, Ok(Action::DeliverTogether { client: 1, nodes: 3, .. }));
}
