//! The programs in `examples/` and the code in the manual and both READMEs.

// Each of these has a test that runs its `main`. As modules, they need no binaries of their own.
#[path = "../../../../../examples/scheduled_job.rs"]
mod scheduled_job;
#[path = "../../../../../examples/shared_document.rs"]
mod shared_document;
#[path = "../../../../../examples/single_flight.rs"]
mod single_flight;
#[path = "../../../../../examples/task_queue.rs"]
mod task_queue;
#[path = "../../../../../examples/token_budget.rs"]
mod token_budget;

mod commands;

use std::fs;

const README: &str = include_str!("../../../../../README.md");
const RUSSIAN_README: &str = include_str!("../../../../../README.ru.md");

#[test]
fn every_example_is_a_module_here() {
    let examples = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples")).unwrap();
    for example in examples.map(Result::unwrap).filter(|example| example.path().is_file()) {
        let name = example.file_name().into_string().unwrap();
        assert!(include_str!("mod.rs").contains(&format!("/examples/{name}\"]")), "{name} is not included");
        assert!(fs::read_to_string(example.path()).unwrap().contains("#[test]"), "{name} has no test");
    }
}

/// The language and the lines of each code block, without comments. Plain text may be translated.
fn code(page: &str) -> Vec<(&str, Vec<&str>)> {
    let blocks = page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    blocks
        .filter(|(language, _)| !["", "text", "mermaid"].contains(language))
        .map(|(language, block)| {
            let comment = if language.starts_with("rust") { "// " } else { "# " };
            let lines = block.lines().map(|line| line.split(comment).next().unwrap_or(line).trim_end());
            (language, lines.filter(|line| !line.is_empty()).collect())
        })
        .collect()
}

#[test]
fn the_russian_readme_has_the_same_code() {
    let english = code(README);
    for wanted in ["sh", "rust"] {
        assert!(english.iter().any(|(language, _)| language.starts_with(wanted)), "no {wanted} block");
    }
    assert_eq!(code(RUSSIAN_README), english);
}
