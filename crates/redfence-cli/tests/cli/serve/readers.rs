//! Read leases: their barrier, their server, and who sees or blocks them.

use serde_json::{Value, json};

use super::daemon::{Api, Daemon};
use crate::servers::Servers;

fn acquire(api: &Api, mode: &str) -> String {
    let request = json!({ "resource": "r", "mode": mode, "ttl_ms": 300_000, "wait_ms": 60_000 });
    api.post("/v1/leases", &request).expect(201).json()["lease_id"].as_str().expect("a text").to_owned()
}

fn lease_header(lease: &str) -> [(&str, &str); 1] {
    [("redfence-lease", lease)]
}

/// Two servers with the same nodes and store.
fn two_servers(nodes: &Servers, folder: &tempfile::TempDir) -> [Daemon; 2] {
    let store = format!("sqlite:{}", folder.path().join("store").display());
    [(); 2].map(|()| Daemon::start_as(nodes.command(&["serve"]), &["--store", &store]))
}

#[test]
fn a_read_under_a_read_lease_rejects_an_earlier_writer() {
    let (nodes, folder) = (Servers::initialized(3), tempfile::tempdir().unwrap());
    let [one, other] = two_servers(&nodes, &folder);
    let writer = acquire(&one, "write");
    // Without a heartbeat, the writer's server does not notice this.
    nodes.redfence(&["break", "r", "--reason=test", "--yes"]).expect(0);
    let (first, second) = (acquire(&other, "read"), acquire(&other, "read"));
    for route in ["memory", "entries"] {
        one.put(route, &lease_header(&writer), b"old").expect(200);
        // The later reader's barrier does not reject the earlier reader.
        for reader in [&second, &first] {
            other.call("GET", &format!("/v1/{route}/{route}"), &lease_header(reader), &[]).expect(200);
            one.put(route, &lease_header(&writer), b"late").expect_problem(409, "fenced");
        }
    }
}

#[test]
fn a_lease_of_another_server_is_not_reported_as_ended() {
    let (nodes, folder) = (Servers::initialized(3), tempfile::tempdir().unwrap());
    let [granting, other] = two_servers(&nodes, &folder);
    for mode in ["read", "write"] {
        let id = acquire(&granting, mode);
        let write =
            |server: &Daemon| server.put(mode, &[lease_header(&id)[0], ("idempotency-key", mode)], b"v");
        let events = other.get(&format!("/v1/leases/{id}/events"));
        for response in [other.heartbeat(&id), other.read(mode, &lease_header(&id)), write(&other), events] {
            assert_eq!(response.expect_problem(503, "unavailable")["reason"], "other_server");
        }
        assert_eq!(other.release(&id), "unknown");
        for server in [&granting, &other] {
            assert_eq!(write(server).expect(200).version, Some(1));
        }
        assert_eq!(granting.release(&id), "released");
        granting.heartbeat(&id).expect_problem(410, "lost");
    }
}

#[test]
fn the_second_reader_to_write_is_told_to_use_the_write_lock() {
    let daemon = Daemon::start(&[]);
    let readers = [acquire(&daemon, "read"), acquire(&daemon, "read")];
    for reader in &readers {
        daemon.read("k", &lease_header(reader)).expect(404);
    }
    daemon.put("k", &lease_header(&readers[0]), b"first").expect(200);
    let problem = daemon.put("k", &lease_header(&readers[1]), b"second").expect_problem(409, "fenced");
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("does not protect writes") && !detail.contains("--floor"), "{detail}");
    assert_eq!(problem["reason"], "read_lease");
}

#[test]
fn readers_are_shown_and_a_longer_prefix_cannot_touch_them() {
    let (whole, below) = ("a-secret-for-the-whole", "a-secret-for-the-parts");
    let client = |token, prefix| json!({ "name": prefix, "token": token, "prefix": prefix, "rights": ["lock", "admin"] });
    let daemon = Daemon::with_tokens(&json!([client(whole, "r"), client(below, "r/")]).to_string(), &[]);
    let call = |token: &str, method, path: &str, body: Value| {
        let bearer = format!("Bearer {token}");
        let headers = [("content-type", "application/json"), ("authorization", bearer.as_str())];
        daemon.call(method, &format!("/v1/{path}"), &headers, body.to_string().as_bytes())
    };
    let reason = || json!({ "reason": "test" });
    for part in ["reader-1", "permit-0", "permit-queue"] {
        call(below, "POST", "leases", json!({ "resource": format!("r/{part}") }))
            .expect_problem(403, "forbidden");
        call(below, "POST", "leases/batch", json!({ "resources": [format!("r/{part}")] }))
            .expect_problem(403, "forbidden");
        call(below, "POST", &format!("locks/r%2F{part}/break"), reason()).expect_problem(403, "forbidden");
    }
    for name in ["r/reader-16", "r/own/reader-1"] {
        call(below, "POST", "leases", json!({ "resource": name, "wait_ms": 60_000 })).expect(201);
    }

    let request = json!({ "resource": "r", "mode": "read", "ttl_ms": 300_000, "wait_ms": 60_000 });
    let slot = call(whole, "POST", "leases", request).expect(201).json()["resource"].take();
    assert_eq!(call(whole, "POST", "locks/r/break", reason()).json()["readers"], json!([slot]));
    assert_eq!(call(whole, "GET", "locks/r", Value::Null).json()["readers"], json!([slot]));
    let list = call(whole, "GET", "locks?prefix=r", Value::Null).json();
    assert!(
        list["locks"]
            .as_array()
            .unwrap()
            .iter()
            .any(|lock| lock["resource"] == slot && lock["reader_of"] == "r")
    );
}
