//! The committed counterexamples, which other suites replay, match what the model finds.
//!
//! `REDFENCE_UPDATE=1 scripts/test --test model counterexamples::` writes them anew; look
//! at each before committing it. `tests/redis/replay` drives them on real nodes.

use std::path::{Path, PathBuf};

use redfence_model::explorer::trace::Trace;

use crate::shortest::shortest;

/// The scenario and property of each file.
const FILES: &[(&str, &str)] = &[
    ("s1-clock-jump", "mutual-exclusion"),
    ("s3-empty-restart", "mutual-exclusion"),
    ("s8-stopped-clock", "mutual-exclusion"),
    ("s10-pause-after-check", "no-lost-update"),
    ("s12-plain-delete", "release-safety"),
    ("fact4-fence-on-writes", "no-lost-update"),
    ("fact5-fence", "fence-refuses"),
    ("fact6-empty-node-votes", "token-order"),
];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/support/counterexamples")
}

/// Formats a trace as JSON that is indented by two levels at most, so that each step and message is one line.
fn one_step_per_line(trace: &Trace) -> String {
    let pretty = trace.to_json().expect("JSON");
    let mut text = String::new();
    for line in pretty.lines() {
        let content = line.trim_start();
        let depth = (line.len() - content.len()) / 2;
        if depth > 2 || (depth == 2 && content.starts_with(['}', ']'])) {
            text.pop();
            if text.ends_with(',') {
                text.push(' ');
            }
            text += content;
        } else {
            text += line;
        }
        text.push('\n');
    }
    text
}

#[test]
fn every_file_is_what_the_model_finds() {
    let mut stale = Vec::new();
    for &(name, property) in FILES {
        let trace = shortest(name, property);
        assert!(trace.steps.iter().all(|step| step.does.is_some()), "{name}: steps without their actions");
        let fresh = one_step_per_line(&trace);
        assert_eq!(Trace::from_json(&fresh).expect("JSON"), trace);
        let file = folder().join(format!("{name}-{property}.json"));
        if std::env::var_os("REDFENCE_UPDATE").is_some_and(|value| value == "1") {
            std::fs::create_dir_all(folder()).expect("the folder can be made");
            std::fs::write(&file, fresh).expect("the file can be written");
        } else if std::fs::read_to_string(&file).unwrap_or_default() != fresh {
            stale.push(file);
        }
    }
    assert!(stale.is_empty(), "run with REDFENCE_UPDATE=1, then look at: {stale:?}");
    let mut expected: Vec<_> =
        FILES.iter().map(|(name, property)| format!("{name}-{property}.json")).collect();
    expected.sort();
    assert_eq!(committed_files(), expected, "a file that nobody looks after");
}

fn committed_files() -> Vec<String> {
    let entries = std::fs::read_dir(folder()).expect("the folder");
    let mut names: Vec<_> =
        entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}
