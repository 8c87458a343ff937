//! Nodes, clients and servers that die.

use std::assert_matches;
use std::process::Stdio;
use std::time::Duration;

use super::daemon::{Api, Daemon};
use crate::command;
use crate::servers::Servers;
use crate::support::{DEADLINE, KillOnDrop, Proxy, SHORT_DEADLINE, Stopwatch, wait_until};

#[test]
fn without_a_quorum_the_client_learns_which_nodes_are_missing() {
    let mut nodes = Servers::start(3);
    let daemon = Daemon::start_as(nodes.command(&["serve"]), &[]);
    let id = daemon.lease("r", 300_000);
    let ready = daemon.get("/readyz").expect(200).json();
    assert_eq!((&ready["nodes"], &ready["needed"]), (&3.into(), &2.into()));
    nodes.kill(0);
    nodes.kill(1);
    let refused = daemon.acquire("other", 60_000, 0).expect_problem(503, "no_quorum");
    assert_eq!(refused["nodes"].as_array().unwrap().len(), 3, "{refused}");
    // The lease keeps the validity that was already granted.
    let held = daemon.heartbeat(&id).expect_problem(503, "no_quorum");
    assert!(held["ms_left"].as_u64().unwrap() > 0, "{held}");
    assert_eq!(daemon.get("/readyz").expect(503).json()["ready"], false);
    daemon.get("/healthz").expect(200);
}

#[test]
fn a_release_ends_the_wait_of_a_heartbeat_on_silent_nodes() {
    let nodes = Servers::start(1);
    let proxy = Proxy::to(nodes.urls().trim_start_matches("redis://").parse().unwrap());
    let daemon = Daemon::start_as(command(&["serve", "--allow-weak-quorum", "--nodes", &proxy.url()]), &[]);
    // This server keeps the guard of a writer, which its heartbeats and its release share.
    let request =
        serde_json::json!({ "resource": "r", "mode": "write", "ttl_ms": 300_000, "wait_ms": 60_000 });
    let granted = daemon.post("/v1/leases", &request).expect(201).json();
    let id = granted["lease_id"].as_str().unwrap();
    assert!(nodes.query::<bool>(0, &["PEXPIRE", "r", "200000"]));
    proxy.hold_replies();
    std::thread::scope(|threads| {
        let api = Api::at(&daemon.url);
        let heartbeat = threads.spawn(move || api.heartbeat(id));
        wait_until(SHORT_DEADLINE, || nodes.query::<u64>(0, &["PTTL", "r"]) > 200_000);
        daemon.release(id);
        heartbeat.join().unwrap().expect(410);
    });
}

#[test]
fn a_server_that_stops_leaves_its_locks_to_their_ttl() {
    let nodes = Servers::start(3);
    let start = || Daemon::start_as(nodes.command(&["serve"]), &[]);
    let (stopped, other) = (start(), start());
    // The waiter must not be granted its lock, however long the shutdown takes.
    stopped.lease("long", 300_000);
    let ttl = Duration::from_millis(3_000);
    let sent = Stopwatch::start();
    stopped.lease("r", 3_000);
    std::thread::scope(|threads| {
        // A waiting request fails immediately at shutdown.
        let (url, agent) = (stopped.url.clone(), ureq::Agent::new_with_defaults());
        let waiting = threads.spawn(move || {
            let body = serde_json::json!({ "resource": "long", "wait_ms": 60_000 });
            agent.post(format!("{url}/v1/leases")).send_json(body).map(drop)
        });
        stopped.await_gauge("redfence_waiters", 1);
        assert_eq!(stopped.stop(), Some(0));
        let refused = waiting.join().unwrap();
        assert_matches!(refused, Err(ureq::Error::StatusCode(503)));
    });
    assert_eq!(other.get("/v1/locks/long").expect(200).json()["state"], "held");
    other.acquire("r", 60_000, 60_000).expect(201);
    assert!(sent.elapsed() >= ttl - Duration::from_millis(2), "free after {:?}", sent.elapsed());
}

#[test]
fn a_server_ends_with_the_program_that_started_it() {
    let mut serve = command(&["serve", "--embedded", "3", "--listen", "127.0.0.1:0", "--stop-with-stdin"]);
    let mut process = KillOnDrop::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null())).unwrap();
    std::thread::sleep(Duration::from_millis(300));
    assert!(!process.has_ended());
    drop(process.child().stdin.take());
    wait_until(SHORT_DEADLINE, || process.has_ended());
    assert_eq!(process.child().wait().unwrap().code(), Some(0));
}

/// Clients increment a counter with conditional writes, while their server is killed repeatedly. They resend
/// an unanswered write with the same idempotency key.
#[test]
fn no_update_is_lost_or_done_twice_when_the_server_is_killed() {
    const WRITERS: u64 = 3;
    const KILLS: usize = 5;
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("memory.sqlite").display());
    let port = crate::support::Port::reserve();
    let listen = format!("127.0.0.1:{}", port.number());
    let start = || Daemon::start(&["--store", &store, "--listen", &listen]);
    let mut server = start();
    let url = server.url.clone();
    let done = std::sync::atomic::AtomicBool::new(false);
    let increments = std::thread::scope(|threads| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (url, done) = (&url, &done);
                threads.spawn(move || add_until(url, writer, done))
            })
            .collect();
        for _ in 0..KILLS {
            let version = || server.get("/v1/memory/counter").version.unwrap_or(0);
            let before = version();
            wait_until(DEADLINE, || version() >= before + 5);
            server.process.child().kill().unwrap();
            server.process.child().wait().unwrap();
            server = start();
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().unwrap()).sum::<u64>()
    });
    let value = server.get("/v1/memory/counter").expect(200).bytes;
    assert_eq!(String::from_utf8(value).unwrap(), increments.to_string());
    assert!(increments > 20, "the writers were at work: {increments}");
}

fn add_until(url: &str, writer: u64, done: &std::sync::atomic::AtomicBool) -> u64 {
    let config = ureq::Agent::config_builder().http_status_as_error(false);
    let agent = config.timeout_global(Some(SHORT_DEADLINE)).build().new_agent();
    let key = format!("{url}/v1/memory/counter");
    let mut added = 0;
    while !done.load(std::sync::atomic::Ordering::Relaxed) {
        let Ok(mut read) = agent.get(&key).call() else {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        };
        let Ok(text) = read.body_mut().read_to_string() else { continue };
        let (value, version) = match read.status().as_u16() {
            200 => {
                let version = read.headers()["etag"].to_str().expect("a text");
                (text.parse::<u64>().expect("a number"), version.to_owned())
            }
            _ => (0, "\"0\"".to_owned()),
        };
        let operation_id = format!("writer {writer}, addition {added}, from {version}");
        let status = loop {
            let write = agent.put(&key).header("if-match", &version).header("idempotency-key", &operation_id);
            match write.send((value + 1).to_string()) {
                Ok(response) if response.status() != 503 => break response.status().as_u16(),
                // The outcome is unknown, so resend the write.
                _ => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        assert!([200, 412].contains(&status), "{status}");
        added += u64::from(status == 200);
    }
    added
}
