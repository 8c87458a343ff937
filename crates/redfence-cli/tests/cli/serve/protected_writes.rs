//! Holders beside writers without a lock, and results under a lease.

use serde_json::{Value, json};

use super::daemon::{Daemon, Header, Response};

/// Adds and claims the task `t`, and returns the claim's number.
fn claim(daemon: &Daemon) -> Value {
    daemon.post("/v1/tasks/q", &json!({ "task": "t", "payload": "" })).expect(200);
    let claimed = daemon.post("/v1/tasks/q/claim", &json!({ "holder": "w", "claim_ms": 600_000 }));
    claimed.expect(200).json()["number"].take()
}

fn complete(daemon: &Daemon, number: &Value, result: &Value, headers: &[Header<'_>]) -> Response {
    let body = json!({ "task": "t", "number": number, "results": [result] });
    let headers = [headers, &[("content-type", "application/json")]].concat();
    daemon.call("POST", "/v1/tasks/q/results", &headers, body.to_string().as_bytes())
}

#[test]
fn a_holder_is_told_that_the_value_has_changed_since_its_read() {
    let daemon = Daemon::start(&[]);
    let lease = daemon.lease("plan", 120_000);
    let held = [("redfence-lease", lease.as_str())];
    daemon.read("plan", &held).expect(404);
    daemon.put("plan", &held, b"own").expect(200);
    daemon.put("plan", &held, b"own again").expect(200);
    daemon.put("plan", &[("if-match", "2")], b"update").expect(200);

    let refusal = daemon.put("plan", &held, b"outdated").expect_problem(409, "fenced");
    let detail = refusal["detail"].as_str().unwrap();
    assert_eq!(refusal["reason"], "changed");
    assert!(detail.contains("has changed") && detail.contains("memory.update("), "{detail}");
    assert_eq!(daemon.read("plan", &[]).bytes, b"update");

    daemon.release(&lease);
    let next = daemon.lease("plan", 120_000);
    daemon.read("plan", &[("redfence-lease", &next)]).expect(200);
    daemon.put("plan", &[("redfence-lease", &next)], b"current").expect(200);
}

#[test]
fn a_holder_that_never_read_the_key_overwrites_it() {
    let daemon = Daemon::start(&[]);
    let lease = daemon.lease("leader", 120_000);
    daemon.put("status", &[("redfence-lease", &lease)], b"up").expect(200);
    daemon.put("status", &[("if-match", "1")], b"edited").expect(200);
    daemon.put("status", &[("redfence-lease", &lease)], b"still up").expect(200);
}

#[test]
fn results_are_fenced_by_their_lease() {
    let daemon = Daemon::start(&[]);
    let number = claim(&daemon);
    let result = json!({ "key": "doc", "value": "result" });
    let outdated = daemon.lease("doc", 120_000);
    let held = [("redfence-lease", outdated.as_str())];
    daemon.read("doc", &held).expect(404);
    daemon.put("doc", &[("if-match", "0")], b"update").expect(200);
    let refusal = complete(&daemon, &number, &result, &held).expect_problem(409, "fenced");
    assert_eq!((&refusal["reason"], &refusal["key"]), (&json!("changed"), &json!("doc")));
    daemon.release(&outdated);
    let keyed = [held[0], ("idempotency-key", "call")];
    complete(&daemon, &number, &result, &keyed).expect_problem(410, "lost");
    assert_eq!(daemon.read("doc", &[]).bytes, b"update");

    // The refusal has stopped only the copies under that lease.
    let current = daemon.lease("doc", 120_000);
    let keyed = [("redfence-lease", current.as_str()), keyed[1]];
    daemon.read("doc", &[keyed[0], ("redfence-reserve", "true")]).expect(200);
    complete(&daemon, &number, &result, &keyed).expect(204);
    daemon.release(&current);
    complete(&daemon, &number, &result, &keyed).expect(204);
    let stored = daemon.read("doc", &[]);
    assert_eq!((stored.bytes.as_slice(), stored.version), (&b"result"[..], Some(2)));
}

#[test]
fn a_copy_of_refused_results_is_refused_after_the_reservation_has_ended() {
    let daemon = Daemon::start(&[]);
    let number = claim(&daemon);
    let result = json!({ "key": "doc", "value": "late", "expected_version": 0 });
    let lease = daemon.lease("doc", 120_000);
    daemon.read("doc", &[("redfence-lease", &lease), ("redfence-reserve", "true")]).expect(404);
    let send = |key| complete(&daemon, &number, &result, &[("idempotency-key", key)]);
    assert_eq!(send("first").expect_problem(412, "conflict")["reason"], "reserved");
    daemon.release(&lease);
    assert_eq!(send("first").expect_problem(412, "conflict")["key"], "doc");
    daemon.read("doc", &[]).expect(404);
    send("second").expect(204);
}

#[test]
fn results_refuse_the_lease_of_another_claim() {
    let daemon = Daemon::start(&[]);
    let number = claim(&daemon);
    daemon.post("/v1/tasks/other", &json!({ "task": "t", "payload": "" })).expect(200);
    let other =
        daemon.post("/v1/tasks/other/claim", &json!({ "holder": "w", "claim_ms": 600_000, "lease": true }));
    let other = other.expect(200).json()["lease_id"].take();
    let result = json!({ "key": "doc", "value": "x" });
    complete(&daemon, &number, &result, &[("redfence-lease", other.as_str().unwrap())])
        .expect_problem(422, "invalid");
}

#[test]
fn a_read_version_is_honored_or_refused() {
    let daemon = Daemon::start(&[]);
    let number = claim(&daemon);
    let outdated = [("redfence-read-version", "0")];
    daemon.put("doc", &outdated, b"first").expect(200);
    daemon.put("doc", &outdated, b"second").expect_problem(412, "conflict");
    let result = json!({ "key": "doc", "value": "result", "read_version": 0 });
    complete(&daemon, &number, &result, &outdated).expect_problem(422, "invalid");
    complete(&daemon, &number, &result, &[]).expect_problem(412, "conflict");
    daemon.put("doc", &[outdated[0], ("if-match", "\"1\"")], b"both").expect_problem(422, "invalid");
    let both = json!({ "key": "doc", "value": "result", "read_version": 0, "expected_version": 1 });
    complete(&daemon, &number, &both, &[]).expect_problem(422, "invalid");
    assert_eq!(daemon.read("doc", &[]).bytes, b"first");
}
