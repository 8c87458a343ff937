//! Locks of clients: acquire, heartbeat, release, events.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;

use super::daemon::Daemon;
use crate::assert_fields;
use crate::servers::Servers;
use crate::support::{DEADLINE, Deadline, SHORT_DEADLINE, Stopwatch, wait_until};

/// The `wait_ms` of the waiters in these tests.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Runs a scenario that must act within a lease of the given milliseconds. If it returns [`too_late`], it is
/// repeated with a longer lease.
fn with_short_lease(scenario: impl FnMut(u64) -> Option<()>) {
    [1_000, 5_000, 20_000].into_iter().find_map(scenario).expect("one lease is long enough");
}

/// Fails unless a lease that was last confirmed after `sent` may have ended by now.
#[track_caller]
fn too_late(sent: Stopwatch, ms: u64) -> Option<()> {
    let elapsed = sent.elapsed();
    assert!(elapsed >= Duration::from_millis(ms * 98 / 100), "a lease of {ms} ms ended within {elapsed:?}");
    None
}

#[test]
fn a_lock_is_held_by_one_client_until_it_releases_it() {
    let daemon = Daemon::start(&[]);
    let request = json!({ "resource": "threads/42", "ttl_ms": 300_000, "wait_ms": 20_000, "holder": { "name": "planner", "note": "step 7" } });
    let sent = Stopwatch::start();
    let first = daemon.post("/v1/leases", &request).expect(201).json();
    assert_fields(&first, &["lease_id", "token", "backend_id", "ttl_ms", "elapsed_ms", "validity_ms"]);
    let id = first["lease_id"].as_str().unwrap();
    let min_validity = 251_000 - sent.elapsed().as_millis() as u64;
    assert!((min_validity..300_000).contains(&first["validity_ms"].as_u64().unwrap()), "{first}");
    // The holder's name is written in the background, after the grant and after each heartbeat.
    wait_until(DEADLINE, || {
        daemon.heartbeat(id).expect(200);
        daemon.acquire("threads/42", 60_000, 0).expect_problem(409, "contended")["holder"]
            == "planner: step 7"
    });
    // A wait that ends before the nodes have answered reports `no_quorum`.
    let mut waits = [200, 5_000, 20_000].into_iter().map(|wait| daemon.acquire("threads/42", 60_000, wait));
    let refused = waits.find(|response| response.status != 503).unwrap().expect_problem(409, "contended");
    assert_eq!(refused["holder"], "planner: step 7");
    assert!((1..=300_000).contains(&refused["ms_left"].as_u64().unwrap()), "{refused}");
    assert_fields(&daemon.heartbeat(id).expect(200).json(), &["elapsed_ms", "validity_ms"]);
    assert_eq!(daemon.release(id), "released");
    assert_eq!(daemon.release(id), "not_held");
    daemon.heartbeat(id).expect_problem(410, "lost");
    let next =
        daemon.post("/v1/leases", &json!({ "resource": "threads/42", "wait_ms": 60_000 })).expect(201).json();
    assert_eq!(next["ttl_ms"], 10_000);
    assert!(next["token"].as_u64() > first["token"].as_u64(), "{first} {next}");
}

