//! The manual agrees with the scenarios.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use redfence_model::checker::registry;
use redfence_model::explorer::{report, tour};
use redfence_testing::manual::pages_below;

fn docs() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

fn read(page: &Path) -> String {
    std::fs::read_to_string(page).expect("the page can be read")
}

fn scenario_names() -> BTreeSet<&'static str> {
    registry::everything().iter().map(|entry| entry.name).collect()
}

/// The Markdown files of the repository.
fn all_pages() -> Vec<PathBuf> {
    let root = docs().join("..");
    let mut pages = Vec::new();
    for folder in ["crates", "docs", "examples", "model", "proto", "python", "tests"] {
        pages.extend(pages_below(&root.join(folder)));
    }
    for entry in std::fs::read_dir(root).expect("the folder can be read") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    pages
}

/// The code spans of a page that begin as the name of a scenario does. `scripts/stage_site.py` links those that are one.
fn cited_scenarios<'a>(page: &'a str, known: &BTreeSet<&'static str>) -> Vec<&'a str> {
    // Models and mutants.
    const OTHER_NAMES: [&str; 5] = [
        "read-versions",
        "update-queue",
        "catch-up-backwards",
        "catch-up-without-vote",
        "catch-up-any-epoch",
    ];
    let family = |name: &str| {
        name.split_once('-').map(|(first, _)| first.trim_end_matches(char::is_numeric).to_owned())
    };
    let families: BTreeSet<String> = known.iter().filter_map(|name| family(name)).collect();
    let is_citation = |span: &&str| {
        span.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
            && family(span).is_some_and(|family| families.contains(&family))
            && !OTHER_NAMES.contains(span)
    };
    page.lines().flat_map(|line| line.split('`').skip(1).step_by(2)).filter(is_citation).collect()
}

#[test]
fn the_page_of_scenarios_has_one_anchor_for_each() {
    let page = report::scenario_page();
    for name in scenario_names() {
        assert_eq!(page.matches(&format!("\n### {name}\n")).count(), 1, "{name}");
    }
}

#[test]
fn a_missing_or_changed_page_is_rewritten() {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("docs-{}", std::process::id()));
    assert!(report::rewrite(&folder.join("missing")).is_err());
    std::fs::create_dir_all(&folder).expect("a folder");
    let files = tour::files().expect("every schedule is possible");
    assert_eq!(report::rewrite(&folder).expect("written").len(), files.len());
    std::fs::write(folder.join("tour/pause.md"), "changed").expect("written");
    assert_eq!(report::stale(&folder).expect("read").len(), 1);
    assert_eq!(report::rewrite(&folder).expect("written").len(), 1);
    assert!(report::stale(&folder).expect("read").is_empty());
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn the_generated_parts_are_up_to_date() {
    let stale = report::stale(&docs()).expect("the documents can be read");
    assert!(stale.is_empty(), "run `cargo run --bin explore -- report --unsearched`: {stale:?}");
}

#[test]
fn the_tour_has_no_stray_file_and_the_analysis_links_to_every_lesson() {
    let files = tour::files().expect("every schedule is possible");
    for entry in std::fs::read_dir(docs().join("tour")).expect("the folder can be read") {
        let present = entry.expect("an entry").file_name();
        assert!(files.iter().any(|(name, _)| present == **name), "no lesson generates {present:?}");
    }
    let analysis = read(&docs().join("limitations.md"));
    for (number, lesson) in (1..).zip(tour::lessons()) {
        let page = format!("(tour/{}.md)", lesson.name);
        let entry_in_index = format!("(tour/README.md#{number}-");
        assert!(analysis.contains(&page) || analysis.contains(&entry_in_index), "{}", lesson.name);
    }
}

#[test]
fn every_cited_scenario_exists() {
    let known = scenario_names();
    let mut cited = 0;
    for page in all_pages() {
        let text = read(&page);
        let links = text.matches("model.md#scenarios)").count();
        assert!(links <= 1, "{} should print the names as code, and link once", page.display());
        if links == 0 && !page.ends_with("concepts/model.md") {
            continue;
        }
        for name in cited_scenarios(&text, &known) {
            assert!(known.contains(name), "{} cites `{name}`, which is not a scenario", page.display());
            cited += 1;
        }
    }
    assert!(cited >= 80, "the pages have only {cited} citations");
}

#[test]
fn every_scenario_named_in_the_documents_exists() {
    let known = scenario_names();
    let is_name = |word: &&str| {
        let family = word.split(|c: char| c.is_ascii_digit()).next().unwrap_or_default();
        word.contains('-') && ["fact", "s", "l", "f", "v", "j", "q"].contains(&family)
    };
    let mut named = 0;
    for page in pages_below(&docs()).into_iter().chain([docs().join("../model/README.md")]) {
        for name in read(&page).split('`').skip(1).step_by(2).filter(is_name) {
            assert!(known.contains(name), "{} names `{name}`, which does not exist", page.display());
            named += 1;
        }
    }
    assert!(named >= 16, "the manual names only {named} scenarios");
}
