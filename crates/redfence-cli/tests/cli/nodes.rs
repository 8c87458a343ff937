//! `redfence node`, `redfence init` and `redfence join` on embedded nodes.

use crate::servers::{Server, Servers};
use crate::support::{SHORT_DEADLINE, wait_until};
use crate::{assert_fields, command, finish, redfence};

#[test]
fn new_nodes_are_bootstrapped_once_automatically_or_by_init() {
    let nodes = Servers::start(3);
    let started = nodes.redfence(&["init", "--floor", "500", "--json"]).expect(0).json();
    assert_fields(&started, &["schema", "outcome", "nodes", "floor", "epoch"]);
    assert_eq!((&started["outcome"], &started["floor"]), (&"started".into(), &501.into()));
    let handle = nodes.redfence(&["acquire", "r"]).expect(0).json();
    assert_eq!(handle["token"], 502);
    let again = nodes.redfence(&["init"]).expect(0);
    assert!(again.stdout.contains("nothing to do"), "{}", again.stdout);
    nodes.redfence(&["init", "--floor", "900"]).expect(0);
    assert_eq!(nodes.redfence(&["acquire", "raised"]).expect(0).json()["token"], 901);
    let automatic = Servers::start(3);
    automatic.redfence(&["acquire", "r"]).expect(0);
    automatic.redfence(&["init", "--trust-restarts"]).expect(0);
    assert_eq!(automatic.query::<String>(0, &["HGET", "redfence:node", "restarts"]), "trusted");
}

#[test]
fn a_non_voting_node_is_shown_with_the_next_step() {
    let mut nodes = Servers::initialized(3);
    nodes.redfence(&["acquire", "r", "--ttl", "10m"]).expect(0);
    nodes.0[2] = Server::start(&[]);
    let status = nodes.redfence(&["status", "r", "--json"]).expect(0).json();
    assert_eq!((&status["state"], &status["nodes"][2]["empty"]), (&"held".into(), &true.into()));
    assert_eq!(status["nodes"][2]["joining"], false);
    let table = nodes.redfence(&["status", "r"]).expect(0).stdout;
    assert!(table.contains("free; empty") && table.contains("r: held on 2 of 3 nodes"), "{table}");
    assert!(table.contains("redfence join does it now"), "{table}");
}

#[test]
fn a_short_command_finishes_the_rejoin_that_it_starts() {
    let nodes = Servers::initialized(3);
    let [held, other] = ["held", "other"].map(|name| {
        let handle = nodes.redfence(&["acquire", name, "--ttl", "10m"]).expect(0).json();
        handle["owner"].as_str().unwrap().to_owned()
    });
    for (iteration, line) in [
        "acquire third --ttl 10m".to_owned(),
        format!("extend other --owner {other} --ttl 10m"),
        format!("release other --owner {other}"),
        "break third --reason stuck --yes".to_owned(),
        "run job -- true".to_owned(),
    ]
    .into_iter()
    .enumerate()
    {
        nodes.query::<()>(iteration % 3, &["FLUSHALL"]);
        nodes.redfence(&line.split(' ').collect::<Vec<_>>()).expect(0);
        nodes.redfence(&["ready", "--all"]).expect(0);
        assert_eq!(
            nodes.query::<Option<String>>(iteration % 3, &["GET", "held"]).as_ref(),
            Some(&held),
            "{line}"
        );
    }
}

#[test]
fn a_node_that_lost_its_data_rejoins_above_every_token() {
    let mut nodes = Servers::start(3);
    nodes.redfence(&["init", "--floor", "40"]).expect(0);
    let first = nodes.redfence(&["acquire", "r", "--ttl", "1s"]).expect(0).json();
    nodes.0[2] = Server::start(&[]);
    let joined = nodes.redfence(&["join", "--json"]).expect(0);
    for step in ["probing all nodes", "starting the rejoin", "reading the token counters", "admitting"] {
        joined.expect_stderr(step);
    }
    assert!(!joined.stderr.contains("waiting"), "{}", joined.stderr);
    let done = joined.json();
    assert_fields(&done, &["schema", "outcome", "nodes", "epoch", "floor"]);
    assert_eq!(done["outcome"], "joined");
    let rejoined = nodes.0[2].url.trim_start_matches("redis://");
    assert!(done["nodes"][0].as_str().unwrap().contains(rejoined), "{done}");
    let status = nodes.redfence(&["status", "r", "--json"]).expect(0).json();
    assert_eq!(status["nodes"][2]["empty"], false, "{status}");
    let again = nodes.redfence(&["join"]).expect(0);
    assert!(again.stdout.contains("nothing to do"), "{}", again.stdout);
    // The token still increases when the quorum depends on the rejoined node.
    nodes.kill(0);
    let second = nodes.redfence(&["acquire", "r", "--ttl", "1s"]).expect(0).json();
    assert!(second["token"].as_u64() > first["token"].as_u64(), "{first} {second}");
    // An unreachable node may still have its counters. Once two nodes have lost theirs, no quorum has them.
    nodes.0[1] = Server::start(&[]);
    nodes.redfence(&["join"]).expect(69).expect_stderr("did not respond; nothing was changed");
    nodes.0[0] = Server::start(&[]);
    nodes.redfence(&["join"]).expect(78).expect_stderr("run redfence init");
    let floor = (second["token"].as_u64().unwrap() * 2).to_string();
    nodes.redfence(&["init", "--floor", &floor]).expect(0);
    let third = nodes.redfence(&["acquire", "r", "--ttl", "1s"]).expect(0).json();
    assert!(third["token"].as_u64() > second["token"].as_u64(), "{second} {third}");
}

#[test]
fn a_node_keeps_its_log_and_its_password_and_stops_on_a_signal() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("node.aof").display().to_string();
    let mut node = Server::start(&["--aof", &log, "--password", "hunter2"]);
    let with_password = node.url.replace("redis://", "redis://:hunter2@");
    let run_on_node = |url: &str, args: &[&str]| {
        let mut all = vec!["--allow-weak-quorum", "--nodes", url];
        all.extend_from_slice(args);
        redfence(&all)
    };
    let refused = run_on_node(&node.url, &["acquire", "r"]).expect(78);
    refused.expect_stderr("authentication failed");
    let wrong = run_on_node(&node.url.replace("redis://", "redis://:letmein@"), &["acquire", "r"]).expect(78);
    assert!(!wrong.stderr.contains("letmein"), "{}", wrong.stderr);
    let handle = run_on_node(&with_password, &["acquire", "r", "--ttl", "600s"]).expect(0);
    assert!(!handle.stdout.contains("hunter2"), "{}", handle.stdout);

    let pid = rustix::process::Pid::from_raw(i32::try_from(node.process.id()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    wait_until(SHORT_DEADLINE, || node.process.has_ended());
    assert_eq!(node.process.child().wait().unwrap().code(), Some(0));

    let again = Server::start(&["--aof", &log]);
    let status = run_on_node(&again.url, &["status", "r", "--json"]).expect(0).json();
    assert_eq!((&status["state"], &status["owner"]), (&"held".into(), &handle.json()["owner"]));
}

#[test]
fn a_port_in_use_and_an_invalid_aof_path_are_reported() {
    let node = Server::start_at(None, &[]);
    let port = node.url.rsplit(':').next().unwrap();
    redfence(&["node", "--port", port]).expect(78).expect_stderr("cannot listen on");
    let folder = tempfile::tempdir().unwrap();
    let mut damaged = command(&["node", "--port", "0", "--aof"]);
    damaged.arg(folder.path());
    finish(damaged).expect(78).expect_stderr("--aof");
}
