//! Checks statements of the manual against the tree, such as that the files which `proto/safety.md` names
//! exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn every_file_that_a_rule_points_at_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let safety = fs::read_to_string(root.join("proto/safety.md")).expect("proto/safety.md");
    for line in safety.lines().filter(|line| rule(line).is_some()) {
        for path in
            line.split('`').skip(1).step_by(2).filter(|code| code.ends_with(".rs") || code.ends_with(".lua"))
        {
            let found = path.contains('*') || root.join(path).exists();
            assert!(found, "{path} does not exist: {line}");
        }
    }
}

/// The number of a field report, the file of its test, and the test's name.
type ReportTests = BTreeSet<(String, String, String)>;

#[test]
fn every_field_report_in_use_is_in_the_list_with_its_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let list = fs::read_to_string(root.join("tests/field-reports.md")).expect("tests/field-reports.md");
    let (mut entries, mut listed) = (BTreeSet::new(), ReportTests::new());
    for entry in list.split("\n- **B").skip(1) {
        let (number, text) = entry.split_once("**").expect("- **B37** ..");
        assert!(entries.insert(number.to_owned()), "B{number} is there twice");
        let mut file = "";
        let before = listed.len();
        // The last entry is followed by the addresses of the links.
        let text = text.split("\n\n").next().unwrap_or_default();
        for code in text.split('`').skip(1).step_by(2) {
            if code.ends_with(".rs") {
                file = code;
            } else {
                listed.insert((number.to_owned(), file.to_owned(), code.to_owned()));
            }
        }
        assert!(listed.len() > before || text.contains("No test: "), "B{number} has no test, and no reason");
    }
    let (mut used, mut shown) = (BTreeSet::new(), ReportTests::new());
    for (path, text) in sources(root).into_iter().chain(documents(root)) {
        used.extend(words(&text).filter_map(|word| report_number(word, 'B')));
        let file = path.strip_prefix(root).expect("below the root").to_string_lossy().replace('\\', "/");
        for name in text.split("fn ").skip(1).filter_map(|rest| words(rest).next()) {
            let numbers = name.split('_').map_while(|part| report_number(part, 'b'));
            shown.extend(numbers.map(|number| (number, file.clone(), name.to_owned())));
        }
    }
    let unknown: Vec<_> = used.difference(&entries).collect();
    assert!(unknown.is_empty(), "numbers that tests/field-reports.md does not explain: {unknown:?}");
    let missing: Vec<_> = shown.difference(&listed).collect();
    let gone: Vec<_> = listed.difference(&shown).collect();
    assert!(missing.is_empty() && gone.is_empty(), "not in the list: {missing:?}; not in the code: {gone:?}");
    assert!(shown.len() > 90, "tests with a number: {}", shown.len());
}

#[test]
fn every_environment_variable_is_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let variables = |text: &str| -> BTreeSet<String> {
        let is_name = |word: &&str| word.starts_with("REDFENCE_") && word.len() > "REDFENCE_".len();
        let shouts = |word: &&str| !word.contains(|c: char| c.is_ascii_lowercase()) && !word.ends_with('_');
        words(text).filter(is_name).filter(shouts).map(str::to_owned).collect()
    };
    let pages = ["CONTRIBUTING.md", "crates/redfence-cli/README.md"];
    let tables = pages.map(|name| fs::read_to_string(root.join(name)).expect(name)).concat();
    let rows = tables.lines().filter(|line| line.starts_with("| `REDFENCE_"));
    let table: BTreeSet<String> = rows.flat_map(variables).collect();
    let read: BTreeSet<String> = sources(root).iter().flat_map(|(_, text)| variables(text)).collect();
    assert_eq!(table, read, "in the tables of {pages:?} (left) and in the code (right)");
    for (path, text) in documents(root) {
        let unknown: Vec<_> = variables(&text).difference(&read).cloned().collect();
        assert!(unknown.is_empty(), "{}: no such variable: {unknown:?}", path.display());
    }
}

/// A `select!` that polls in random order would make two runs of one seed differ.
#[test]
fn what_the_simulation_runs_polls_its_branches_in_order() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let simulated = ["src/backend/redlock", "src/lease", "src/lock"];
    let mut met = 0;
    for (path, text) in simulated.iter().flat_map(|folder| texts(&root.join(folder))) {
        for after in text.split("select! {").skip(1) {
            met += 1;
            assert!(after.trim_start().starts_with("biased;"), "{}: {:.80}", path.display(), after.trim());
        }
    }
    assert!(met > 3, "{met} places");
}

/// The number in `B37` or `b45c`.
fn report_number(word: &str, letter: char) -> Option<String> {
    let number = word.strip_prefix(letter)?;
    let digits = number.strip_suffix(|c: char| c.is_ascii_lowercase()).unwrap_or(number);
    (!digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())).then(|| number.to_owned())
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// All code: this library, its crates, the model, their tests, and the scripts.
fn sources(root: &Path) -> Vec<(PathBuf, String)> {
    let folders =
        ["proto", "src", "crates", "model", "tests", "benches", "examples", "python/src", "scripts", ".ci"];
    let is_code = |path: &Path| {
        let end = path.extension().and_then(|end| end.to_str());
        matches!(end, None | Some("rs" | "lua" | "txt" | "c" | "mjs" | "py" | "js" | "trycmd"))
            && !path.ends_with("tests/repository/rules.rs")
    };
    folders.iter().flat_map(|folder| files(&root.join(folder), &is_code)).collect()
}

/// The manual, and the other pages for users and contributors.
fn documents(root: &Path) -> Vec<(PathBuf, String)> {
    let is_document = |path: &Path| path.extension().is_some_and(|end| end == "md");
    let mut found = files(&root.join("docs"), &is_document);
    let readmes =
        ["crates/redfence-cli/README.md", "model/README.md", "model/proof/README.md", "tests/README.md"];
    for name in ["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].into_iter().chain(readmes) {
        found.push((root.join(name), fs::read_to_string(root.join(name)).expect(name)));
    }
    found
}

/// The rule that a line of the table is about.
fn rule(line: &str) -> Option<&str> {
    let name = line.strip_prefix("| ")?.split(' ').next()?;
    let digits = name.strip_prefix('R')?;
    (!digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())).then_some(name)
}

pub(crate) fn texts(folder: &Path) -> Vec<(PathBuf, String)> {
    let is_source = |path: &Path| {
        path.file_name().is_some_and(|name| name != "rules.rs")
            && path.extension().is_some_and(|end| end == "rs" || end == "lua" || end == "txt")
    };
    files(folder, &is_source)
}

/// The text files below a folder that are wanted.
fn files(folder: &Path, wanted: &dyn Fn(&Path) -> bool) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, wanted));
        } else if wanted(&path)
            && let Ok(text) = fs::read_to_string(&path)
        {
            found.push((path, text));
        }
    }
    found
}
