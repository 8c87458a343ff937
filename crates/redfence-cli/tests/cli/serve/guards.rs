//! Writes of unread keys under `Redfence-Guard` and `Redfence-Guard-Version`.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::daemon::{Daemon, Header};
use super::reads::{attributes, claim, put_with_attributes};
use crate::servers::Servers;

const GUARD: &str = "redfence-guard";
const GUARD_VERSION: &str = "redfence-guard-version";
const LEASE: &str = "redfence-lease";
const NAME: &str = "idempotency-key";

#[test]
fn a_lost_guard_refuses_every_route_but_confirms_an_applied_write() {
    let daemon = Daemon::start(&[]);
    let outer = daemon.lease("outer", 120_000);
    let inner = daemon.lease("inner", 120_000);
    let both = format!("{outer}, {inner}");
    let first = [(GUARD, both.as_str()), (NAME, "first")];
    daemon.put("k", &[], b"old").expect(200);
    assert_eq!(daemon.put("k", &first, b"own").expect(200).version, Some(2));
    daemon.release(&inner);
    daemon.put("k", &[], b"successor").expect(200);

    let late = [first[0], (NAME, "late")];
    for refused in [
        daemon.put("k", &late, b"late"),
        daemon.put_entry("k", &late[..1], &json!({ "value": "late" })),
        daemon.call("DELETE", "/v1/memory/k", &late[..1], &[]),
    ] {
        assert_eq!(refused.expect_problem(410, "lost")["guard"], 1);
    }
    assert_eq!(daemon.put("k", &first, b"own").expect(200).version, Some(2));
    assert_eq!(daemon.read("k", &[]).bytes, b"successor");
    // The refusal has stopped only the copies with those guards.
    assert_eq!(daemon.put("k", &[(GUARD, &outer), late[1]], b"late").expect(200).version, Some(4));
}

#[test]
fn a_broken_lock_is_noticed_before_its_next_heartbeat() {
    let nodes = Servers::initialized(3);
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("store").display());
    let daemon = Daemon::start_as(nodes.command(&["serve"]), &["--store", &store]);
    for mode in [None, Some("read"), Some("write")] {
        let name = mode.unwrap_or("plain");
        let mut request = json!({ "resource": name, "ttl_ms": 300_000, "wait_ms": 60_000 });
        if let Some(mode) = mode {
            request["mode"] = mode.into();
        }
        let lease = daemon.post("/v1/leases", &request).expect(201).json();
        let guard = [(GUARD, lease["lease_id"].as_str().unwrap())];
        daemon.put("k", &guard, b"own").expect(200);
        // A reader's lease is on a slot, which has a name of its own.
        let broken = lease["resource"].as_str().unwrap_or(name);
        nodes.redfence(&["break", broken, "--reason=test", "--yes", "--node-timeout=20s"]).expect(0);
        assert_eq!(daemon.put("k", &guard, b"late").expect_problem(410, "lost")["guard"], 0, "{name}");
    }
}

#[test]
fn a_guard_of_another_server_postpones_the_write_unless_one_is_lost() {
    let daemon = Daemon::start(&[]);
    let other = Daemon::start(&[]);
    let request = json!({ "resource": "r", "mode": "read", "wait_ms": 60_000 });
    let foreign = other.post("/v1/leases", &request).expect(201).json()["lease_id"].take();
    let own = daemon.lease("own", 120_000);
    let both = format!("{},{own}", foreign.as_str().unwrap());
    let put = || daemon.put("k", &[(GUARD, &both), (NAME, "call")], b"v");
    let problem = put().expect_problem(503, "unavailable");
    assert_eq!((&problem["reason"], &problem["guard"]), (&json!("other_server"), &json!(0)));
    daemon.release(&own);
    assert_eq!(put().expect_problem(410, "lost")["guard"], 1);
}

#[test]
fn a_guard_version_is_the_only_one_that_is_replaced() {
    let daemon = Daemon::start(&[]);
    put_with_attributes(&daemon, "k");
    let put = |version| daemon.put("k", &[(GUARD_VERSION, version), (NAME, "call")], b"own");
    assert_eq!(put("0").expect_problem(412, "conflict")["version"], 1);
    // A version that the key reaches only later stays refused.
    put("2").expect_problem(412, "conflict");
    put_with_attributes(&daemon, "k");
    put("2").expect_problem(412, "conflict");
    put_with_attributes(&daemon, "k");
    for version in ["3", "3", "0"] {
        assert_eq!(put(version).expect(200).version, Some(4));
    }
    assert_eq!(attributes(&daemon, "k"), json!([null, null]));

    let lease = daemon.lease("r", 120_000);
    let both = [(GUARD, lease.as_str()), (GUARD_VERSION, "4")];
    daemon.put("k", &both, b"own").expect(200);
    daemon.put("k", &both, b"outdated").expect_problem(412, "conflict");
    daemon.release(&lease);
    daemon.put("k", &[both[0], (GUARD_VERSION, "5")], b"late").expect_problem(410, "lost");
}

#[test]
fn a_guarded_write_is_that_of_an_unread_key_and_leaves_no_mark() {
    let daemon = Daemon::start(&[]);
    let holder = daemon.lease("k", 120_000);
    let guard = daemon.lease("other", 120_000);
    put_with_attributes(&daemon, "k");
    daemon.read("k", &[(LEASE, &holder), ("redfence-reserve", "true")]).expect(200);
    daemon.put("k", &[(GUARD, &guard)], b"despite the reservation").expect(200);
    assert_eq!(attributes(&daemon, "k"), json!([null, null]));

    // A write with the guard's token would make the holder's stale.
    daemon.put("status", &[(LEASE, &holder)], b"up").expect(200);
    daemon.put("status", &[(GUARD, &guard)], b"edited").expect(200);
    daemon.put("status", &[(LEASE, &holder)], b"still up").expect(200);
}

