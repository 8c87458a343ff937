//! The manual agrees with the scenarios.

use std::collections::BTreeSet;
use std::path::PathBuf;

use redfence_model::checker::registry;
use redfence_model::explorer::{report, tour};
use redfence_model::world::scenario;
use redfence_testing::manual::pages_below;

fn docs() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// The file name and text of the model's README and of every page of the manual, except the generated scenario reference.
fn pages() -> Vec<(String, String)> {
    let mut pages = Vec::new();
    for path in pages_below(&docs()).into_iter().chain([docs().join("../model/README.md")]) {
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        if name != "scenarios.md" {
            pages.push((name, std::fs::read_to_string(path).expect("the page can be read")));
        }
    }
    pages
}

#[test]
fn the_reference_has_one_anchor_per_scenario_and_is_rewritten_when_stale() {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("docs-{}", std::process::id()));
    let all = scenario::everything();
    assert!(report::rewrite(&folder.join("missing"), &all).is_err());
    std::fs::create_dir_all(&folder).expect("a folder");
    let lessons = tour::files().expect("every schedule is possible").len();
    assert_eq!(report::rewrite(&folder, &all[1..]).expect("written").len(), lessons + 1);
    assert_eq!(report::stale(&folder, &all).expect("read").len(), 1);
    assert_eq!(report::rewrite(&folder, &all).expect("written").len(), 1);
    assert!(report::stale(&folder, &all).expect("read").is_empty());
    let page = std::fs::read_to_string(folder.join("reference/scenarios.md")).expect("the page");
    for name in registry::everything().iter().map(|entry| entry.name) {
        assert_eq!(page.matches(&format!("\n### {name}\n")).count(), 1, "{name}");
    }
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn the_manuals_reference_has_a_scenario_only_while_a_page_cites_it() {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("cited-{}", std::process::id()));
    let reference = folder.join("reference/scenarios.md");
    std::fs::create_dir_all(folder.join("reference")).expect("a folder");
    std::fs::copy(docs().join("reference/scenarios.md"), &reference).expect("copied");
    for (text, is_listed) in [("[lossy](scenarios.md#fact3-tokens-lossy)", true), ("", false)] {
        std::fs::write(folder.join("reference/other.md"), text).expect("written");
        report::rewrite(&folder, &scenario::everything()).expect("written");
        assert!(report::stale(&folder, &scenario::everything()).expect("read").is_empty());
        let page = std::fs::read_to_string(&reference).expect("the page");
        assert_eq!(page.contains("\n### fact3-tokens-lossy\n"), is_listed);
    }
    std::fs::remove_dir_all(folder).expect("removed");
}

#[test]
fn the_generated_parts_are_up_to_date() {
    let stale = report::stale(&docs(), &scenario::everything()).expect("the documents can be read");
    assert!(stale.is_empty(), "run `cargo run --bin explore -- report --unsearched`: {stale:?}");
}

#[test]
fn the_tour_has_no_stray_file_and_the_analysis_links_to_every_lesson() {
    let files = tour::files().expect("every schedule is possible");
    for entry in std::fs::read_dir(docs().join("tour")).expect("the folder can be read") {
        let present = entry.expect("an entry").file_name();
        assert!(files.iter().any(|(name, _)| present == **name), "no lesson generates {present:?}");
    }
    let analysis = std::fs::read_to_string(docs().join("limitations.md")).expect("the page can be read");
    for lesson in tour::lessons() {
        assert!(analysis.contains(&format!("(tour/{}.md)", lesson.name)), "{}", lesson.name);
    }
}

#[test]
fn every_scenario_named_in_the_documents_exists() {
    let known: BTreeSet<&str> = registry::everything().iter().map(|entry| entry.name).collect();
    let is_name = |word: &&str| {
        let family = word.split(|c: char| c.is_ascii_digit()).next().unwrap_or_default();
        word.contains('-') && ["fact", "s", "l", "f", "v", "j", "q"].contains(&family)
    };
    let mut named = 0;
    for (file, text) in pages() {
        for name in text.split('`').skip(1).step_by(2).filter(is_name) {
            assert!(known.contains(name), "{file} names `{name}`, which does not exist");
            named += 1;
        }
    }
    assert!(named >= 16, "the manual names only {named} scenarios");
}
