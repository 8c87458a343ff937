//! `redfence run` as users of flock and cron expect it.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::common::job::Job;
use crate::servers::Servers;
use crate::support::{KillOnDrop, SHORT_DEADLINE, wait_until};
use crate::{SHORT_NODE_TIMEOUT, finish, program};

const BINARY: &str = env!("CARGO_BIN_EXE_redfence");

/// Starts a command and waits until it has written `text` to stderr.
#[track_caller]
fn start_until(mut command: Command, text: &str) -> KillOnDrop {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let process = KillOnDrop::spawn(command.stderr(log.reopen().expect("a file"))).expect("it starts");
    wait_until(SHORT_DEADLINE, || fs::read_to_string(&log).expect("a file").contains(text));
    process
}

#[test]
fn the_options_of_flock_work() {
    let nodes = Servers::start(3);
    for (shell, expected) in [("", "2\n"), ("echo", "-c echo $((1 + 1))\n")] {
        let mut command = nodes.command(&["run", "-w", "1m", "r", "-c", "echo $((1 + 1))"]);
        command.env("SHELL", shell);
        assert_eq!(finish(command).expect(0).stdout, expected);
    }
    nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0);
    for option in ["-n", "--nonblock", "-w0", "-w3.5"] {
        nodes.redfence(&["run", option, "-E", "9", "r", "-c", "true"]).expect(9);
    }
    for option in ["--wait=-1", "-wnan", "-w1e99", "-wsoon", "-nw1", "-ctrue"] {
        nodes.redfence(&["run", option, "r", "--", "true"]).expect(2);
    }
}

#[test]
fn a_script_needs_no_interpreter_line() {
    let nodes = Servers::start(3);
    let directory = tempfile::tempdir().unwrap();
    // Written by another process: a descriptor that a concurrent test inherits would cause ETXTBSY.
    let mut write = Command::new("sh");
    write.args(["-c", r#"echo 'echo "$1"; exit 6' >job; chmod +x job"#]).current_dir(&directory);
    finish(write).expect(0);
    let mut command = nodes.command(&["run", "r", "--", "job", "a  b"]);
    command.env("PATH", directory.path());
    assert_eq!(finish(command).expect(6).stdout, "a  b\n");
}

#[test]
fn a_standby_takes_over_after_its_binary_was_replaced() {
    let nodes = Servers::start(3);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let installed = directory.path().join("redfence");
    fs::hard_link(BINARY, &installed).unwrap();
    let handle = nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0).json();
    let mut command = program(&installed, &[]);
    command.args(["run", "r", "--", "echo", "ran"]).env("REDFENCE_NODES", nodes.urls());
    let mut standby = Job::spawn(command);
    fs::remove_file(&installed).unwrap();
    fs::write(&installed, "another version").unwrap();
    nodes.redfence(&["release", "r", "--owner", handle["owner"].as_str().unwrap()]).expect(0);
    assert_eq!((standby.line().as_str(), standby.wait_for_exit()), ("ran", Some(0)));
}

#[test]
fn waiting_without_nodes_is_reported_without_a_terminal() {
    let nodes = Servers::start(3);
    nodes.0.iter().for_each(|node| node.process.freeze());
    let mut waiting = start_until(
        nodes.command(&["run", "r", SHORT_NODE_TIMEOUT, "--", "true"]),
        "0 of 3 nodes are reachable",
    );
    assert!(!waiting.has_ended());
}

#[test]
fn a_run_does_not_wait_for_the_run_around_it() {
    let nodes = Servers::start(3);
    let nested = |inner: &[&str]| {
        let outer = ["run", "a", "--max-hold", "20s", "--", BINARY, "run", "b", "--", BINARY, "run"];
        nodes.redfence(&[&outer, inner, &["--", "true"]].concat())
    };
    nested(&["a"]).expect(75).expect_stderr("not reentrant");
    nested(&["b", "-E", "9"]).expect(9).expect_stderr("not reentrant");
    nested(&["a", "--prefix", "other:"]).expect(0);
}

#[test]
fn a_busy_metrics_port_is_an_error_only_if_the_lock_is_free() {
    let nodes = Servers::start(3);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let run = |options: &[&str]| {
        nodes.command(&[&["run", "r", "--metrics", &address, "-c", "exit 4"], options].concat())
    };
    finish(run(&["-nE0"])).expect(78).expect_stderr("metrics cannot be served");
    let handle = nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0).json();
    assert_eq!(finish(run(&["-nE0"])).expect(0).stderr, "");

    let mut waiting = run(&[]);
    waiting.env("RUST_LOG", "redfence=info");
    let mut waiting = start_until(waiting, "not acquired");
    nodes.redfence(&["release", "r", "--owner", handle["owner"].as_str().unwrap()]).expect(0);
    wait_until(SHORT_DEADLINE, || waiting.has_ended());
    assert_eq!(waiting.child().wait().unwrap().code(), Some(4));
}