#[test]
fn a_guarded_write_needs_no_right_to_read() {
    let tokens = r#"[{"name": "a", "token": "writer-secret-123", "rights": ["lock", "write"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let bearer = ("authorization", "Bearer writer-secret-123");
    let json = ("content-type", "application/json");
    let request = br#"{"resource": "r", "ttl_ms": 120000, "wait_ms": 60000}"#;
    let lease = daemon.call("POST", "/v1/leases", &[bearer, json], request).expect(201).json();
    daemon.put("k", &[bearer], b"secret").expect(200);
    let conflict = daemon.put("k", &[bearer, (GUARD_VERSION, "0")], b"v").expect_problem(412, "conflict");
    assert_eq!((&conflict["version"], &conflict["value"]), (&json!(1), &Value::Null));
    daemon.put("k", &[bearer, (GUARD, lease["lease_id"].as_str().unwrap())], b"v").expect(200);
}

#[test]
fn the_read_of_a_claim_takes_precedence() {
    let daemon = Daemon::start(&[]);
    let claim = claim(&daemon);
    let lock = daemon.lease("r", 120_000);
    let headers = [(LEASE, claim.as_str()), (GUARD, &lock)];
    put_with_attributes(&daemon, "k");
    daemon.put("unread", &headers, b"v").expect(200);
    daemon.read("k", &headers[..1]).expect(200);
    daemon.put("k", &headers, b"own").expect(200);
    assert_eq!(attributes(&daemon, "k"), json!([[[0.5]], 600_000]));
    daemon.put("k", &[], b"rival").expect(200);
    daemon.put("k", &headers, b"outdated").expect_problem(412, "conflict");
    daemon.put("k", &[headers[0], (GUARD_VERSION, "3")], b"outdated").expect_problem(412, "conflict");

    daemon.read("k", &headers[..1]).expect(200);
    daemon.release(&lock);
    assert_eq!(daemon.put("k", &headers, b"late").expect_problem(410, "lost")["guard"], 0);
    daemon.release(&claim);
    let stale = daemon.put("unread", &[headers[0], (GUARD_VERSION, "1")], b"late");
    assert_eq!(stale.expect_problem(410, "lost")["reason"], "stale");
}

#[test]
fn a_refused_copy_stays_refused_after_its_claim_has_read_the_key() {
    let daemon = Daemon::start(&[]);
    let claim = claim(&daemon);
    let headers = [(LEASE, claim.as_str()), (GUARD_VERSION, "0"), (NAME, "delayed")];
    daemon.put("k", &[], b"successor").expect(200);
    daemon.put("k", &headers, b"late").expect_problem(412, "conflict");
    daemon.read("k", &headers[..1]).expect(200);
    daemon.put("k", &headers, b"late").expect_problem(412, "conflict");
    assert_eq!(daemon.read("k", &[]).version, Some(1));

    let confirmed = [headers[0], (GUARD_VERSION, "1"), headers[2]];
    daemon.put("k", &confirmed, b"late").expect(200);
}

#[test]
fn guards_are_honored_or_refused() {
    let daemon = Daemon::start(&[]);
    let lease = daemon.lease("r", 120_000);
    let refuses = |headers: &[Header<'_>]| daemon.put("k", headers, b"v").expect_problem(422, "invalid");
    let json = ("content-type", "application/json");
    for guard in [(GUARD, lease.as_str()), (GUARD_VERSION, "0")] {
        for other in [
            ("if-match", "0"),
            ("if-none-match", "*"),
            ("redfence-read-version", "0"),
            (LEASE, &lease),
            guard,
        ] {
            refuses(&[guard, other]);
        }
        for (method, path, body) in [
            ("GET", "/v1/memory/k", ""),
            ("GET", "/v1/entries/k", ""),
            ("GET", "/v1/memory", ""),
            ("GET", "/v1/keys", ""),
            ("POST", "/v1/search", "{}"),
            ("POST", "/v1/transactions", r#"{"expected": {"k": 0}, "set": {"k": "v"}}"#),
            ("POST", "/v1/tasks/q/results", r#"{"task": "t", "number": 1, "results": []}"#),
        ] {
            daemon.call(method, path, &[guard, json], body.as_bytes()).expect_problem(422, "invalid");
        }
    }
    let repeated = |count| vec![lease.as_str(); count].join(",");
    for list in ["", &format!("{lease},"), &claim(&daemon), &repeated(65)] {
        refuses(&[(GUARD, list)]);
    }
    refuses(&[(GUARD_VERSION, "-1")]);
    assert_eq!(daemon.put("k", &[(GUARD, &repeated(64))], b"v").expect(200).version, Some(1));
}

#[test]
fn each_contended_write_takes_one_request() {
    let daemon = Daemon::start(&[]);
    let is_over = AtomicBool::new(false);
    let guarded_writer = |number: usize| {
        let lease = daemon.lease(&format!("r{number}"), 300_000);
        (0..25).map(|_| daemon.put("k", &[(GUARD, &lease)], b"guarded").status).collect::<Vec<_>>()
    };
    let statuses = std::thread::scope(|threads| {
        for _ in 0..2 {
            threads.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    daemon.put("k", &[], b"plain").expect(200);
                }
            });
        }
        let writers: Vec<_> = (0..8).map(|number| threads.spawn(move || guarded_writer(number))).collect();
        let statuses: Vec<_> = writers.into_iter().filter_map(|writer| writer.join().ok()).collect();
        is_over.store(true, Ordering::Relaxed);
        statuses.concat()
    });
    assert_eq!(statuses, [200; 200]);
}
