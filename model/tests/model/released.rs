//! The traces that earlier releases have saved still open.
//!
//! Each folder in `testdata` is named after the commit of the release that wrote its files; see
//! `docs/upgrading.md`. Never regenerate them.

use redfence_model::explorer::trace::{MarkKind, Trace};
use redfence_model::world::Action;
use serde_json::{Value, json};

use crate::cli::{explore, text};

/// Oldest first, from 0.1.0.
const RELEASES: [&str; 8] =
    ["3f761c1", "efecec4", "7857852", "65bacf0d", "8471ae65", "3c2cf8d5", "e7ac5613", "5bdfeb01"];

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
    for release in RELEASES {
        let trace = open(&format!("{release}/s12-plain-delete-release-safety"));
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
    for release in &RELEASES[2..] {
        for trace in ["s10-pause-after-check-no-lost-update", "s12-plain-delete-release-safety"] {
            let name = format!("{release}/{trace}");
            let released =
                serde_json::from_slice(&std::fs::read(path(&name)).expect("a fixture")).expect("JSON");
            let current = open(&name).to_json().expect("JSON");
            assert_kept(&released, &serde_json::from_str(&current).expect("JSON"), &name);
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
    assert!(matches!(action, Ok(Action::DeliverTogether { client: 1, nodes: 3, .. })), "{action:?}");
}
