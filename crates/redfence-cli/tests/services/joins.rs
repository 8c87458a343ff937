//! `redfence join` and `redfence status` on real servers.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::support::{Cluster, DEADLINE, KillOnDrop, Options, Proxy, RedisServer, Restart, live, wait_until};
use crate::{CommandOutput, command, finish};

fn command_on(urls: &[String], args: &[&str]) -> Command {
    let mut command = command(args);
    command.env("REDFENCE_NODES", urls.join(","));
    command
}

fn redfence(urls: &[String], args: &[&str]) -> CommandOutput {
    finish(command_on(urls, args))
}

/// The nodes of `redfence status`.
fn status(urls: &[String]) -> Vec<Value> {
    let output = redfence(urls, &["status", "r", "--json"]);
    output.json()["nodes"].as_array().expect("nodes").clone()
}

#[live]
fn a_quarantine_is_shown_and_outlasts_an_interrupted_join() {
    let nodes = Cluster::with(3, &Options::new());
    let urls = nodes.urls();
    redfence(&urls, &["init"]).expect(0);
    let handle = redfence(&urls, &["acquire", "r", "--ttl", "10m"]).expect(0).json();
    nodes.iter().for_each(|node| node.restart(Restart::KeepData));
    redfence(&urls, &["ready"]).expect(69).expect_stderr("can rejoin now, followed by a quarantine of 30 s");

    let mut join = command_on(&urls, &["join", "--max-rejoin-wait", "10m"]);
    let mut join = KillOnDrop::spawn(join.stderr(Stdio::piped()).stdout(Stdio::null())).expect("it starts");
    let mut messages =
        BufReader::new(join.child().stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(messages.any(|line| line.starts_with("waiting") && line.contains("for the quarantine")));
    let pid = rustix::process::Pid::from_raw(i32::try_from(join.id()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    wait_until(DEADLINE, || join.has_ended());

    for node in status(&urls) {
        assert_eq!((&node["empty"], &node["joining"]), (&false.into(), &true.into()), "{node}");
        assert!(node["rejoin_in_ms"].as_u64() > Some(300_000), "{node}");
    }
    let table = redfence(&urls, &["status", "r"]).expect(0).stdout;
    assert!(table.contains("held; quarantine") && table.contains("in quarantine for"), "{table}");
    redfence(&urls, &["ready"]).expect(69).expect_stderr("in quarantine for");
    let found = redfence(&urls, &["doctor", "--json", "--watch", "1ms"]).expect(2).json();
    assert!(found["findings"].as_array().unwrap().iter().any(|one| one["check"] == "quarantine"), "{found}");
    redfence(&urls, &["acquire", "another", "--nowait"]).expect(69).expect_stderr("quarantine");
    redfence(&urls, &["extend", "r", "--owner", handle["owner"].as_str().unwrap()]).expect(0);
}

#[live]
fn a_join_with_a_timeout_waits_for_a_node_that_was_replaced_under_its_address() {
    let nodes = Cluster::with(4, &Options::new());
    let address = Proxy::before(&nodes[2]);
    let urls = [nodes[0].url(), nodes[1].url(), address.url()];
    redfence(&urls, &["init"]).expect(0);
    address.redirect(&nodes[3]);
    redfence(&urls, &["join"]).expect(0);
    address.redirect(&nodes[2]);

    let mut join = command_on(&urls, &["join", "--timeout", "10m"]);
    let mut join = KillOnDrop::spawn(join.stderr(Stdio::piped()).stdout(Stdio::null())).expect("it starts");
    let mut messages =
        BufReader::new(join.child().stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(messages.any(|line| line.starts_with("waiting for") && line.contains("was replaced")));
    // A server without data rejoins at once, without the one-minute wait of a replaced server.
    nodes[2].restart(Restart::Empty);
    let replacement_wait = Duration::from_secs(60);
    wait_until(replacement_wait / 2, || join.has_ended());
    assert!(join.child().wait().expect("a status").success(), "{:?}", messages.collect::<Vec<_>>());
}

#[live]
fn a_join_with_an_outdated_list_does_not_wait() {
    let nodes = Cluster::with(4, &Options::new());
    let urls = nodes.urls();
    redfence(&urls[..3], &["init"]).expect(0);
    redfence(&[&urls[..2], &urls[3..]].concat(), &["join"]).expect(0);

    let refused = redfence(&urls[..3], &["join", "--timeout", "1h"]).expect(69);
    assert!(!refused.stderr.contains("waiting for"), "{refused:?}");
}

#[live]
fn three_joins_may_run_at_once() {
    let nodes = Cluster::with(3, &Options::new());
    let urls = nodes.urls();
    redfence(&urls, &["acquire", "r", "--ttl", "10m"]).expect(0);
    nodes[2].restart(Restart::Empty);
    wait_until(DEADLINE, || {
        let three = [(); 3].map(|()| {
            let mut join = command_on(&urls, &["join"]);
            join.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
        });
        for join in three {
            let output = join.wait_with_output().expect("it ends");
            let messages = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() || messages.contains("nothing is lost; run it again"),
                "{messages}"
            );
        }
        nodes[2].votes()
    });
    assert!(nodes[2].exists("r"));
    redfence(&urls, &["acquire", "another"]).expect(0);
}

#[live]
fn status_names_nodes_that_do_not_belong_together_and_the_next_step() {
    let ours = Cluster::with(3, &Options::new());
    let theirs = Cluster::with(3, &Options::new());
    for nodes in [&ours, &theirs] {
        redfence(&nodes.urls(), &["init"]).expect(0);
    }
    let mixed = [ours[0].url(), ours[1].url(), theirs[0].url()];
    let nodes = status(&mixed);
    assert_eq!((&nodes[0]["state"], &nodes[2]["state"]), (&"free".into(), &"refused".into()));
    assert!(nodes[2]["error"].as_str().unwrap().contains("correct the list"), "{}", nodes[2]);
    redfence(&mixed, &["join"]).expect(78).expect_stderr("belongs to another cluster; nothing was changed");

    let five = [ours.urls(), theirs.urls()[..2].to_vec()].concat();
    let output = redfence(&five, &["status", "r"]).expect(69);
    assert!(output.stdout.contains("give every client the same list"), "{}", output.stdout);
    redfence(&five, &["join"]).expect(78).expect_stderr("another size");
    redfence(&five, &["acquire", "r"]).expect(78).expect_stderr("a cluster of 3 nodes, and this list has 5");

    let again = Proxy::before(&ours[0]);
    let twice = [ours[0].url(), again.url(), ours[1].url()];
    let output = redfence(&twice, &["status", "r"]).expect(0);
    assert!(output.stdout.contains("give every server once"), "{}", output.stdout);
}

#[live]
fn status_says_that_restarts_cannot_be_seen() {
    let options = Options::new().user("app on >secret ~* &* +@all -info");
    let nodes = Cluster::with(3, &options);
    let urls: Vec<_> = nodes.iter().map(|node| node.url_as("app", "secret")).collect();
    redfence(&urls, &["acquire", "r", "--ttl", "1s"])
        .expect(0)
        .expect_stderr("restarts of this node cannot be seen");
    assert!(status(&urls).iter().all(|node| node["restarts_seen"] == false && node["empty"] == false));
    let output = redfence(&urls, &["status", "r"]).expect(0);
    assert!(output.stdout.contains("Grant INFO to this user"), "{}", output.stdout);
    // For a user with `INFO`, the nodes must join once, which records their incarnations.
    let seen = nodes.urls();
    assert!(status(&seen).iter().all(|node| node["restarts_seen"] == true && node["empty"] == true));
    redfence(&seen, &["acquire", "another", "--ttl", "1s", "--timeout", "20s"]).expect(0);
    assert!(status(&seen).iter().all(|node| node["empty"] == false));
}

#[live]
fn replicas_and_unreachable_nodes_are_named_with_the_next_step() {
    let nodes = Cluster::with(4, &Options::new());
    let (host, port) = (nodes[3].addr().ip().to_string(), nodes[3].addr().port().to_string());
    let urls = nodes.urls()[..3].to_vec();
    nodes[2].ask::<()>(&["REPLICAOF", &host, &port]);
    redfence(&urls, &["join"]).expect(69).expect_stderr("give the primary, or a redis+sentinel:// URL");
    nodes[2].ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    redfence(&urls, &["join"]).expect(0);
    [0, 1].iter().for_each(|&node: &usize| RedisServer::kill(&nodes[node]));
    redfence(&urls, &["join"]).expect(69).expect_stderr("start these nodes");
}

#[live]
fn the_overview_probes_a_node_once() {
    let server = Options::new().start();
    let proxy = Proxy::before(&server);
    let urls = [proxy.url()];
    redfence(&urls, &["init", "--allow-weak-quorum"]).expect(0);
    proxy.forget();
    redfence(&urls, &["overview", "--allow-weak-quorum"]).expect(0);
    // Each probe tests one write.
    assert_eq!(proxy.requests_of("SET"), 1);
}
