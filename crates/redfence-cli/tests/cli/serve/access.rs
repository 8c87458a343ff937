//! Authentication, authorization and request validation.

use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

use serde_json::json;

use super::daemon::{Daemon, Response, read_all};
use crate::redfence;
use crate::support::SHORT_DEADLINE;

const TOKENS: &str = r#"[
    {"name": "planner", "token": "planner-secret-1", "prefix": "threads/", "rights": ["lock", "read", "write"]},
    {"name": "reader", "token": "reader-secret-22", "rights": ["read"]}
]"#;

fn acquire_as(daemon: &Daemon, token: Option<&str>, lock_name: &str) -> Response {
    let bearer = token.map(|token| format!("Bearer {token}"));
    let mut headers = vec![("content-type", "application/json")];
    headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
    daemon.call(
        "POST",
        "/v1/leases",
        &headers,
        json!({ "resource": lock_name, "wait_ms": 20_000 }).to_string().as_bytes(),
    )
}

#[test]
fn a_bearer_token_grants_only_its_clients_rights() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens.json");
    std::fs::write(&file, TOKENS).unwrap();
    let daemon = Daemon::start(&["--tokens", file.to_str().unwrap()]);
    for wrong in
        [None, Some(""), Some("planner-secret-"), Some("planner-secret-11"), Some("Planner-secret-1")]
    {
        acquire_as(&daemon, wrong, "threads/1").expect_problem(401, "unauthorized");
    }
    daemon
        .call("GET", "/v1/memory", &[("authorization", "Basic cGxhbm5lcg==")], &[])
        .expect_problem(401, "unauthorized");
    acquire_as(&daemon, Some("planner-secret-1"), "other/1").expect_problem(403, "forbidden");
    acquire_as(&daemon, Some("reader-secret-22"), "threads/1").expect_problem(403, "forbidden");
    let lease = acquire_as(&daemon, Some("planner-secret-1"), "threads/1").expect(201).json();

    let reader = ("authorization", "Bearer reader-secret-22");
    daemon.call("GET", "/v1/memory/threads%2F1", &[reader], &[]).expect_problem(404, "missing");
    daemon.call("PUT", "/v1/memory/threads%2F1", &[reader], b"x").expect_problem(403, "forbidden");
    // Another client's lease is treated as unknown.
    let other = format!("/v1/leases/{}", lease["lease_id"].as_str().unwrap());
    assert_eq!(daemon.call("DELETE", &other, &[reader], &[]).expect(200).json()["outcome"], "not_held");
    daemon.get("/healthz").expect(200);
}

#[test]
fn no_route_shows_a_stored_value_to_a_write_only_client() {
    let tokens = r#"[{"name": "writer", "token": "writer-secret-33", "rights": ["write"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let headers = [
        ("authorization", "Bearer writer-secret-33"),
        ("content-type", "application/json"),
        ("if-match", "\"0\""),
    ];
    // A JSON string, which a parser's error message would quote.
    daemon.call("PUT", "/v1/memory/q%2Fk", &headers, br#""hunter2""#).expect(200);
    for method in ["PUT", "DELETE"] {
        let conflict =
            daemon.call(method, "/v1/memory/q%2Fk", &headers, b"x").expect_problem(412, "conflict");
        assert_eq!((&conflict["version"], conflict.get("value")), (&json!(1), None), "{method}");
    }
    let body = json!({
        "limit": 1, "amount": 1, "reservation": { "id": "a", "amount": 1 }, "spent": 1, "age_ms": 0,
        "task": "k", "payload": "x", "holder": "h", "claim_ms": 1, "number": 1,
    });
    for (method, path, status) in [
        ("GET", "/v1/memory/q%2Fk", 403),
        ("GET", "/v1/memory", 403),
        ("GET", "/v1/budgets/q%2Fk", 403),
        ("PUT", "/v1/budgets/q%2Fk", 422),
        ("POST", "/v1/budgets/q%2Fk/reserve", 422),
        ("POST", "/v1/budgets/q%2Fk/settle", 422),
        ("POST", "/v1/budgets/q%2Fk/settle-abandoned", 422),
        ("GET", "/v1/tasks/q", 403),
        ("POST", "/v1/tasks/q", 200),
        ("POST", "/v1/tasks/q/claim", 403),
        ("POST", "/v1/tasks/q/complete", 409),
        ("POST", "/v1/tasks/q/extend", 409),
        ("POST", "/v1/tasks/q/give-back", 409),
    ] {
        let response = daemon.call(method, path, &headers[..2], body.to_string().as_bytes());
        let shown = response.json().to_string();
        assert!(response.status == status && !shown.contains("hunter2"), "{method} {path}: {shown}");
    }
}

