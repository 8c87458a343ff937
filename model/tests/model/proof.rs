//! An undecided question names the theorems that cover it, and no others.

use redfence_model::world::scenario::{self, Verdict};
use redfence_model::world::{Property, question};
use serde_json::{Value, json};

use crate::cli::{explore, text};

const PROPERTIES: [Property; 3] = [Property::MutualExclusion, Property::TokenOrder, Property::NoLostUpdate];

#[test]
fn no_recorded_violation_is_called_proved() {
    let mut violations = 0;
    let mut covered = 0;
    for scenario in scenario::everything() {
        for expect in &scenario.expect {
            let proof = question::proof(&scenario.settings, expect.property);
            covered += usize::from(proof.is_some());
            if expect.verdict == Verdict::Violated {
                assert_eq!(proof, None, "{}: {}", scenario.name, expect.property.name());
                violations += 1;
            }
        }
    }
    assert!(violations > 50 && covered > 20, "{violations} violations, {covered} covered properties");
}

#[test]
fn each_theorem_covers_only_the_questions_that_meet_its_assumptions() {
    const ALL: [bool; 3] = [true; 3];
    const WITHOUT_EXCLUSION: [bool; 3] = [false, true, true];
    const NONE: [bool; 3] = [false; 3];
    for (name, expected) in [
        ("custom~nodes=5~clients=3~attempts=2~counters=2,0,1~loss=2~pause=1~partition=1", ALL),
        ("custom~delayed-write=1~client-crash=1~extension=1~durable-restart=2", ALL),
        ("custom~nodes=5~empty-restart=1~old-copy=1", ALL),
        ("custom~ttl=5", ALL),
        ("custom~margin=0", WITHOUT_EXCLUSION),
        ("custom~ttl=5~drift=1~margin=4", WITHOUT_EXCLUSION),
        ("custom~slow-clients=1", WITHOUT_EXCLUSION),
        ("custom~jump=1", WITHOUT_EXCLUSION),
        ("custom~jump-back=1", WITHOUT_EXCLUSION),
        ("custom~stopped-clock=1", WITHOUT_EXCLUSION),
        ("custom~client-clock-back=1", WITHOUT_EXCLUSION),
        ("custom~eviction=1", WITHOUT_EXCLUSION),
        ("custom~fence=writes", [true, true, false]),
        ("custom~fence=none", [true, true, false]),
        ("custom~empty-restart=1~old-copy=1", NONE),
        ("custom~protocol=classic", NONE),
        ("custom~record-eviction=1", NONE),
        ("custom~repeated-request=1", NONE),
        ("custom~durable-restart=1~joiner-repeat=1", NONE),
        ("fact10-no-copy~pause=0", NONE),
        ("f4-lost-counter~attempts=2", NONE),
    ] {
        let settings = question::find(name).expect(name).settings;
        assert_eq!(
            PROPERTIES.map(|property| question::proof(&settings, property).is_some()),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_proved_property_stays_unknown_in_the_text_the_document_and_the_exit_code() {
    let arguments = ["check", "--nodes", "5", "--fault", "empty-restart,jump-back", "--max-time", "1"];
    let output = explore(&arguments);
    assert_eq!(output.status.code(), Some(1));
    let printed = text(&output.stdout);
    let line = |property: &str| printed.lines().find(|line| line.starts_with(property)).expect(property);
    assert!(
        line("token-order: unknown").ends_with("any number of nodes by the theorems T1 and T2"),
        "{printed}"
    );
    assert!(!line("mutual-exclusion: unknown").contains("proved"), "{printed}");
    assert!(printed.contains("model/proof/README.md"), "{printed}");

    let output = explore(&[&arguments[..], &["--json"]].concat());
    assert_eq!(output.status.code(), Some(1));
    let document: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let answer = &document["scenarios"][0];
    assert_eq!(answer["holds"], false);
    for (index, theorems) in [Value::Null, json!(["T1", "T2"]), json!(["T1", "Fence"])].iter().enumerate() {
        assert_eq!(answer["properties"][index]["found"], "unknown");
        assert_eq!(answer["properties"][index]["proved_by"], *theorems);
    }
}

#[test]
fn a_decided_question_names_no_proof() {
    let printed = text(&explore(&["check", "--nodes", "1", "--fault", "pause"]).stdout);
    assert!(printed.contains("token-order: holds") && !printed.contains("proved"), "{printed}");
}

#[test]
fn every_named_theorem_is_on_the_page_of_the_proof() {
    let page = include_str!("../../proof/README.md");
    let settings = question::find(question::CUSTOM).expect("the default").settings;
    for property in PROPERTIES {
        for theorem in question::proof(&settings, property).expect("a proof").theorems {
            assert!(page.contains(&format!("\n| {theorem} | ")), "{theorem}");
        }
    }
}
