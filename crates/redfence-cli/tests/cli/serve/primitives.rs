//! Several locks at once, read-write locks and leader election over HTTP.

use std::thread;

use serde_json::{Value, json};

use super::daemon::{Api, Daemon, Response};
use crate::servers::Servers;
use crate::support::{SHORT_DEADLINE, wait_until};

const JSON: (&str, &str) = ("content-type", "application/json");

fn batch(api: &Api, names: &[&str], ttl_ms: u64, wait_ms: u64) -> Response {
    api.post("/v1/leases/batch", &json!({ "resources": names, "ttl_ms": ttl_ms, "wait_ms": wait_ms }))
}

fn with_mode(api: &Api, mode: &str, wait_ms: u64) -> Response {
    api.post("/v1/leases", &json!({ "resource": "r", "mode": mode, "ttl_ms": 300_000, "wait_ms": wait_ms }))
}

fn campaign(api: &Api, value: &str, ttl_ms: u64) -> Value {
    let request =
        json!({ "resource": "r", "mode": "leader", "value": value, "ttl_ms": ttl_ms, "wait_ms": 60_000 });
    api.post("/v1/leases", &request).expect(201).json()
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
    wait_until(SHORT_DEADLINE, || lock(api, name)["state"] == state);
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
    let problem = batch(&daemon, &["a", "b"], 300_000, 3_000).expect_problem(409, "contended");
    assert!(problem["detail"].as_str().unwrap().contains("\"b\""), "{problem}");
    await_state(&daemon, "a", "free");
    batch(&daemon, &["c", "d", "e"], 300_000, 0).expect_problem(429, "too_many_leases");
    batch(&daemon, &["c", ""], 300_000, 0).expect_problem(422, "invalid");
    batch(&daemon, &[], 300_000, 0).expect_problem(422, "invalid");
    batch(&daemon, &["c", "d"], 300_000, 60_000).expect(201);
}

