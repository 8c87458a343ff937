//! `run --also`, `--read`, `--write` and `--leader`.

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

use crate::run::SOON;
use crate::servers::Servers;
use crate::support::{KillOnDrop, wait_until};

const BINARY: &str = env!("CARGO_BIN_EXE_redfence");

struct Jobs {
    nodes: Servers,
    directory: TempDir,
}

impl Jobs {
    fn new() -> Self {
        Self { nodes: Servers::start(3), directory: tempfile::tempdir().unwrap() }
    }

    /// A job that logs its start and its slow reaction to SIGTERM, and ends when the file `NAME.end` appears.
    fn start(&self, name: &str, options: &[&str]) -> KillOnDrop {
        let script = format!(
            "trap 'sleep 0.2; echo {name} stopped >>log; exit 1' TERM; echo {name} $REDFENCE_TOKEN >>log; \
             until [ -e {name}.end ]; do sleep 0.05; done"
        );
        let mut command = self.nodes.command(&[&["run", "-c", &script], options].concat());
        KillOnDrop::spawn(command.current_dir(&self.directory).env("SHELL", "/bin/sh")).expect("it starts")
    }

    /// Waits for this many lines.
    fn log(&self, lines: usize) -> Vec<String> {
        let read = || fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        wait_until(SOON, || read().lines().count() >= lines);
        read().lines().map(str::to_owned).collect()
    }

    fn end(&self, name: &str) {
        fs::write(self.directory.path().join(format!("{name}.end")), "").unwrap();
    }

    fn status(&self, lock: &str) -> Value {
        self.nodes.redfence(&["status", lock, "--json"]).expect(0).json()
    }

    fn break_lock(&self, lock: &str) {
        self.nodes.redfence(&["break", lock, "--reason=test", "--yes"]).expect(0);
    }
}

fn exit_code(job: &mut KillOnDrop) -> Option<i32> {
    wait_until(SOON, || job.child().try_wait().unwrap().is_some());
    job.child().wait().unwrap().code()
}

fn token(line: &str, name: &str) -> u64 {
    line.strip_prefix(name).and_then(|token| token.trim().parse().ok()).expect(line)
}

#[test]
fn a_command_gets_the_token_of_each_lock() {
    let nodes = Servers::start(3);
    let script = "echo \"[\\\"$REDFENCE_RESOURCE\\\", $REDFENCE_TOKEN, $REDFENCE_TOKENS]\"";
    let seen = nodes
        .redfence(&["run", "b", "--also", "a", "--also", "b", "--", "sh", "-c", script])
        .expect(0)
        .json();
    crate::assert_fields(&seen[2], &["a", "b"]);
    assert!(seen[0] == "b" && seen[1] == seen[2]["b"] && seen[2]["a"].is_u64(), "{seen}");
    let inner = ["run", "b", "--also", "a", "--", BINARY, "run", "c", "--", "printenv", "REDFENCE_TOKENS"];
    nodes.redfence(&inner).expect(1);
}

#[test]
fn several_locks_are_held_together_or_not_at_all() {
    let jobs = Jobs::new();
    let _obstacle = jobs.start("x", &["b"]);
    jobs.log(1);
    for limit in ["--nowait", "--timeout=3s"] {
        jobs.nodes.redfence(&["run", "a", "--also", "b", limit, "--ttl=1h", "--", "true"]).expect(75);
        assert_eq!(jobs.status("a")["state"], "free");
    }
    let mut both = jobs.start("y", &["a", "--also", "b", "--ttl=12s", "--grace=4s"]);
    wait_until(SOON, || jobs.status("b")["waiters"][0].is_object());
    jobs.end("x");
    jobs.log(2);
    jobs.break_lock("b");
    assert_eq!(exit_code(&mut both), Some(79));
    assert_eq!((jobs.log(3)[2].as_str(), &jobs.status("a")["state"]), ("y stopped", &"free".into()));
}

