//! What the manual's Cargo commands select. These tests ask Cargo, and compile nothing.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

/// The dependencies that count in `cargo run`, and in `cargo test`.
const RUN: &str = "--edges=normal,build";
const TEST: &str = "--edges=normal,build,dev";

#[test]
fn plain_cargo_test_builds_no_database_and_no_metrics() {
    let built = packages(&[TEST]);
    assert!(contains(&built, "stateright") && contains(&built, "turmoil"), "{built:#?}");
    for name in ["tokio-postgres", "libsqlite3-sys", "metrics"] {
        assert!(!contains(&built, name), "`cargo tree {TEST} --invert {name}` shows what needs it");
    }
}

#[test]
fn the_explorer_reuses_what_cargo_test_has_compiled() {
    let of_explorer = packages(&[RUN, "--package=redfence-model"]);
    assert!(contains(&of_explorer, "tokio"), "{of_explorer:#?}");
    let needed: BTreeSet<_> = of_explorer.iter().map(|package| without_features(package)).collect();
    let mut only_in_run = &packages(&[RUN]) - &packages(&[TEST]);
    only_in_run.retain(|package| needed.contains(without_features(package)));
    assert!(
        only_in_run.is_empty(),
        "add the dev-dependency that changes these features to redfence-test-features: {only_in_run:#?}"
    );
}

/// Without `--package`, `cargo run` looks only in the default members.
#[test]
fn the_manuals_commands_name_one_program_each() {
    let workspace = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let workspace: Value = serde_json::from_str(&workspace).expect("JSON");
    let defaults = workspace["workspace_default_members"].as_array().expect("default members");
    let packages = workspace["packages"].as_array().expect("packages").iter();
    let selected = packages.filter(|package| defaults.contains(&package["id"]));
    let targets: Vec<_> =
        selected.flat_map(|package| package["targets"].as_array().expect("targets")).collect();
    for (kind, name) in [("bin", "explore"), ("example", "shared_document")] {
        let found = targets.iter().filter(|target| target["kind"][0] == kind && target["name"] == name);
        assert_eq!(found.count(), 1, "cargo run --{kind} {name}");
    }
}

/// Each package that a build with these options compiles, with its version and its features.
fn packages(options: &[&str]) -> BTreeSet<String> {
    let tree = cargo(&[&["tree", "--prefix=none", "--format={p} [{f}]"], options].concat());
    let lines = tree.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn contains(packages: &BTreeSet<String>, name: &str) -> bool {
    packages.iter().any(|package| package.split(' ').next() == Some(name))
}

fn without_features(package: &str) -> &str {
    package.rsplit_once(" [").expect("a list of features").0
}

fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    command.args(arguments).args(["--offline", "--color=never"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = command.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}