#[test]
fn a_batch_has_at_most_a_hundred_names() {
    let daemon = Daemon::start(&[]);
    let names: Vec<_> = (0..101).map(|index| index.to_string()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let problem = batch(&daemon, &names, 300_000, 60_000).expect_problem(422, "invalid");
    assert!(problem["detail"].as_str().unwrap().contains("at most 100"), "{problem}");
    batch(&daemon, &names[1..], 300_000, 60_000).expect(201);
}

#[test]
fn a_batch_renews_its_locks_during_a_wait_of_many_requests() {
    let daemon = Daemon::start(&[]);
    let blocking_lease = daemon.lease("b", 300_000);
    let request_batch = |wait_ms: u64| {
        let body = json!({ "resources": ["a", "b"], "ttl_ms": 6_000, "wait_ms": wait_ms }).to_string();
        daemon.call("POST", "/v1/leases/batch", &[JSON, ("redfence-waiter", "w")], body.as_bytes())
    };
    // After a stall between two requests the wait starts again, and so does this count.
    let (mut since, mut requests) = (Value::Null, 0);
    wait_until(SHORT_DEADLINE, || {
        let (response, first) = (request_batch(3_500), lock(&daemon, "a"));
        let continued = response.status == 409 && first["state"] == "held" && first["since_unix_ms"] == since;
        (since, requests) = (first["since_unix_ms"].clone(), if continued { requests + 1 } else { 1 });
        requests == 2
    });
    daemon.release(&blocking_lease);
    request_batch(60_000).expect(201);
}

#[test]
fn the_maximum_hold_frees_a_lock_that_is_held_during_a_wait() {
    let daemon = Daemon::start(&[]);
    let api: &Api = &daemon;
    api.lease("b", 300_000);
    let request = json!({ "resources": ["a", "b"], "max_hold_ms": 2_000, "wait_ms": 60_000 });
    api.post("/v1/leases/batch", &request).expect_problem(410, "lost");
    await_state(api, "a", "free");

    let reader = with_mode(api, "read", 60_000).expect(201).json();
    let request = json!({ "resource": "r", "mode": "write", "max_hold_ms": 2_000, "wait_ms": 60_000 });
    thread::scope(|threads| {
        let writer = threads.spawn(|| api.post("/v1/leases", &request));
        await_state(api, "r", "held");
        let later = with_mode(api, "read", 60_000).expect(201).json();
        api.release(id(&reader));
        api.release(id(&later));
        writer.join().unwrap().expect(201);
    });
}

#[test]
fn the_wait_counts_towards_the_maximum_hold_of_an_earlier_lock() {
    let daemon = Daemon::start(&["--max-hold", "5m"]);
    let api: &Api = &daemon;
    let (blocking_lease, reader) =
        (api.lease("b", 300_000), with_mode(api, "read", 60_000).expect(201).json());
    thread::scope(|threads| {
        let batch = threads.spawn(|| batch(api, &["a", "b"], 300_000, 60_000).expect(201).json());
        let writer = threads.spawn(|| with_mode(api, "write", 60_000).expect(201).json());
        wait_until(SHORT_DEADLINE, || {
            lock(api, "b")["waiters"][0].is_object() && lock(api, "r")["state"] == "held"
        });
        // Longer than the allowance for drift, which shortens every validity by 3 s.
        api.acquire("b", 300_000, 4_000).expect_problem(409, "contended");
        api.release(&blocking_lease);
        api.release(id(&reader));
        for lease in [&batch.join().unwrap()["leases"][0], &writer.join().unwrap()] {
            let extended = api.heartbeat(id(lease)).expect(200).json();
            assert!(extended["validity_ms"].as_u64().unwrap() < 296_500, "{extended}");
        }
    });
}

#[test]
fn rights_cover_every_name() {
    let tokens = r#"[{"name": "c", "token": "a-secret-of-client-c", "prefix": "in/", "rights": ["lock"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let headers = [JSON, ("authorization", "Bearer a-secret-of-client-c")];
    let post = |path: &str, body: Value| daemon.call("POST", path, &headers, body.to_string().as_bytes());
    for outside in ["a", "z"] {
        post("/v1/leases/batch", json!({ "resources": ["in/a", outside] })).expect_problem(403, "forbidden");
    }
    post("/v1/leases/batch", json!({ "resources": ["in/a", "in/b"], "wait_ms": 60_000 })).expect(201);
    for mode in ["read", "write", "leader"] {
        // The reader slots of this name are inside the prefix, but the name is not.
        post("/v1/leases", json!({ "resource": "in", "mode": mode })).expect_problem(403, "forbidden");
        let request = json!({ "resource": format!("in/{mode}"), "mode": mode, "wait_ms": 60_000 });
        let lease = post("/v1/leases", request).expect(201).json();
        daemon.call("POST", &format!("/v1/leases/{}/heartbeat", id(&lease)), &headers, &[]).expect(200);
    }
    daemon.call("GET", "/v1/leaders/out", &headers, &[]).expect_problem(403, "forbidden");
    daemon.call("GET", "/v1/leaders/in%2Fleader", &headers, &[]).expect(200);
}

#[test]
fn contradictory_fields_are_refused() {
    let daemon = Daemon::start(&[]);
    for request in [
        json!({ "resource": "r", "mode": "read", "permits": 2 }),
        json!({ "resource": "r", "mode": "shared" }),
        json!({ "resource": "r", "value": "v" }),
        json!({ "resource": "r", "mode": "leader", "holder": { "name": "n" } }),
        json!({ "resource": "r", "mode": "leader", "value": "v".repeat(201) }),
    ] {
        daemon.post("/v1/leases", &request).expect_problem(422, "invalid");
    }
    daemon.get("/v1/leaders/r?wait_ms=1").expect_problem(422, "invalid");
    daemon.get("/v1/leaders/r?known=0&wait_ms=60001").expect_problem(422, "invalid");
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
    // Retry, because a stall of the machine can cost the writer its position in the queue.
    wait_until(SHORT_DEADLINE, || {
        write(500).expect_problem(409, "contended");
        let reader = with_mode(&daemon, "read", 0);
        if reader.status == 201 {
            daemon.release(id(&reader.json()));
        }
        reader.status == 409
    });
    write(0).expect_problem(409, "contended");
    let second = with_mode(&daemon, "read", 60_000).expect(201).json();
    assert_ne!(first["resource"], second["resource"]);

    daemon.release(id(&first));
    write(0).expect_problem(409, "contended");
    daemon.release(id(&second));
    let writer = write(60_000).expect(201).json();
    assert_eq!(daemon.release(id(&first)), "not_held");
    daemon.heartbeat(id(&writer)).expect(200);
}

#[test]
fn a_leader_outlasts_the_maximum_hold_and_its_server() {
    let nodes = Servers::start(3);
    let server = || Daemon::start_as(nodes.command(&["serve"]), &["--max-hold", "1ms", "--unlimited-terms"]);
    let (granting, other) = (server(), server());
    let term = campaign(&granting, "a:1", 300_000);
    assert_eq!(leader(&other, "known=0&wait_ms=60000")["token"], term["token"]);
    drop(granting);
    assert_eq!(leader(&other, &format!("known={}&wait_ms=50", term["token"]))["token"], term["token"]);
    other.heartbeat(id(&term)).expect(200);
    assert_eq!(leader(&other, "known=0&wait_ms=60000")["value"], "a:1");
}

#[test]
fn the_limits_of_an_operator_apply_to_leaders_unless_lifted() {
    let tokens = r#"[{"name": "c", "token": "a-secret-of-client-c", "prefix": "", "rights": ["lock"]}]"#;
    let for_a_week = |daemon: Daemon| {
        let request =
            json!({ "resource": "r", "mode": "leader", "max_hold_ms": 604_800_000, "wait_ms": 60_000 });
        let headers = [JSON, ("authorization", "Bearer a-secret-of-client-c")];
        daemon.call("POST", "/v1/leases", &headers, request.to_string().as_bytes()).status
    };
    let limited = Daemon::start(&["--max-hold", "1m"]);
    let term = campaign(&limited, "a", 300_000);
    assert!(term["validity_ms"].as_u64().unwrap() <= 60_000, "{term}");
    assert_eq!(for_a_week(limited), 422);
    assert_eq!(for_a_week(Daemon::with_tokens(tokens, &[])), 422);
    assert_eq!(for_a_week(Daemon::with_tokens(tokens, &["--unlimited-terms"])), 201);
    let default = Daemon::start(&[]);
    default
        .post("/v1/leases", &json!({ "resource": "r", "max_hold_ms": 86_400_001 }))
        .expect_problem(422, "invalid");
    assert_eq!(for_a_week(default), 201);
}

#[test]
fn a_resignation_hands_over_and_observers_never_go_back() {
    let daemon = Daemon::start(&[]);
    let api: &Api = &daemon;
    assert_eq!(leader(api, ""), Value::Null);
    let first = campaign(api, "a", 300_000);
    let second = thread::scope(|threads| {
        let second = threads.spawn(|| campaign(api, "b", 300_000));
        wait_until(SHORT_DEADLINE, || lock(api, "r")["waiters"][0]["label"] == "b");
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