#[test]
fn a_loss_that_the_minimum_hold_reveals_starts_no_command() {
    let jobs = Jobs::new();
    let _obstacle = jobs.start("x", &["b"]);
    jobs.log(1);
    let run = ["run", "a", "--also", "b", "--ttl=1h", "--min-hold=2h", "--", "true"];
    std::thread::scope(|threads| {
        let run = threads.spawn(|| jobs.nodes.redfence(&run));
        wait_until(SOON, || jobs.status("b")["waiters"][0].is_object());
        jobs.break_lock("a");
        jobs.end("x");
        run.join().unwrap().expect(79).reports("\"a\" was lost (quorum gone) before the command was started");
    });
    assert_eq!(jobs.status("b")["state"], "free");
}

#[test]
fn a_waiting_writer_runs_between_earlier_and_later_readers() {
    let jobs = Jobs::new();
    let _readers = [jobs.start("a", &["r", "--read"]), jobs.start("b", &["r", "--read"])];
    jobs.log(2);
    let _writer = jobs.start("w", &["r", "--write", "--label=w"]);
    wait_until(SOON, || jobs.status("r")["holder"] == "w");
    let _later = jobs.start("c", &["r", "--read"]);
    wait_until(SOON, || jobs.status("r")["waiters"][0].is_object());
    jobs.end("a");
    assert_eq!(jobs.log(2).len(), 2);
    jobs.end("b");
    token(&jobs.log(3)[2], "w");
    jobs.end("w");
    token(&jobs.log(4)[3], "c");
}

#[test]
fn a_nested_run_that_would_wait_for_its_parent_is_refused() {
    let nodes = Servers::start(3);
    let nested = |outer: &[&str], inner: &[&str]| {
        nodes.redfence(&[&["run"], outer, &["--", BINARY, "run"], inner, &["--", "true"]].concat())
    };
    nested(&["r", "--read"], &["r", "--read"]).expect(0);
    nested(&["r", "--read"], &["r", "--write"]).expect(75).reports("cannot be upgraded");
    nested(&["r", "--write"], &["r", "--read"]).expect(75).reports("enclosing");
    nested(&["a", "--also", "b"], &["c", "--also", "b"]).expect(75).reports("\"b\" is held by an enclosing");
}

#[test]
fn a_leader_restarts_its_command_after_a_loss_and_hands_over_when_it_ends() {
    let jobs = Jobs::new();
    let mut first = jobs.start("a", &["r", "--leader", "--value=a:1", "--ttl=12s", "--grace=4s"]);
    jobs.log(1);
    wait_until(SOON, || jobs.status("r")["holder"] == "a:1");
    jobs.break_lock("r");
    let log = jobs.log(3);
    assert_eq!(log[1], "a stopped");
    assert!(token(&log[2], "a") > token(&log[0], "a"));

    let _second = jobs.start("b", &["r", "--leader"]);
    wait_until(SOON, || jobs.status("r")["waiters"][0].is_object());
    jobs.end("a");
    assert_eq!(exit_code(&mut first), Some(0));
    assert!(token(&jobs.log(4)[3], "b") > token(&log[2], "a"));
}

#[test]
fn a_leader_ends_at_its_maximum_hold_and_contradictory_options_are_refused() {
    let nodes = Servers::start(3);
    nodes.redfence(&["run", "r", "--leader", "--max-hold=100ms", "--", "sleep", "600"]).expect(79);
    for options in [
        ["--read", "--write"],
        ["--also=a", "--permits=2"],
        ["--leader", "--nowait"],
        ["--leader", "--on-lost=ignore"],
        ["--leader", "--outage-timeout=1s"],
        ["--leader", "--value=two\nlines"],
        ["--read", "--value=v"],
        ["--ttl=5s", "--value=v"],
    ] {
        nodes.redfence(&[&["run", "r"], &options[..], &["--", "true"]].concat()).expect(2);
    }
}
