//! `scripts/test long` runs the parts that are due, and records only real passes.

use std::fs;
use std::process::{Command, Output};

use tempfile::TempDir;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// What `scripts/test` does, with parts that run the file of their name if it exists.
const RUNNER: &str = r#"
set -euo pipefail
. "$0/scripts/packages"
. "$0/scripts/long"
check() { echo "ran $1"; [ ! -e "$1.sh" ] || . "./$1.sh"; }
long_part one "a :!a/excluded" check one
long_part two-1 b check two-1
long_part two-2 b check two-2
long_part_by_name named a check named
long_choose "$@"
[ -z "$long_listing" ] || { long_list; exit; }
long_check_environment
logs=$(mktemp -d -p .)
long_run
[ ! -e "$logs/failed" ]
"#;

struct Checkout(TempDir);

impl Checkout {
    fn new() -> Self {
        let checkout = Self(TempDir::new().expect("a folder"));
        for folder in ["a", "b", "tests"] {
            fs::create_dir(checkout.0.path().join(folder)).expect("a folder");
            checkout.write(&format!("{folder}/file"), "");
        }
        assert!(checkout.command("git").args(["init", "--quiet"]).status().expect("git runs").success());
        checkout
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), text).expect("a file");
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.0).env_clear().env("PATH", std::env::var_os("PATH").expect("PATH"));
        command
    }

    fn long(&self, arguments: &str) -> Command {
        let mut command = self.command("bash");
        command.args(["-c", RUNNER, ROOT]).args(arguments.split_whitespace());
        command
    }

    /// The exit code, and the parts that ran.
    fn run(&self, arguments: &str) -> (i32, String) {
        let output = self.long(arguments).output().expect("bash runs");
        let stdout = String::from_utf8_lossy(&output.stdout);
        let ran: Vec<_> = stdout.lines().filter_map(|line| line.strip_prefix("ran ")).collect();
        (output.status.code().expect("an exit code"), ran.join(" "))
    }
}

fn states(listing: &Output) -> Vec<String> {
    assert!(listing.status.success(), "{listing:?}");
    let line = |line: &str| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
    String::from_utf8_lossy(&listing.stdout).lines().map(line).collect()
}

#[test]
fn a_part_is_due_until_it_passes_and_again_when_an_input_changes() {
    let checkout = Checkout::new();
    assert_eq!(checkout.run("--due two"), (0, "two-1 two-2".into()));
    assert_eq!(checkout.run("--due"), (0, "one".into()));
    checkout.write("a/excluded", "");
    assert_eq!(checkout.run("--due"), (0, "".into()));

    checkout.write("b/file", "changed");
    let listing = checkout.long("--list").output().expect("bash runs");
    assert_eq!(states(&listing), ["one passed", "two-1 due", "two-2 due", "named by"]);
    assert_eq!(checkout.run("--due"), (0, "two-1 two-2".into()));
    checkout.write("a/new", "");
    assert_eq!(checkout.run("--due"), (0, "one".into()));
    fs::rename(checkout.0.path().join("a/new"), checkout.0.path().join("a/renamed")).expect("renamed");
    assert_eq!(checkout.run("--due"), (0, "one".into()));

    assert_eq!(checkout.run(""), (0, "one two-1 two-2".into()));
    assert_eq!(checkout.run("named"), (0, "named".into()));
}

#[test]
fn a_part_stays_due_if_it_fails_runs_no_test_or_its_inputs_change_meanwhile() {
    let checkout = Checkout::new();
    for (behavior, code) in
        [("false", 1), ("echo 'test result: ok. 0 passed; 0 failed'", 1), ("echo >>a/file", 0)]
    {
        checkout.write("one.sh", behavior);
        assert_eq!(checkout.run(""), (code, "one two-1 two-2".into()), "{behavior}");
        checkout.write("one.sh", "");
        assert_eq!(checkout.run("--due"), (0, "one".into()), "{behavior}");
    }
}

#[test]
fn an_interrupted_run_continues_with_the_interrupted_part() {
    let checkout = Checkout::new();
    checkout.write("two-1.sh", "kill -TERM $$");
    assert_eq!(checkout.run("--due"), (143, "one two-1".into()));
    checkout.write("two-1.sh", "");
    assert_eq!(checkout.run("--due"), (0, "two-1 two-2".into()));
}

#[test]
fn nothing_runs_with_an_unknown_part_a_shortening_variable_or_a_missing_input() {
    let checkout = Checkout::new();
    assert_eq!(checkout.run("one three"), (2, "".into()));

    let shortened = checkout.long("one").env("REDFENCE_SIM_SEEDS", "1").output().expect("bash runs");
    assert_eq!((shortened.status.code(), &shortened.stdout[..]), (Some(2), &[][..]));
    assert!(String::from_utf8_lossy(&shortened.stderr).contains("REDFENCE_SIM_SEEDS"));

    fs::remove_file(checkout.0.path().join("b/file")).expect("removed");
    assert_eq!(checkout.run("--due"), (1, "".into()));
}