#[test]
fn locks_of_other_servers_are_shown_and_an_administrator_may_break_them() {
    let (nodes, folder) = (Servers::start(3), tempfile::tempdir().unwrap());
    let file = folder.path().join("tokens.json");
    let entry = |name, rights: &[&str]| json!({ "name": name, "token": "0123456789".repeat(2) + name, "rights": rights });
    std::fs::write(&file, json!([entry("ops", &["lock", "admin"]), entry("agent", &["lock"])]).to_string())
        .unwrap();
    let own = Daemon::start_as(nodes.command(&["serve"]), &["--tokens", file.to_str().unwrap()]);
    let other = Daemon::start_as(nodes.command(&["serve"]), &[]);
    let request = json!({ "resource": "jobs/1", "ttl_ms": 60_000, "wait_ms": 60_000, "holder": { "name": "importer" } });
    let lease = other.post("/v1/leases", &request).expect(201).json();
    other.lease("others", 60_000);

    let (json, ops) =
        (("content-type", "application/json"), ("authorization", "Bearer 01234567890123456789ops"));
    let agent = ("authorization", "Bearer 01234567890123456789agent");
    let read_lock = || own.call("GET", "/v1/locks/jobs%2F1", &[agent], &[]).expect(200).json();
    // The holder's label is written in the background after the grant.
    wait_until(DEADLINE, || {
        other.heartbeat(lease["lease_id"].as_str().unwrap()).expect(200);
        read_lock()["holder"] == "importer"
    });
    let seen = read_lock();
    assert!(seen["state"] == "held" && seen["held_on"].as_u64() >= Some(2), "{seen}");
    assert!(
        seen["ms_left"].as_u64().unwrap() <= 60_000 && seen["nodes"].as_array().unwrap().len() == 3,
        "{seen}"
    );
    let listed = own.call("GET", "/v1/locks?prefix=jobs", &[ops], &[]).expect(200).json();
    assert_eq!((listed["locks"].as_array().unwrap().len(), &listed["silent_nodes"]), (1, &0.into()));
    assert_eq!(
        own.call("POST", "/v1/leases", &[json, agent], br#"{"resource": "jobs/1"}"#)
            .expect_problem(409, "contended")["holder"],
        "importer"
    );

    let why = br#"{"reason": "stuck since Monday"}"#;
    other.call("POST", "/v1/locks/jobs%2F1/break", &[json], why).expect_problem(403, "forbidden");
    own.call("POST", "/v1/locks/jobs%2F1/break", &[json, agent], why).expect_problem(403, "forbidden");
    own.call("POST", "/v1/locks/jobs%2F1/break", &[json, ops], br#"{"reason": " "}"#)
        .expect_problem(422, "invalid");
    let broken = own.call("POST", "/v1/locks/jobs%2F1/break", &[json, ops], why).expect(200).json();
    assert_eq!((&broken["broken"], &broken["holder"]), (&true.into(), &"importer".into()));
    assert!(broken["token"].as_u64() > lease["token"].as_u64(), "{broken}");
    other.heartbeat(lease["lease_id"].as_str().unwrap()).expect_problem(410, "lost");
}

#[test]
fn a_waiter_gets_the_lock_when_it_is_released() {
    let daemon = Daemon::start(&[]);
    let first = daemon.lease("r", 300_000);
    std::thread::scope(|threads| {
        // The wait is shorter than the TTL.
        let waiting = threads.spawn(|| daemon.acquire("r", 60_000, 60_000).expect(201).json());
        daemon.await_gauge("redfence_waiters", 1);
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(daemon.release(&first), "released");
        let released = Stopwatch::start();
        let response = waiting.join().unwrap();
        assert!(released.elapsed() < MAX_WAIT / 2, "it was granted only at the end of its wait");
        // The client counts from the time at which it sent the request.
        assert!(response["elapsed_ms"].as_u64().unwrap() >= 250, "{response}");
    });
}

#[test]
fn without_heartbeats_a_lock_ends_one_ttl_after_the_last_and_not_earlier() {
    let daemon = Daemon::start(&[]);
    with_short_lease(|ms| {
        let (ttl, mut confirmed) = (Duration::from_millis(ms), Stopwatch::start());
        let id = daemon.lease("r", ms);
        for _ in 0..4 {
            std::thread::sleep(ttl / 3);
            let sent = Stopwatch::start();
            if daemon.heartbeat(&id).status != 200 {
                return too_late(confirmed, ms);
            }
            confirmed = sent;
        }
        daemon.lease("r", 60_000);
        let free = confirmed.elapsed();
        assert!(free >= ttl - Duration::from_millis(2) && free < ttl + SHORT_DEADLINE, "free after {free:?}");
        daemon.heartbeat(&id).expect_problem(410, "lost");
        Some(())
    });
}

#[test]
fn no_heartbeat_extends_a_lock_beyond_its_maximum_hold() {
    let daemon = Daemon::start(&[]);
    with_short_lease(|ms| {
        let request = json!({ "resource": "r", "ttl_ms": 300_000, "wait_ms": 60_000, "max_hold_ms": ms });
        let (sent, deadline) = (Stopwatch::start(), Deadline::after(DEADLINE));
        let lease = daemon.post("/v1/leases", &request).expect(201).json();
        assert!(lease["validity_ms"].as_u64().unwrap() <= ms, "{lease}");
        let id = lease["lease_id"].as_str().unwrap();
        let mut events = daemon.events(id);
        while daemon.heartbeat(id).status == 200 {
            deadline.check("the lease is still being extended");
            std::thread::sleep(Duration::from_millis(100));
        }
        // A lease that has already ended has no stream.
        let Some((name, data)) = events.find(|(name, _)| name != "extended") else {
            return too_late(sent, ms);
        };
        assert_eq!((name.as_str(), &data["reason"]), ("lost", &"max_hold".into()));
        Some(())
    });
    // The lock is free without waiting for the rest of the TTL.
    daemon.acquire("r", 60_000, 20_000).expect(201);
}

#[test]
fn events_report_extensions_losses_and_releases() {
    let daemon = Daemon::start(&[]);
    with_short_lease(|ms| {
        let sent = Stopwatch::start();
        let id = daemon.lease("r", ms);
        let mut events = daemon.events(&id);
        let status = daemon.heartbeat(&id).status;
        let Some((_, data)) = events.next().filter(|(name, _)| status == 200 && name == "extended") else {
            return too_late(sent, ms);
        };
        assert_fields(&data, &["validity_ms"]);
        // After a slow round, a check on the nodes may find more validity and report it.
        let (name, data) = events.find(|(name, _)| name != "extended").unwrap();
        assert_eq!((name.as_str(), &data["reason"]), ("lost", &"expired".into()));
        assert_eq!(data["nodes"].as_array().unwrap().len(), 3, "{data}");
        assert!(events.next().is_none(), "the stream ends with the lease");
        Some(())
    });

    let id = daemon.lease("other", 300_000);
    let mut events = daemon.events(&id);
    daemon.release(&id);
    assert_eq!(events.find(|(name, _)| name != "extended").unwrap().0, "released");
    assert!(events.next().is_none());
}

#[test]
fn a_client_that_goes_away_while_it_waits_gets_no_lock() {
    let daemon = Daemon::start(&[]);
    let first = daemon.lease("r", 300_000);
    let body = json!({ "resource": "r", "ttl_ms": 300_000, "wait_ms": 60_000 }).to_string();
    let mut gone = TcpStream::connect(daemon.url.trim_start_matches("http://")).unwrap();
    write!(
        gone,
        "POST /v1/leases HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    daemon.await_gauge("redfence_waiters", 1);
    let left = Stopwatch::start();
    drop(gone);
    daemon.await_gauge("redfence_waiters", 0);
    assert!(left.elapsed() < MAX_WAIT / 2, "the wait was not cancelled");
    assert_eq!(daemon.release(&first), "released");
    daemon.lease("r", 60_000);
}

#[test]
fn arguments_that_cannot_work_are_refused() {
    let daemon = Daemon::start(&["--max-ttl", "50s", "--max-hold", "1m", "--max-leases", "1"]);
    for wrong in [
        json!({ "resource": "" }),
        json!({ "resource": "r", "ttl_ms": 0 }),
        json!({ "resource": "r", "ttl_ms": 50_001 }),
        json!({ "resource": "r", "ttl_ms": 2 }),
        json!({ "resource": "r", "max_hold_ms": 60_001 }),
        json!({ "resource": "r", "wait_ms": 60_001 }),
        json!({ "resource": "r", "ttl": 5 }),
        json!({ "resource": "redfence:epoch" }),
    ] {
        daemon.post("/v1/leases", &wrong).expect_problem(422, "invalid");
    }
    let id = daemon.lease("r", 50_000);
    daemon.acquire("other", 50_000, 0).expect_problem(429, "too_many_leases");
    daemon.release(&id);
    wait_until(DEADLINE, || daemon.acquire("other", 50_000, 0).status == 201);
}
