//! Several locks at once, read-write locks and leader election over HTTP.

use std::thread;

use serde_json::{Value, json};

use super::daemon::{Answer, Api, Daemon};
use crate::run::SOON;
use crate::servers::Servers;
use crate::support::wait_until;

const JSON: (&str, &str) = ("content-type", "application/json");

fn batch(api: &Api, names: &[&str], ttl_ms: u64, wait_ms: u64) -> Answer {
    api.post("/v1/leases/batch", &json!({ "resources": names, "ttl_ms": ttl_ms, "wait_ms": wait_ms }))
}

fn with_mode(api: &Api, mode: &str, wait_ms: u64) -> Answer {
    api.post("/v1/leases", &json!({ "resource": "r", "mode": mode, "ttl_ms": 300_000, "wait_ms": wait_ms }))
}

fn campaign(api: &Api, value: &str, ttl_ms: u64) -> Value {
    let asked =
        json!({ "resource": "r", "mode": "leader", "value": value, "ttl_ms": ttl_ms, "wait_ms": 60_000 });
    api.post("/v1/leases", &asked).expect(201).json()
}

fn leader(api: &Api, query: &str) -> Value {
    api.get(&format!("/v1/leaders/r?{query}")).expect(200).json()["leader"].take()
}

fn id(lease: &Value) -> &str {
    lease["lease_id"].as_str().expect("a text")
}

fn lock(api: &Api, name: &str) -> Value {
    api.get(&format!("/v1/locks/{name}")).expect(200).json()
}

fn await_state(api: &Api, name: &str, state: &str) {
    wait_until(SOON, || lock(api, name)["state"] == state);
}

#[test]
fn batches_in_opposite_orders_do_not_deadlock() {
    let daemon = Daemon::start(&[]);
    let api: &Api = &daemon;
    thread::scope(|threads| {
        for names in [["a", "b", "a"], ["b", "b", "a"]] {
            threads.spawn(move || {
                for _ in 0..5 {
                    let granted = batch(api, &names, 300_000, 60_000).expect(201).json();
                    let leases = granted["leases"].as_array().unwrap();
                    assert_eq!(leases.iter().map(|lease| &lease["resource"]).collect::<Vec<_>>(), ["a", "b"]);
                    for lease in leases {
                        assert!(lease["token"].is_u64());
                        assert_eq!(api.release(id(lease)), "released");
                    }
                }
            });
        }
    });
}

#[test]
fn a_batch_that_fails_leaves_no_lock() {
    let daemon = Daemon::start(&["--max-leases", "3"]);
    daemon.lease("b", 300_000);
    let problem = batch(&daemon, &["a", "b"], 300_000, 1_000).problem(409, "contended");
    assert!(problem["detail"].as_str().unwrap().contains("\"b\""), "{problem}");
    await_state(&daemon, "a", "free");
    batch(&daemon, &["c", "d", "e"], 300_000, 0).problem(429, "too_many_leases");
    batch(&daemon, &["c", ""], 300_000, 0).problem(422, "invalid");
    batch(&daemon, &[], 300_000, 0).problem(422, "invalid");
    batch(&daemon, &["c", "d"], 300_000, 60_000).expect(201);
}

#[test]
fn a_batch_renews_its_locks_during_a_wait_of_many_requests() {
    let daemon = Daemon::start(&[]);
    let obstacle = daemon.lease("b", 300_000);
    let ask = |wait_ms: u64| {
        let body = json!({ "resources": ["a", "b"], "ttl_ms": 2_000, "wait_ms": wait_ms }).to_string();
        daemon.call("POST", "/v1/leases/batch", &[JSON, ("redfence-waiter", "w")], body.as_bytes())
    };
    ask(1_000).problem(409, "contended");
    let before = lock(&daemon, "a");
    ask(1_500).problem(409, "contended");
    let after = lock(&daemon, "a");
    assert_eq!((&after["state"], &after["since_unix_ms"]), (&json!("held"), &before["since_unix_ms"]));
    daemon.release(&obstacle);
    for lease in ask(60_000).expect(201).json()["leases"].as_array().unwrap() {
        daemon.heartbeat(id(lease)).expect(200);
    }
}

