//! Claims as leases, delays, and budget overruns.

use serde_json::{Value, json};

use super::daemon::{Daemon, Response};
use crate::command;
use crate::support::{PostgresServer, RedisServer, live, require_nothing, require_postgres};

const HOUR_MS: u64 = 3_600_000;

fn claim(daemon: &Daemon, claim_ms: u64) -> Response {
    daemon.post("/v1/tasks/q/claim", &json!({ "holder": "w", "claim_ms": claim_ms, "lease": true }))
}

fn lease_id(claimed: &Value) -> String {
    claimed["lease_id"].as_str().expect("a lease id").to_owned()
}

fn put(daemon: &Daemon, leases: &str, name: &str) -> Response {
    let headers = [("redfence-lease", leases), ("idempotency-key", name)];
    daemon.call("PUT", "/v1/memory/document", &headers, name.as_bytes())
}

fn a_successor_fences_the_earlier_claim(daemon: &Daemon) {
    daemon.post("/v1/tasks/q", &json!({ "task": "a/b", "payload": "p" })).expect(200);
    let slow = lease_id(&claim(daemon, 0).expect(200).json());
    assert_eq!(put(daemon, &slow, "first").expect(200).version, Some(1));
    daemon.heartbeat(&slow).expect(200);
    let outdated = [("redfence-lease", slow.as_str()), ("if-match", "\"0\"")];
    assert_eq!(
        daemon.call("PUT", "/v1/memory/document", &outdated, b"x").expect_problem(412, "conflict")["value"],
        "first"
    );

    let successor = claim(daemon, HOUR_MS).expect(200).json();
    let lock = daemon.lease("document", 120_000);
    let lease_header = [("redfence-lease", slow.as_str())];
    for refused in [
        put(daemon, &slow, "late"),
        put(daemon, &format!("{lock}, {slow}"), "late and locked"),
        daemon.call("DELETE", "/v1/memory/document", &lease_header, &[]),
        daemon.call("GET", "/v1/entries/document", &lease_header, &[]),
        daemon.put_entry("other", &lease_header, &json!({ "value": "late" })),
        daemon.heartbeat(&slow),
    ] {
        assert_eq!(refused.expect_problem(410, "lost")["reason"], "stale");
    }
    assert_eq!(daemon.release(&slow), "not_held");
    assert_eq!(daemon.get("/v1/memory/document").expect(200).bytes, b"first");

    let current = lease_id(&successor);
    assert_eq!(put(daemon, &format!("{current},{lock}"), "second").expect(200).version, Some(2));
    assert_eq!(put(daemon, &slow, "first").expect(200).version, Some(1), "a resent write is confirmed");
    assert_eq!(daemon.release(&lock), "released");
    assert_eq!(
        put(daemon, &format!("{current},{lock}"), "unlocked").expect_problem(410, "lost")["reason"],
        "not_held"
    );
    put(daemon, &format!("{current},{slow}"), "two claims").expect_problem(422, "invalid");
    daemon.post("/v1/tasks/q/complete", &successor).expect(204);
    put(daemon, &current, "completed").expect_problem(410, "lost");
}

/// The store must return the records of a claim's reads as they were written, by key and in a listing.
fn a_hit_replaces_only_a_hit(daemon: &Daemon) {
    daemon.post("/v1/tasks/q", &json!({ "task": "search", "payload": "" })).expect(200);
    let lease = lease_id(&claim(daemon, HOUR_MS).expect(200).json());
    let held = [("redfence-lease", lease.as_str())];
    daemon.read("hit-read", &held).expect(404);
    for _ in 0..2 {
        for key in ["hit-1", "hit-2", "hit-read"] {
            daemon.put(key, &[], b"rival").expect(200);
        }
        daemon.call("GET", "/v1/memory?prefix=hit", &held, &[]).expect(200);
    }
    daemon.put("hit-1", &held, b"own").expect(200);
    daemon.put("hit-2", &held, b"own").expect(200);
    daemon.put("hit-read", &held, b"own").expect_problem(412, "conflict");
}

fn a_claim_fences(daemon: &Daemon) {
    a_successor_fences_the_earlier_claim(daemon);
    a_hit_replaces_only_a_hit(daemon);
}

#[live(needs = require_nothing)]
fn a_claim_fences_sqlite() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("m").display());
    a_claim_fences(&Daemon::start(&["--store", &store]));
}

#[live]
fn a_claim_fences_redis() {
    let server = RedisServer::start();
    a_claim_fences(&Daemon::start(&["--store", &server.url()]));
}

