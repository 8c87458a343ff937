//! `run --also`, `--read`, `--write` and `--leader`.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::servers::Servers;
use crate::support::{KillOnDrop, SHORT_DEADLINE, wait_until};

const BINARY: &str = env!("CARGO_BIN_EXE_redfence");

struct Jobs {
    nodes: Servers,
    directory: TempDir,
}

impl Jobs {
    fn new() -> Self {
        Self { nodes: Servers::start(3), directory: tempfile::tempdir().expect("a directory") }
    }

    /// A job that logs its start and its slow reaction to SIGTERM, and ends when the file `NAME.end` appears.
    fn start(&self, name: &str, options: &[&str]) -> KillOnDrop {
        let script = format!(
            "trap 'echo {name} reloaded >>log' HUP; \
             trap 'sleep 0.2; echo {name} stopped >>log; exit 1' TERM; echo {name} $REDFENCE_TOKEN >>log; \
             until [ -e {name}.end ]; do sleep 0.05; done"
        );
        let mut command = self.nodes.command(&[&["run", "-c", &script], options].concat());
        KillOnDrop::spawn(command.current_dir(&self.directory).env("SHELL", "/bin/sh")).expect("it starts")
    }

    /// Waits for this many lines.
    fn log(&self, lines: usize) -> Vec<String> {
        let read = || fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        wait_until(SHORT_DEADLINE, || read().lines().count() >= lines);
        read().lines().map(str::to_owned).collect()
    }

    fn end(&self, name: &str) {
        fs::write(self.directory.path().join(format!("{name}.end")), "").expect("a file");
    }

    fn status(&self, lock: &str) -> Value {
        self.nodes.redfence(&["status", lock, "--json"]).expect(0).json()
    }

    fn break_lock(&self, lock: &str) {
        self.nodes.redfence(&["break", lock, "--reason=test", "--yes"]).expect(0);
    }
}

fn exit_code(job: &mut KillOnDrop) -> Option<i32> {
    wait_until(SHORT_DEADLINE, || job.child().try_wait().expect("a child").is_some());
    job.child().wait().expect("a child").code()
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
    let _holder = jobs.start("x", &["b"]);
    jobs.log(1);
    for limit in ["--nowait", "--timeout=3s"] {
        jobs.nodes.redfence(&["run", "a", "--also", "b", limit, "--ttl=1h", "--", "true"]).expect(75);
        assert_eq!(jobs.status("a")["state"], "free");
    }
    let mut both = jobs.start("y", &["a", "--also", "b", "--ttl=12s", "--grace=4s"]);
    wait_until(SHORT_DEADLINE, || jobs.status("b")["waiters"][0].is_object());
    jobs.end("x");
    jobs.log(2);
    jobs.break_lock("b");
    assert_eq!(exit_code(&mut both), Some(79));
    assert_eq!((jobs.log(3)[2].as_str(), &jobs.status("a")["state"]), ("y stopped", &"free".into()));
}

#[test]
fn a_break_during_a_long_wait_starts_the_acquisition_again() {
    let jobs = Jobs::new();
    let _holder = jobs.start("x", &["b"]);
    jobs.log(1);
    let _both = jobs.start("y", &["a", "--also", "b", "--ttl=1h"]);
    wait_until(SHORT_DEADLINE, || jobs.status("b")["waiters"][0].is_object());
    jobs.break_lock("a");
    // Prolongs the wait for "b". The test does not depend on an upper bound.
    std::thread::sleep(Duration::from_millis(300));
    jobs.end("x");
    jobs.log(2);
    assert_eq!(jobs.status("a")["state"], "held");
}

#[test]
fn a_waiting_writer_runs_between_earlier_and_later_readers() {
    let jobs = Jobs::new();
    let _readers = [jobs.start("a", &["r", "--read"]), jobs.start("b", &["r", "--read"])];
    jobs.log(2);
    let _writer = jobs.start("w", &["r", "--write", "--label=w"]);
    wait_until(SHORT_DEADLINE, || jobs.status("r")["holder"] == "w");
    let _later = jobs.start("c", &["r", "--read"]);
    wait_until(SHORT_DEADLINE, || jobs.status("r")["waiters"][0].is_object());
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
    nested(&["r", "--read"], &["r", "--write"]).expect(75).expect_stderr("cannot be upgraded");
    nested(&["r", "--write"], &["r", "--read"]).expect(75).expect_stderr("enclosing");
    nested(&["a", "--also", "b"], &["c", "--also", "b"])
        .expect(75)
        .expect_stderr("\"b\" is held by an enclosing");
}