#[test]
fn rights_cover_every_name() {
    let tokens = r#"[{"name": "c", "token": "a-secret-of-client-c", "prefix": "in/", "rights": ["lock"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let headers = [JSON, ("authorization", "Bearer a-secret-of-client-c")];
    let post = |path: &str, body: Value| daemon.call("POST", path, &headers, body.to_string().as_bytes());
    for outside in ["a", "z"] {
        post("/v1/leases/batch", json!({ "resources": ["in/a", outside] })).problem(403, "forbidden");
    }
    post("/v1/leases/batch", json!({ "resources": ["in/a", "in/b"], "wait_ms": 60_000 })).expect(201);
    for mode in ["read", "write", "leader"] {
        // The reader slots of this name are inside the prefix, but the name is not.
        post("/v1/leases", json!({ "resource": "in", "mode": mode })).problem(403, "forbidden");
        let asked = json!({ "resource": format!("in/{mode}"), "mode": mode, "wait_ms": 60_000 });
        let lease = post("/v1/leases", asked).expect(201).json();
        daemon.call("POST", &format!("/v1/leases/{}/heartbeat", id(&lease)), &headers, &[]).expect(200);
    }
    daemon.call("GET", "/v1/leaders/out", &headers, &[]).problem(403, "forbidden");
    daemon.call("GET", "/v1/leaders/in%2Fleader", &headers, &[]).expect(200);
}

#[test]
fn contradictory_fields_are_refused() {
    let daemon = Daemon::start(&[]);
    for asked in [
        json!({ "resource": "r", "mode": "read", "permits": 2 }),
        json!({ "resource": "r", "mode": "shared" }),
        json!({ "resource": "r", "value": "v" }),
        json!({ "resource": "r", "mode": "leader", "holder": { "name": "n" } }),
        json!({ "resource": "r", "mode": "leader", "value": "v".repeat(201) }),
    ] {
        daemon.post("/v1/leases", &asked).problem(422, "invalid");
    }
    daemon.get("/v1/leaders/r?wait_ms=1").problem(422, "invalid");
    daemon.get("/v1/leaders/r?known=0&wait_ms=60001").problem(422, "invalid");
}

#[test]
fn a_waiting_writer_holds_back_readers_until_it_gives_up() {
    let daemon = Daemon::start(&[]);
    let first = with_mode(&daemon, "read", 60_000).expect(201).json();
    let write = |wait_ms: u64| {
        let body =
            json!({ "resource": "r", "mode": "write", "ttl_ms": 300_000, "wait_ms": wait_ms }).to_string();
        daemon.call("POST", "/v1/leases", &[JSON, ("redfence-waiter", "w")], body.as_bytes())
    };
    write(1_000).problem(409, "contended");
    with_mode(&daemon, "read", 0).problem(409, "contended");
    write(0).problem(409, "contended");
    let second = with_mode(&daemon, "read", 60_000).expect(201).json();
    assert_ne!(first["resource"], second["resource"]);

    daemon.release(id(&first));
    write(0).problem(409, "contended");
    daemon.release(id(&second));
    let writer = write(60_000).expect(201).json();
    assert_eq!(daemon.release(id(&first)), "not_held");
    daemon.heartbeat(id(&writer)).expect(200);
}

#[test]
fn a_leader_outlasts_the_maximum_hold_and_its_server() {
    let nodes = Servers::start(3);
    let server = || Daemon::start_as(nodes.command(&["serve"]), &["--max-hold", "1s"]);
    let (granting, other) = (server(), server());
    let term = campaign(&granting, "a:1", 3_000);
    assert_eq!(leader(&other, "known=0&wait_ms=60000")["token"], term["token"]);
    drop(granting);
    let unchanged = format!("known={}&wait_ms=500", term["token"]);
    for _ in 0..7 {
        other.heartbeat(id(&term)).expect(200);
        assert_eq!(leader(&other, &unchanged)["value"], "a:1");
    }
}

#[test]
fn a_resignation_hands_over_and_observers_never_go_back() {
    let daemon = Daemon::start(&[]);
    let api: &Api = &daemon;
    assert_eq!(leader(api, ""), Value::Null);
    let first = campaign(api, "a", 300_000);
    let second = thread::scope(|threads| {
        let second = threads.spawn(|| campaign(api, "b", 300_000));
        wait_until(SOON, || lock(api, "r")["waiters"][0]["label"] == "b");
        api.release(id(&first));
        second.join().unwrap()
    });
    let token = second["token"].as_u64().unwrap();
    assert!(token > first["token"].as_u64().unwrap());
    assert_eq!(leader(api, "known=0&wait_ms=60000")["value"], "b");
    assert_eq!(leader(api, &format!("not_before={}", token + 1)), Value::Null);
    api.release(id(&second));
    assert_eq!(leader(api, &format!("known={token}&wait_ms=60000")), Value::Null);
}
