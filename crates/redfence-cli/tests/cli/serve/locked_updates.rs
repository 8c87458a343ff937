//! A locked update in two requests: an acquisition that reads, and a write that releases.

use serde_json::{Value, json};

use super::daemon::{Daemon, Header};

const LEASE: &str = "redfence-lease";
const RELEASE: Header<'_> = ("redfence-release", "true");

fn acquire_and_read(daemon: &Daemon, headers: &[Header<'_>], query: &str) -> Value {
    let request = json!({ "resource": "k", "ttl_ms": 120_000, "wait_ms": 60_000 }).to_string();
    let headers = [headers, &[("content-type", "application/json")]].concat();
    daemon.call("POST", &format!("/v1/leases?{query}"), &headers, request.as_bytes()).expect(201).json()
}

/// Returns the status, and whether the response says that the lock is released.
fn write(daemon: &Daemon, lease: &Value, version: &str, name: &str) -> (u16, bool) {
    let lease = (LEASE, lease["lease_id"].as_str().expect("an ID"));
    let headers = [lease, RELEASE, ("if-match", version), ("idempotency-key", name)];
    let response = daemon.response("PUT", "/v1/memory/k", &headers, b"new").expect("a response");
    (response.status().as_u16(), response.headers().contains_key(RELEASE.0))
}

#[test]
fn the_acquisition_reads_and_reserves_under_its_token() {
    let daemon = Daemon::start(&[]);
    let earlier = daemon.lease("k", 120_000);
    daemon.put("k", &[(LEASE, &earlier)], b"old").expect(200);
    daemon.release(&earlier);

    let lease = acquire_and_read(&daemon, &[], "after_priority=k&read=k");
    assert_eq!(lease["read"], json!({ "version": 1, "value": "old" }));
    let rival = daemon.put("k", &[("if-match", "1"), ("redfence-wait-ms", "0")], b"rival");
    assert_eq!(rival.expect_problem(412, "conflict")["reason"], "reserved");
    // The store has recorded the read, so a write without a version cannot erase this one.
    daemon.put("k", &[], b"blind").expect(200);
    daemon.put("k", &[(LEASE, lease["lease_id"].as_str().unwrap())], b"late").expect_problem(409, "fenced");
}

#[test]
fn a_missing_value_has_a_version_and_a_large_one_is_left_out() {
    let daemon = Daemon::start(&[]);
    let lease = acquire_and_read(&daemon, &[], "read=k");
    assert_eq!(lease["read"], json!({ "version": 0, "value": null }));
    daemon.release(lease["lease_id"].as_str().unwrap());
    daemon.put("k", &[], &vec![b'x'; 300_000]).expect(200);
    assert_eq!(acquire_and_read(&daemon, &[], "read=k").get("read"), None);

    let permit = json!({ "resource": "pool", "permits": 2 });
    daemon.post("/v1/leases?read=k", &permit).expect_problem(422, "invalid");
}

#[test]
fn a_caller_that_may_not_read_gets_only_the_lock() {
    let token = "0123456789abcdef0123456789abcdef";
    let tokens = json!([{ "name": "writer", "token": token, "rights": ["lock", "write"] }]);
    let daemon = Daemon::with_tokens(&tokens.to_string(), &[]);
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    daemon.put("k", &headers, b"secret").expect(200);
    assert_eq!(acquire_and_read(&daemon, &headers, "read=k").get("read"), None);
}

#[test]
fn an_acquisition_that_yields_to_a_priority_leaves_the_lock_free() {
    let daemon = Daemon::start(&[]);
    daemon.release(&daemon.lease("k", 120_000));
    daemon.read("k", &[("redfence-turn", "slow"), ("redfence-priority-ms", "10000")]).expect(404);
    let request = json!({ "resource": "k", "ttl_ms": 300_000, "wait_ms": 60_000 });
    let refusal =
        daemon.post("/v1/leases?after_priority=k&read=k", &request).expect_problem(409, "contended");
    assert_eq!(refusal["reason"], "priority");
    daemon.lease("k", 120_000);
}

#[test]
fn only_an_applied_write_releases_and_a_resent_one_ends_no_later_lease() {
    let daemon = Daemon::start(&[]);
    let lease = acquire_and_read(&daemon, &[], "read=k");
    assert_eq!(write(&daemon, &lease, "7", "refused"), (412, false));
    daemon.acquire("k", 120_000, 0).expect(409);

    assert_eq!(write(&daemon, &lease, "0", "applied"), (200, true));
    assert_eq!(daemon.get("/v1/locks/k").json()["state"], "free");
    let next = daemon.acquire("k", 120_000, 0).expect(201).json();
    assert_eq!(write(&daemon, &lease, "0", "applied").0, 200);
    daemon.heartbeat(next["lease_id"].as_str().unwrap()).expect(200);
    assert_eq!(daemon.read("k", &[]).version, Some(1));

    daemon.put("k", &[RELEASE], b"without a lease").expect_problem(422, "invalid");
}
