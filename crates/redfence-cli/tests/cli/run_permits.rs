//! Commands that wait for each other: their order, `run --permits`, and what `status` shows of them.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::servers::Servers;
use crate::support::{KillOnDrop, SHORT_DEADLINE, wait_until};

const BINARY: &str = env!("CARGO_BIN_EXE_redfence");

/// A job that records its start, and ends when the file `NAME.end` or `all.end` appears.
fn job(nodes: &Servers, directory: &Path, name: &str, options: &[&str]) -> KillOnDrop {
    let script = format!(
        "echo {name} $REDFENCE_RESOURCE $REDFENCE_PERMIT >>log; until [ -e {name}.end -o -e all.end ]; do sleep 0.05; done"
    );
    let mut command = nodes.command(&[&["run", "r", "--label", name, "-c", &script], options].concat());
    KillOnDrop::spawn(command.current_dir(directory).env("SHELL", "/bin/sh")).expect("it starts")
}

fn log(directory: &Path) -> Vec<String> {
    fs::read_to_string(directory.join("log")).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn waiters(nodes: &Servers, options: &[&str]) -> Value {
    let status = nodes.redfence(&[&["status", "r", "--json"], options].concat()).expect(0).json();
    status["waiters"].as_array().expect("a list").iter().map(|waiter| waiter["label"].clone()).collect()
}

#[test]
fn commands_run_in_order_of_arrival_and_a_killed_waiter_is_skipped() {
    let (nodes, directory) = (Servers::start(3), tempfile::tempdir().unwrap());
    let mut jobs = vec![job(&nodes, directory.path(), "a", &[])];
    wait_until(SHORT_DEADLINE, || log(directory.path()).len() == 1);
    let names = ["b", "c", "d", "e"];
    for (index, name) in names.iter().enumerate() {
        jobs.push(job(&nodes, directory.path(), name, &[]));
        wait_until(SHORT_DEADLINE, || waiters(&nodes, &[]) == json!(names[..=index]));
    }
    drop(jobs.remove(2));
    wait_until(SHORT_DEADLINE, || waiters(&nodes, &[]) == json!(["b", "d", "e"]));
    assert!(nodes.redfence(&["status", "r"]).expect(0).stdout.contains("waiter 2: d, since "));
    fs::write(directory.path().join("all.end"), "").unwrap();
    wait_until(SHORT_DEADLINE, || log(directory.path()).len() == 4);
    assert_eq!(log(directory.path()), ["a r", "b r", "d r", "e r"]);
}

#[test]
fn a_semaphore_runs_as_many_commands_as_it_has_permits() {
    let (nodes, directory) = (Servers::start(3), tempfile::tempdir().unwrap());
    let (two, mut jobs) = (["--permits", "2"], Vec::new());
    for name in ["a", "b"] {
        jobs.push(job(&nodes, directory.path(), name, &two));
        wait_until(SHORT_DEADLINE, || log(directory.path()).len() == jobs.len());
    }
    for waiting in [&["c"][..], &["c", "d"]] {
        jobs.push(job(&nodes, directory.path(), waiting[waiting.len() - 1], &two));
        wait_until(SHORT_DEADLINE, || waiters(&nodes, &two) == json!(waiting));
    }
    let shown = nodes.redfence(&["status", "r", "--permits", "2"]).expect(0).stdout;
    assert!(shown.contains("r: 2 of 2 permits held"), "{shown}");
    assert!(nodes.redfence(&["status", "r"]).expect(0).stdout.contains("add --permits 2"));
    nodes.redfence(&["run", "r", "--permits", "2", "--nowait", "--", "true"]).expect(75);
    nodes.redfence(&["run", "r", "--permits", "3", "--", "true"]).expect(78).expect_stderr("--permits 2");
    nodes.redfence(&["status", "r", "--permits", "3"]).expect(78);
    for end in ["b.end", "c.end"] {
        let started = log(directory.path()).len();
        fs::write(directory.path().join(end), "").unwrap();
        wait_until(SHORT_DEADLINE, || log(directory.path()).len() > started);
    }
    assert_eq!(
        log(directory.path()),
        ["a r/permit-0 0", "b r/permit-1 1", "c r/permit-1 1", "d r/permit-1 1"]
    );
}

#[test]
fn nested_runs_take_further_permits_until_none_can_become_free() {
    let nodes = Servers::start(3);
    let run = ["run", "r", "--permits", "2", "--"];
    let inner = [&[BINARY][..], &run].concat();
    let twice = nodes.redfence(&[&run[..], &inner, &["printenv", "REDFENCE_PERMIT"]].concat());
    assert_eq!(twice.expect(0).stdout, "1\n");
    nodes.redfence(&[&run[..], &inner, &inner, &["true"]].concat()).expect(75).expect_stderr("enclosing");
    for permits in ["0", "1025", "x"] {
        nodes.redfence(&["run", "r", "--permits", permits, "--", "true"]).expect(2);
    }
}
