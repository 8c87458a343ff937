//! Links in the documents resolve, the files that they name exist, and the manual's contents list every page.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use redfence_testing::manual::pages_below;

/// Code that begins with one of these is a path of the repository.
const FOLDERS: [&str; 11] = [
    "src/",
    "crates/",
    "model/",
    "proto/",
    "tests/",
    "docs/",
    "deploy/",
    "examples/",
    "benches/",
    "scripts/",
    ".ci/",
];

#[test]
fn links_lead_to_files_and_headings() {
    let mut problems = String::new();
    let mut found = 0;
    for file in documents() {
        for (number, line) in prose(&read(&file)) {
            for target in link_targets(line) {
                if target.contains("://") {
                    continue;
                }
                found += 1;
                let folder = file.parent().expect("a folder");
                if let Err(problem) = resolve(&file, folder, target) {
                    let _ = writeln!(problems, "{}:{number}: {target}: {problem}", file.display());
                }
            }
        }
    }
    assert!(found > 30, "links found: {found}");
    assert!(problems.is_empty(), "broken links:\n{problems}");
}

#[test]
fn the_table_of_contents_lists_every_page_once() {
    let docs = root().join("docs");
    let summary = read(&docs.join("SUMMARY.md"));
    let listed: Vec<_> = summary.lines().flat_map(link_targets).map(|target| docs.join(target)).collect();
    let mut pages = pages_below(&docs);
    pages.retain(|page| !page.ends_with("SUMMARY.md"));
    pages.extend(["../crates/redfence-cli/README.md", "../python/README.md"].map(|page| docs.join(page)));
    assert!(pages.len() > 40, "pages found: {pages:?}");
    pages.retain(|page| listed.iter().filter(|entry| *entry == page).count() != 1);
    assert!(pages.is_empty(), "docs/SUMMARY.md must list each of these exactly once: {pages:?}");
}

#[test]
fn paths_in_the_documents_exist() {
    let root = root();
    let mut problems = String::new();
    let mut found = 0;
    // The changelog also names what is gone.
    for file in documents().into_iter().filter(|file| !file.ends_with("CHANGELOG.md")) {
        for (number, line) in prose(&read(&file)) {
            for path in line.split('`').skip(1).step_by(2).filter(|code| is_path(code)) {
                found += 1;
                // A README of a member names its own files.
                let beside = file.with_file_name(path);
                if !root.join(path).exists() && !beside.exists() {
                    let _ = writeln!(problems, "{}:{number}: {path}", file.display());
                }
            }
        }
    }
    assert!(found > 30, "paths found: {found}");
    assert!(problems.is_empty(), "paths that do not exist:\n{problems}");
}

#[test]
fn every_message_quoted_for_troubleshooting_is_in_the_source() {
    let mut source = String::new();
    for member in ["", "crates/redfence-cli", "proto", "crates/redfence-server"] {
        shipped_code(&root().join(member).join("src"), &mut source);
    }
    let page = read(&root().join("docs/operations/troubleshooting.md"));
    let first_cells = page.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let quoted: Vec<_> = first_cells.flat_map(|cell| cell.split('"').skip(1).step_by(2)).collect();
    assert!(quoted.len() > 20, "messages found: {quoted:?}");
    let missing: Vec<_> = quoted.into_iter().filter(|message| !source.contains(message)).collect();
    assert!(missing.is_empty(), "no such messages: {missing:?}");
}

/// Appends the Rust and Lua code below `path`, without comments and tests, and with continued strings joined.
fn shipped_code(path: &Path, code: &mut String) {
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("a folder") {
            shipped_code(&entry.expect("an entry").path(), code);
        }
    } else if path.extension().is_some_and(|end| end == "rs" || end == "lua") && !path.ends_with("tests.rs") {
        let text = read(path);
        let lines = text.lines().map(str::trim).take_while(|line| *line != "mod tests {");
        for line in lines.filter(|line| !line.starts_with("//") && !line.starts_with("--")) {
            code.extend(line.strip_suffix('\\').map_or([line, "\n"], |continued| [continued, ""]));
        }
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn documents() -> Vec<PathBuf> {
    let root = root();
    let mut found = pages_below(&root.join("docs"));
    found.extend(pages_below(&root.join("tests")));
    let crates =
        fs::read_dir(root.join("crates")).expect("crates/").map(|entry| entry.expect("a crate").path());
    let folders =
        ["", "examples/node", "model", "model/proof", "model/trace", "proto", "python", "python/tests"];
    let folders = folders.map(|folder| root.join(folder));
    for folder in folders.into_iter().chain(crates) {
        for entry in fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.extension().is_some_and(|end| end == "md") {
                found.push(path);
            }
        }
    }
    found.sort();
    assert!(found.len() > 10, "documents found: {found:?}");
    found
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// The lines outside of code blocks, numbered from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    text.lines().enumerate().filter_map(move |(index, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        (!in_code && !is_fence).then_some((index + 1, line))
    })
}

/// The targets of `[text](target)` and `![text](target)`.
fn link_targets(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(target, _)| target))
}

fn is_path(code: &str) -> bool {
    FOLDERS.iter().any(|folder| code.starts_with(folder))
        && code.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
}

/// Whether the target exists, seen from `folder`, and has the heading that it asks for.
fn resolve(file: &Path, folder: &Path, target: &str) -> Result<(), String> {
    let (path, heading) = match target.split_once('#') {
        Some((path, heading)) => (path, Some(heading)),
        None => (target, None),
    };
    let target = if path.is_empty() { file.to_path_buf() } else { folder.join(path) };
    if !target.exists() {
        return Err("no such file".into());
    }
    match heading {
        Some(heading) if !anchors(&read(&target)).contains(heading) => Err("no such heading".into()),
        _ => Ok(()),
    }
}

/// The anchors of a page's headings: lower case, spaces to hyphens, no punctuation.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter_map(|(_, line)| {
        let heading = line.trim_start_matches('#');
        (heading.len() < line.len()).then(|| heading.trim())
    });
    headings
        .map(|heading| {
            let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            kept.map(|c| if c == ' ' { '-' } else { c.to_ascii_lowercase() }).collect()
        })
        .collect()
}