#[live(needs = require_postgres)]
fn a_claim_fences_postgres() {
    let server = PostgresServer::start();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    a_claim_fences(&Daemon::start_as(command(&["serve", "--backend", &url]), &[]));
}

#[live(needs = require_nothing)]
fn any_server_renews_and_releases_a_claim() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("m").display());
    let [first, second] = [(); 2].map(|()| Daemon::start(&["--store", &store]));
    first.post("/v1/tasks/q", &json!({ "task": "t", "payload": "p" })).expect(200);
    let lease = lease_id(&claim(&first, 0).expect(200).json());
    drop(first);

    let longer = second.post(&format!("/v1/leases/{lease}/heartbeat"), &json!({ "ttl_ms": 300_000 })).json();
    assert_eq!(longer["elapsed_ms"].as_u64().unwrap() + longer["validity_ms"].as_u64().unwrap(), 300_000);
    claim(&second, 0).expect(204);
    second.get(&format!("/v1/leases/{lease}/events")).expect_problem(422, "invalid");
    assert_eq!(second.release(&lease), "released");
    assert_eq!(claim(&second, 0).expect(200).json()["number"], 2);
}

#[live(needs = require_nothing)]
fn a_claims_lease_needs_the_right_to_write_its_queue() {
    let tokens = r#"[{"name": "worker", "token": "worker-secret-33", "rights": ["read", "write"]},
                     {"name": "other", "token": "other-secret-444", "prefix": "d", "rights": ["lock", "read", "write"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let call = |token: &str, method: &str, path: &str, lease: Option<&str>, body: &str| {
        let mut headers = vec![("authorization", token), ("content-type", "application/json")];
        headers.extend(lease.map(|lease| ("redfence-lease", lease)));
        daemon.call(method, path, &headers, body.as_bytes())
    };
    let (worker, other) = ("Bearer worker-secret-33", "Bearer other-secret-444");
    call(worker, "POST", "/v1/tasks/q", None, r#"{"task": "t", "payload": ""}"#).expect(200);
    let wanted = r#"{"holder": "w", "claim_ms": 3600000, "lease": true}"#;
    let lease = lease_id(&call(worker, "POST", "/v1/tasks/q/claim", None, wanted).json());
    let (release, heartbeat) = (format!("/v1/leases/{lease}"), format!("/v1/leases/{lease}/heartbeat"));
    call(other, "PUT", "/v1/memory/document", Some(&lease), "x").expect_problem(403, "forbidden");
    call(other, "POST", &heartbeat, None, "").expect_problem(403, "forbidden");
    assert_eq!(call(other, "DELETE", &release, None, "").json()["outcome"], "not_held");
    call(worker, "POST", &heartbeat, None, "").expect(200);
}

#[live(needs = require_nothing)]
fn a_task_is_added_and_given_back_with_a_delay() {
    let daemon = Daemon::start(&[]);
    daemon.post("/v1/tasks/q", &json!({ "task": "later", "payload": "", "delay_ms": HOUR_MS })).expect(200);
    daemon.post("/v1/tasks/q", &json!({ "task": "now", "payload": "" })).expect(200);
    assert_eq!(claim(&daemon, HOUR_MS).json()["task"], "now");
    daemon
        .post("/v1/tasks/q/give-back", &json!({ "task": "now", "number": 1, "delay_ms": u64::MAX }))
        .expect(204);
    claim(&daemon, HOUR_MS).expect(204);
    let open = daemon.get("/v1/tasks/q/open").json();
    let [later, now] = [0, 1].map(|index| open["tasks"][index]["delayed_until_ms"].as_u64());
    assert!(later.is_some() && later < now, "{open}");
}

#[live(needs = require_nothing)]
fn an_overrun_is_recorded_only_on_request() {
    let daemon = Daemon::start(&[]);
    daemon
        .call("PUT", "/v1/budgets/b", &[("content-type", "application/json")], br#"{"limit": 450}"#)
        .expect(200);
    let reserve = || daemon.post("/v1/budgets/b/reserve", &json!({ "amount": 100 }));
    let settle = |in_full: bool| {
        let spent = json!({ "reservation": reserve().json(), "spent": 400, "in_full": in_full });
        daemon.post("/v1/budgets/b/settle", &spent)
    };
    settle(false).expect_problem(409, "above_reservation");
    assert_eq!(settle(true).json(), json!({ "limit": 450, "spent": 500, "reserved": 0, "available": 0 }));
    reserve().expect_problem(409, "exceeded");
}