#[test]
fn other_machines_are_served_with_tokens_and_tls_only() {
    let open = redfence(&["serve", "--embedded", "3", "--listen", "0.0.0.0:0"]).expect(78);
    open.expect_stderr("can be reached from other machines").expect_stderr("--tls-certificate");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens.json");
    std::fs::write(&file, r#"[{"name": "a", "token": "short", "rights": []}]"#).unwrap();
    let file = file.to_str().unwrap();
    redfence(&["serve", "--embedded", "3", "--tokens", file]).expect(78).expect_stderr("too short");
    std::fs::write(file, TOKENS).unwrap();
    let plain = redfence(&["serve", "--embedded", "3", "--listen", "0.0.0.0:0", "--tokens", file]);
    plain.expect(78).expect_stderr("can be reached from other machines");
}

#[test]
fn browser_origins_and_unknown_hosts_are_rejected() {
    let daemon = Daemon::start(&["--allow-host", "locks.internal"]);
    daemon.call("GET", "/v1/memory", &[("host", "evil.example")], &[]).expect_problem(403, "forbidden");
    daemon.call("GET", "/v1/memory", &[("origin", "http://127.0.0.1")], &[]).expect_problem(403, "forbidden");
    daemon.call("GET", "/v1/memory", &[("host", "locks.internal:80")], &[]).expect(200);
    daemon.call("OPTIONS", "/v1/memory", &[("access-control-request-method", "GET")], &[]).expect(405);
}

#[test]
fn oversized_malformed_and_stalled_bodies_do_not_affect_other_clients() {
    let daemon = Daemon::start(&["--max-body", "1000"]);
    daemon.call("PUT", "/v1/memory/k", &[], &[b'x'; 1_001]).expect_problem(413, "too_large");
    daemon.call("PUT", "/v1/memory/k", &[], &[b'x'; 1_000]).expect(200);
    let json = ("content-type", "application/json");
    daemon.call("POST", "/v1/leases", &[json], b"{").expect_problem(400, "invalid");
    daemon.call("POST", "/v1/leases", &[], b"{}").expect_problem(415, "invalid");
    daemon.get("/v1/memory/a/b").expect_problem(404, "no_such_call");
    let mut slow: Vec<_> =
        (0..200).map(|_| TcpStream::connect(&daemon.url["http://".len()..]).unwrap()).collect();
    for client in &mut slow {
        client
            .write_all(b"PUT /v1/memory/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\nslo")
            .unwrap();
    }
    daemon.lease("r", 10_000);
    assert_eq!(daemon.get("/v1/memory/k").expect(200).version, Some(1));
}

#[test]
fn a_unix_socket_is_for_its_user_alone_and_replaces_one_that_is_dead() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("redfence.sock");
    let address = format!("unix:{}", socket.display());
    let args = ["--listen", address.as_str()];
    let mut killed = Daemon::start(&args);
    assert_eq!(killed.url, address);
    assert_eq!(std::fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    redfence(&["serve", "--embedded", "3", "--listen", &address])
        .expect(78)
        .expect_stderr("another server is listening");
    killed.process.child().kill().unwrap();
    killed.process.child().wait().unwrap();

    let daemon = Daemon::start(&args);
    let mut client = UnixStream::connect(&socket).unwrap();
    client.set_read_timeout(Some(SHORT_DEADLINE)).unwrap();
    client.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").unwrap();
    let response = read_all(client);
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
    assert_eq!(daemon.stop(), Some(0));
    assert!(!socket.exists());
}
