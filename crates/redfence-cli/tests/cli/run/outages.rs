//! `redfence run --nowait --outage-timeout`: waits for the lock service, but not for a holder.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use super::Job;
use crate::servers::Servers;
use crate::support::{DEADLINE, KillOnDrop, Port, PostgresServer, Proxy, SHORT_DEADLINE, wait_until};
use crate::{SHORT_NODE_TIMEOUT, command, finish};

/// One node, and a proxy in front of it.
fn proxied_node() -> (Servers, Proxy) {
    let nodes = Servers::start(1);
    nodes.redfence(&["init", "--allow-weak-quorum"]).expect(0);
    let proxy = Proxy::to(nodes.urls().trim_start_matches("redis://").parse().expect("an address"));
    (nodes, proxy)
}

fn cron(url: &str, outage_timeout: &str) -> Command {
    let mut run = command(&["run", "r", "--allow-weak-quorum", "--nodes", url, "-nE0", "--min-hold=1m"]);
    run.args(["--outage-timeout", outage_timeout, "-c", "echo ran"]);
    run
}

#[test]
fn a_machine_that_returns_after_the_job_does_not_repeat_it() {
    let (nodes, proxy) = proxied_node();
    proxy.cut();
    let (log, output) = (tempfile::NamedTempFile::new().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let mut late = cron(&proxy.url(), "2m");
    late.env("RUST_LOG", "redfence=info").stderr(log.reopen().unwrap()).stdout(output.reopen().unwrap());
    let mut late = KillOnDrop::spawn(&mut late).unwrap();
    wait_until(SHORT_DEADLINE, || fs::read_to_string(&log).unwrap().matches("not acquired").count() > 2);

    let mut first = Job::spawn(cron(&nodes.urls(), "2m"));
    assert_eq!(first.line(), "ran");
    first.signal(Signal::KILL);
    first.wait_for_exit();
    assert!(nodes.query::<u64>(0, &["PTTL", "r"]) > 120_000, "the lock outlasts the other machine's wait");

    proxy.pass();
    wait_until(SHORT_DEADLINE, || late.has_ended());
    assert_eq!(late.child().wait().unwrap().code(), Some(0));
    assert_eq!(fs::read_to_string(&output).unwrap(), "");
}

#[test]
fn a_machine_whose_grant_was_lost_runs_the_job_that_the_others_skipped() {
    let (nodes, proxy) = proxied_node();
    proxy.delay(Duration::ZERO, Duration::from_millis(300));
    let mut unlucky = Job::spawn(cron(&proxy.url(), "2m"));
    wait_until(SHORT_DEADLINE, || nodes.query::<bool>(0, &["EXISTS", "r"]));
    proxy.cut();
    let other = finish(cron(&nodes.urls(), "2m")).expect(0);
    assert_eq!((other.stdout.as_str(), other.stderr.as_str()), ("", ""));
    proxy.pass();
    assert_eq!(unlucky.line(), "ran");
}

#[test]
fn an_outage_that_outlasts_the_timeout_is_an_error() {
    let (_nodes, proxy) = proxied_node();
    for fault in [Proxy::cut, Proxy::black_hole] {
        fault(&proxy);
        let mut run =
            command(&["run", "r", "--allow-weak-quorum", "--nodes", &proxy.url(), SHORT_NODE_TIMEOUT]);
        run.args(["-nE0", "--outage-timeout=300ms", "-c", "echo ran"]);
        assert_eq!(finish(run).expect(69).expect_stderr("waited 300.0ms").stdout, "");
    }
    let mut acquire = command(&["acquire", "r", "--allow-weak-quorum", "--nodes", &proxy.url()]);
    acquire.args([SHORT_NODE_TIMEOUT, "--nowait", "--outage-timeout=1s"]);
    finish(acquire).expect(69).expect_stderr("waited 1.0s");
    finish(command(&["run", "r", "--outage-timeout=1m", "-c", "true"]))
        .expect(2)
        .expect_stderr("needs --nowait");
}

#[test]
fn a_wait_for_an_outage_names_its_own_limit() {
    let down = Port::reserve();
    let url = PostgresServer::url_at(down.addr(), "postgres");
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let mut run =
        command(&["--backend", &url, "run", "a", "--nowait", "--outage-timeout", "1m", "--", "true"]);
    let mut run = run.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
    let printed = || fs::read_to_string(&log).unwrap();
    wait_until(DEADLINE, || printed().contains("limits the wait"));
    run.kill().unwrap();
    run.wait().unwrap();
    assert!(printed().contains("; --outage-timeout limits the wait"), "{}", printed());
}
