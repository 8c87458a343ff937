//! Writes that state a read version, which a client has sent or a claim has recorded.

use serde_json::{Value, json};

use super::daemon::{Daemon, Header, Response};
use crate::support::{DEADLINE, wait_until};

const JSON: Header<'_> = ("content-type", "application/json");

/// Adds and claims the task `t`, and returns the ID of the claim, whose number is 1.
pub(super) fn claim(daemon: &Daemon) -> String {
    daemon.post("/v1/tasks/q", &json!({ "task": "t", "payload": "" })).expect(200);
    let request = json!({ "holder": "w", "claim_ms": 600_000, "lease": true });
    let claimed = daemon.post("/v1/tasks/q/claim", &request).expect(200).json();
    claimed["lease_id"].as_str().expect("an ID").to_owned()
}

pub(super) fn put_with_attributes(daemon: &Daemon, key: &str) {
    daemon.put_entry(key, &[], &json!({ "value": "old", "embedding": [0.5], "ttl_ms": 600_000 })).expect(200);
}

/// The embeddings and the TTL of a value.
pub(super) fn attributes(daemon: &Daemon, key: &str) -> Value {
    let entry = daemon.get(&format!("/v1/entries/{key}?embeddings=true")).expect(200).json();
    json!([entry["embeddings"], entry["ttl_ms"]])
}

fn complete(daemon: &Daemon, results: &Value) -> Response {
    daemon.post("/v1/tasks/q/results", &json!({ "task": "t", "number": 1, "results": results }))
}

#[test]
fn a_write_with_a_read_version_keeps_what_it_does_not_name() {
    let daemon = Daemon::start(&[]);
    let read = [("redfence-read-version", "1")];
    for (key, entry, expected) in [
        ("both", json!({ "value": "v" }), json!([[[0.5]], 600_000])),
        ("embeddings", json!({ "value": "v", "ttl_ms": null }), json!([[[0.5]], null])),
        ("expiry", json!({ "value": "v", "embeddings": [] }), json!([null, 600_000])),
        ("neither", json!({ "value": "v", "embedding": [1], "ttl_ms": 900_000 }), json!([[[1.0]], 900_000])),
    ] {
        put_with_attributes(&daemon, key);
        daemon.put_entry(key, &read, &entry).expect(200);
        assert_eq!(attributes(&daemon, key), expected, "{key}");
    }

    // The read version is still no part of the request.
    let name = ("idempotency-key", "call");
    daemon.put("both", &[name, ("redfence-read-version", "2")], b"raw").expect(200);
    assert_eq!(daemon.put("both", &[name], b"raw").expect(200).version, Some(3));
    assert_eq!(attributes(&daemon, "both"), json!([[[0.5]], 600_000]));

    // Here only the store knows of the read.
    let lease = daemon.lease("both", 120_000);
    daemon.read("both", &[("redfence-lease", &lease)]).expect(200);
    daemon.put("both", &[("redfence-lease", &lease)], b"v").expect(200);
    assert_eq!(attributes(&daemon, "both"), json!([null, null]));
}

#[test]
fn a_removed_or_expired_value_leaves_nothing_to_keep() {
    let daemon = Daemon::start(&[]);
    put_with_attributes(&daemon, "removed");
    daemon.call("DELETE", "/v1/memory/removed", &[("redfence-read-version", "1")], &[]).expect(200);
    daemon.put_entry("expired", &[], &json!({ "value": "v", "embedding": [0.5], "ttl_ms": 1 })).expect(200);
    wait_until(DEADLINE, || daemon.read("expired", &[]).status == 404);
    for (key, version) in [("new", "0"), ("removed", "2"), ("expired", "1")] {
        daemon.put(key, &[("redfence-read-version", version)], b"v").expect(200);
        assert_eq!(attributes(&daemon, key), json!([null, null]), "{key}");
    }
}

#[test]
fn the_writes_and_results_of_a_claim_keep_the_attributes_of_what_it_has_read() {
    let daemon = Daemon::start(&[]);
    let claim = claim(&daemon);
    let held = [("redfence-lease", claim.as_str())];
    let keys = ["written", "result", "stated", "unread-written", "unread-result"];
    for key in keys {
        put_with_attributes(&daemon, key);
    }
    daemon.read("written", &held).expect(200);
    daemon.read("result", &held).expect(200);
    daemon.put("written", &held, b"v").expect(200);
    daemon.put("unread-written", &held, b"v").expect(200);
    let results = json!([
        { "key": "result", "value": "v" },
        { "key": "stated", "value": "v", "read_version": 1 },
        { "key": "unread-result", "value": "v" },
    ]);
    complete(&daemon, &results).expect(204);
    for key in keys {
        let expected =
            if key.starts_with("unread") { json!([null, null]) } else { json!([[[0.5]], 600_000]) };
        assert_eq!(attributes(&daemon, key), expected, "{key}");
    }
}

#[test]
fn a_write_from_an_outdated_hit_is_a_conflict() {
    let daemon = Daemon::start(&[]);
    let claim = claim(&daemon);
    let held = [("redfence-lease", claim.as_str())];
    for key in ["a1", "a2", "b1", "b2", "other"] {
        daemon.put(key, &[], b"0").expect(200);
    }
    daemon.call("GET", "/v1/memory?text=a", &held, &[]).expect(200);
    daemon.call("POST", "/v1/search", &[held[0], JSON], br#"{"prefix": "b"}"#).expect(200);
    for key in ["a2", "b2", "other"] {
        daemon.put(key, &[], b"100").expect(200);
    }
    daemon.put("a2", &held, b"1").expect_problem(412, "conflict");
    let refusal = complete(&daemon, &json!([{ "key": "b2", "value": "1" }])).expect_problem(412, "conflict");
    assert_eq!(refusal["key"], "b2");
    for key in ["a1", "a1", "b1", "other"] {
        daemon.put(key, &held, b"1").expect(200);
    }
}

#[test]
fn a_hit_replaces_a_hit_or_a_refused_read_but_no_other_read() {
    let daemon = Daemon::start(&[]);
    let claim = claim(&daemon);
    let held = [("redfence-lease", claim.as_str())];
    let search_after_a_change = || {
        daemon.put("k", &[], b"rival").expect(200);
        daemon.call("GET", "/v1/memory", &held, &[]).expect(200);
    };
    search_after_a_change();
    search_after_a_change();
    daemon.put("k", &held, b"from the second hit").expect(200);

    daemon.read("k", &held).expect(200);
    search_after_a_change();
    let refused = [held[0], ("idempotency-key", "refused")];
    daemon.put("k", &refused, b"from the read").expect_problem(412, "conflict");
    daemon.put("k", &held, b"from the read").expect_problem(412, "conflict");
    search_after_a_change();
    daemon.put("k", &held, b"from the hit").expect(200);

    // A late copy of the refused write does not weaken a newer read.
    daemon.read("k", &held).expect(200);
    daemon.put("k", &refused, b"from the read").expect_problem(412, "conflict");
    search_after_a_change();
    daemon.put("k", &held, b"from the newer read").expect_problem(412, "conflict");
}
