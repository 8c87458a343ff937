//! The table in `docs/operations/monitoring.md` matches the metrics in the code.

use std::fs;
use std::path::Path;

use redfence::metrics::{ALL, Metric};
use redfence_testing::manual::pages_below;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/monitoring.md");

fn row(metric: &Metric) -> String {
    let code = |name: &&str| format!("`{name}`");
    let mut labels: Vec<_> = metric.labels.iter().map(code).collect();
    if metric.has_class {
        labels.push("(`class`)".to_owned());
    }
    format!("| `{}` | {} | {} | {} |", metric.name, metric.kind.name(), labels.join(", "), metric.help)
}

#[test]
fn the_documentation_lists_every_metric_and_no_other() {
    let text = fs::read_to_string(FILE).expect("docs/operations/monitoring.md");
    let is_row = |line: &&str| line.starts_with("| `redfence_");
    let expected: Vec<_> = ALL.iter().map(row).collect();
    if std::env::var_os("REDFENCE_UPDATE").is_some_and(|set| set == "1") {
        let (mut lines, mut rows) = (Vec::new(), Some(expected.join("\n")));
        for line in text.lines() {
            if is_row(&line) {
                lines.extend(rows.take());
            } else {
                lines.push(line.to_owned());
            }
        }
        fs::write(FILE, lines.join("\n") + "\n").expect("docs/operations/monitoring.md");
        return;
    }
    let documented: Vec<_> = text.lines().filter(is_row).collect();
    assert_eq!(documented, expected, "REDFENCE_UPDATE=1 writes the table");
}

/// The source that names the counters which the server adds to those of the library.
const SERVER_COUNTERS: &str = include_str!("../../../crates/redfence-server/src/service/write_count.rs");

#[test]
fn no_document_names_a_metric_that_does_not_exist() {
    let mut found = 0;
    for path in pages_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")) {
        let text = fs::read_to_string(&path).expect("a page");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let suffixes = ["_seconds", "_total", "_ratio", "_bucket"];
        for word in words.filter(|word| {
            word.starts_with("redfence_") && suffixes.iter().any(|suffix| word.ends_with(suffix))
        }) {
            let name = word.trim_suffix("_bucket");
            let is_of_server = SERVER_COUNTERS.contains(&format!("\"{name}\""));
            assert!(
                is_of_server || ALL.iter().any(|metric| metric.name == name),
                "{}: {word}",
                path.display()
            );
            found += 1;
        }
    }
    assert!(found >= ALL.len() / 2, "names found: {found}");
}