#[test]
fn a_nested_reader_does_not_wait_behind_a_writer() {
    let jobs = Jobs::new();
    let inner = format!("{BINARY} run r --read");
    let script = format!(
        "echo outer $REDFENCE_TOKEN >>log; until [ -e outer.end ]; do sleep 0.05; done; \
         {inner} -c 'echo inner $REDFENCE_TOKEN >>log'; \
         {BINARY} run other -- {inner} -E 0 -- true 2>/dev/null; echo $? >>log"
    );
    let mut outer = jobs.nodes.command(&["run", "r", "--read", "-c", &script]);
    let _outer = KillOnDrop::spawn(outer.current_dir(&jobs.directory).env("SHELL", "/bin/sh")).unwrap();
    jobs.log(1);
    let _writer = jobs.start("w", &["r", "--write", "--label=w"]);
    wait_until(SHORT_DEADLINE, || jobs.status("r")["holder"] == "w");
    jobs.end("outer");
    let log = jobs.log(4);
    assert_eq!((token(&log[1], "inner"), log[2].as_str()), (token(&log[0], "outer"), "75"));
    token(&log[3], "w");
}

#[test]
fn the_error_of_a_refused_writer_names_the_readers_lock() {
    let jobs = Jobs::new();
    let _reader = jobs.start("a", &["$r", "--read"]);
    jobs.log(1);
    let refused = jobs.nodes.redfence(&["run", "$r", "--write", "--nowait", "--", "true"]);
    refused.expect(75).expect_stderr("run redfence status '$r/reader-");
}

#[test]
fn a_leader_restarts_its_command_after_a_loss_and_hands_over_when_it_ends() {
    let jobs = Jobs::new();
    let mut first = jobs.start("a", &["r", "--leader", "--value=a:1", "--ttl=12s", "--grace=4s"]);
    jobs.log(1);
    wait_until(SHORT_DEADLINE, || jobs.status("r")["holder"] == "a:1");
    kill_process(Pid::from_child(first.child()), Signal::HUP).unwrap();
    assert_eq!(jobs.log(2)[1], "a reloaded");
    jobs.break_lock("r");
    let log = jobs.log(4);
    assert_eq!(log[2], "a stopped");
    assert!(token(&log[3], "a") > token(&log[0], "a"));

    let _second = jobs.start("b", &["r", "--leader"]);
    wait_until(SHORT_DEADLINE, || jobs.status("r")["waiters"][0].is_object());
    jobs.end("a");
    assert_eq!(exit_code(&mut first), Some(0));
    assert!(token(&jobs.log(5)[4], "b") > token(&log[3], "a"));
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

#[test]
fn a_reader_gets_a_barrier_between_the_tokens_of_writers() {
    let nodes = Servers::start(3);
    let print =
        |side, variable| nodes.redfence(&["run", "r", side, "--", "printenv", variable]).expect(0).stdout;
    let runs = [("--write", "REDFENCE_TOKEN"), ("--read", "REDFENCE_BARRIER"), ("--write", "REDFENCE_TOKEN")];
    let [earlier, barrier, later] = runs.map(|(side, variable)| token(&print(side, variable), ""));
    assert!(earlier < barrier && barrier < later, "{earlier}, {barrier}, {later}");
    nodes
        .redfence(&["run", "r", "--read", "--", BINARY, "run", "c", "--", "printenv", "REDFENCE_BARRIER"])
        .expect(1);
}

#[test]
fn status_list_and_break_show_readers() {
    let jobs = Jobs::new();
    let _reader = jobs.start("a", &["r", "--read", "--ttl=5m"]);
    jobs.log(1);
    let run = |args: &[&str]| jobs.nodes.redfence(args).expect(0);
    wait_until(SHORT_DEADLINE, || run(&["status", "r"]).stdout.contains("r: held by readers only"));
    assert!(run(&["break", "r", "--reason=test", "--yes"]).stdout.contains("r: still held by readers"));
    let list = run(&["list", "--json"]).json();
    let slot = list["locks"].as_array().unwrap().iter().find(|lock| lock["reader_of"] == "r").unwrap();
    assert_eq!(jobs.status("r")["readers"][0], slot["resource"]);
}

#[test]
fn messages_distinguish_a_waiting_writer_from_the_readers() {
    let jobs = Jobs::new();
    let _reader = jobs.start("a", &["r", "--read", "--ttl=5m"]);
    jobs.log(1);
    let run = |args: &[&str]| jobs.nodes.redfence(args).expect(0).stdout;
    wait_until(SHORT_DEADLINE, || run(&["status", "r"]).contains("r: held by readers only"));
    let _writer = jobs.start("b", &["r", "--write", "--ttl=5m"]);
    wait_until(SHORT_DEADLINE, || run(&["status", "r"]).contains("a writer holds this lock while it waits"));
    let refusal = jobs.nodes.redfence(&["run", "r", "--read", "--nowait", "--", "true"]).expect(75).stderr;
    assert!(!refusal.contains("reader-"), "{refusal}");
    wait_until(SHORT_DEADLINE, || {
        jobs.status("r")["readers"].as_array().is_some_and(|readers| readers.len() == 1)
    });
    let slot = jobs.status("r")["readers"][0].take();
    let broken = run(&["break", slot.as_str().unwrap(), "--reason=test", "--yes"]);
    assert!(broken.contains("parts of different writes") && !broken.contains("rejects"), "{broken}");
}
