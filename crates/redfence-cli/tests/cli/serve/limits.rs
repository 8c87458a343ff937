//! The memory limits for request and response bodies. `deploy/drills` exceeds every limit tenfold.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::json;

use super::daemon::Daemon;
use crate::support::{DEADLINE, wait_until};

/// Sends the head of a request and reads only the status, which must be `expected`.
#[track_caller]
fn start_request(daemon: &Daemon, request: &str, rest: &str, expected: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&daemon.url["http://".len()..]).expect("a connection");
    write!(stream, "{request} HTTP/1.1\r\nhost: localhost\r\n{rest}\r\n").expect("it is sent");
    let mut status = String::new();
    BufReader::new(&stream).read_line(&mut status).expect("a status");
    assert_eq!(status.split(' ').nth(1), Some(expected));
    stream
}

#[test]
fn unfinished_uploads_and_unread_responses_share_one_budget() {
    let daemon = Daemon::start(&["--max-buffered", "20000000"]);
    let upload = |bytes: u64, status| {
        start_request(
            &daemon,
            "PUT /v1/memory/k",
            &format!("expect: 100-continue\r\ncontent-length: {bytes}\r\n"),
            status,
        )
    };
    let is_empty = || {
        String::from_utf8_lossy(&daemon.get("/metrics").bytes).contains("\nhttp_server_buffered_bytes 0\n")
    };
    let value = vec![b'x'; 15_000_000];
    daemon.call("PUT", "/v1/memory/k", &[], &value).expect(200);
    upload(10 << 30, "413");
    let unfinished = || upload(15_000_000, "100");
    let unread = || start_request(&daemon, "GET /v1/memory/k", "", "200");
    for occupy in [&unfinished as &dyn Fn() -> TcpStream, &unread] {
        let occupied = occupy();
        upload(15_000_000, "503");
        // This client sends its whole body before it reads the refusal.
        daemon.call("PUT", "/v1/memory/k", &[], &value).expect_problem(503, "overloaded");
        daemon.get("/v1/memory/k").expect_problem(503, "overloaded");
        daemon.call("PUT", "/v1/memory/small", &[], b"x").expect(200);
        drop(occupied);
        wait_until(DEADLINE, is_empty);
    }
}

#[test]
fn sizes_that_are_not_declared_are_limited_too() {
    let daemon = Daemon::start(&["--max-buffered", "200000", "--max-body", "100000"]);
    let chunked = format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n{}", 100_001, "x".repeat(100_001));
    start_request(&daemon, "PUT /v1/memory/k", &chunked, "413");
    let holder = json!({ "name": "n", "note": "x".repeat(4096) });
    daemon.post("/v1/leases", &json!({ "resource": "r", "holder": holder })).expect_problem(413, "too_large");
    let tree = json!(vec![["\""]; 10_000]);
    daemon.post("/v1/tasks/q", &json!({ "task": "t", "payload": tree })).expect_problem(413, "too_large");
    let text = tree.to_string();
    daemon.post("/v1/tasks/q", &json!({ "task": "t", "payload": &text[..30_000] })).expect(200);
    daemon.call("PUT", "/v1/memory/k", &[], text.as_bytes()).expect(200);
    assert!(daemon.get("/v1/memory/k").expect(200).bytes == text.as_bytes());
}

#[cfg(feature = "mcp")]
#[test]
fn the_results_that_mcp_sessions_keep_are_limited() {
    let daemon = Daemon::start(&["--max-buffered", "200000"]);
    let mut headers =
        vec![("content-type", "application/json"), ("accept", "application/json, text/event-stream")];
    let message = |method: &str, params| {
        json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }).to_string()
    };
    let client = json!({ "name": "test", "version": "1" });
    let initialize = message(
        "initialize",
        json!({ "protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": client }),
    );
    let opened = daemon.response("POST", "/mcp", &headers, initialize.as_bytes()).unwrap();
    headers.push(("mcp-session-id", opened.headers()["mcp-session-id"].to_str().unwrap()));
    daemon
        .call("POST", "/mcp", &headers, br#"{"jsonrpc": "2.0", "method": "notifications/initialized"}"#)
        .expect(202);
    let read = |bytes| {
        daemon.call("PUT", "/v1/memory/k", &[], &vec![b'x'; bytes]).expect(200);
        let call = message("tools/call", json!({ "name": "memory_read", "arguments": { "key": "k" } }));
        String::from_utf8(daemon.call("POST", "/mcp", &headers, call.as_bytes()).expect(200).bytes).unwrap()
    };
    assert!(read(60_000).contains("too large"));
    assert!(read(40_000).contains("xxx"));
    wait_until(DEADLINE, || read(40_000).contains("no room"));
    assert!(read(1_000).contains("xxx"));
}

#[test]
fn limits_accept_units_and_reject_what_cannot_work() {
    let daemon = Daemon::start(&["--max-body", "1 KiB"]);
    daemon.call("PUT", "/v1/memory/k", &[], &[0; 1024]).expect(200);
    daemon.call("PUT", "/v1/memory/k", &[], &[0; 1025]).expect_problem(413, "too_large");
    crate::redfence(&["serve", "--max-buffered", "1X"]).expect(2).expect_stderr("16MiB");
    crate::redfence(&["serve", "--max-body", "0"]).expect(2).expect_stderr("positive number of bytes");
    crate::redfence(&["serve", "--max-ttl", "0s"]).expect(2).expect_stderr("at least 1ms");
}

#[test]
fn a_response_announces_that_an_unread_body_ends_the_connection() {
    let daemon = Daemon::start(&["--max-body", "4"]);
    for (path, header, body, expected) in [
        ("/v1/memory/k", ("if-match", "0"), "large", (413, true)),
        ("/v1/memory/k", ("origin", "http://localhost"), "x", (403, true)),
        ("/nowhere", ("if-match", "0"), "x", (404, true)),
        ("/v1/memory/k", ("if-match", "0"), "x", (200, false)),
        ("/v1/memory/k", ("if-match", "0"), "x", (412, false)),
    ] {
        let response = daemon.response("PUT", path, &[header], body.as_bytes()).unwrap();
        let closes = response.headers().get("connection").is_some_and(|value| value == "close");
        assert_eq!((response.status().as_u16(), closes), expected);
    }
}
