//! An embeddings service with a size limit and a rate limit.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use serde_json::{Value, json};

use super::super::reads::attributes;
use super::{Daemon, PLANNER, Session};

/// A little less than a piece has by default.
const MAX_INPUT_BYTES: usize = 500;

/// Starts a server whose service rejects more than [`MAX_INPUT_BYTES`] bytes. The input `wait X` is answered
/// with 429 and `Retry-After: X` for a second. Also returns the inputs that were accepted.
fn start() -> (Daemon, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let accepted = Arc::<Mutex<Vec<String>>>::default();
    let inputs = Arc::clone(&accepted);
    std::thread::spawn(move || {
        let (clock, mut limited) = (SystemClock::default(), None);
        for mut stream in listener.incoming().flatten() {
            let mut request = Vec::new();
            BufReader::new(&stream).read_until(b'}', &mut request).expect("a request");
            let body = request.iter().position(|&byte| byte == b'{').expect("a body");
            let request: Value = serde_json::from_slice(&request[body..]).expect("JSON");
            let input = request["input"][0].as_str().expect("an input");
            let mut early =
                || clock.now().since(*limited.get_or_insert(clock.now())) < Duration::from_secs(1);
            let (head, body) = match input.strip_prefix("wait ") {
                Some(pause) if pause != "1" || early() => {
                    (format!("429 -\r\nretry-after: {pause}"), json!("slow"))
                }
                _ if input.len() > MAX_INPUT_BYTES || input.contains("poison") => {
                    ("400 -".to_owned(), json!("refused"))
                }
                _ => {
                    inputs.lock().expect("no panic").push(input.to_owned());
                    let embedding = [1, u8::from(input.contains("coffee"))];
                    ("200 -".to_owned(), json!({ "data": [{ "embedding": embedding }] }))
                }
            };
            write!(stream, "HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}").expect("sent");
        }
    });
    let mut serve = crate::command(&["serve", "--embedded", "3"]);
    serve.env("HTTP_PROXY", "http://127.0.0.1:0").env_remove("NO_PROXY").env_remove("no_proxy");
    (Daemon::start_as(serve, &["--embeddings-url", &url, "--embeddings-model", "tiny"]), accepted)
}

fn write(session: &Session<'_>, key: &str, value: &str) -> Value {
    session.tool("memory_update", &json!({ "key": key, "value": value, "expected_version": 0 }))
}

#[test]
fn a_long_value_is_embedded_in_pieces_and_found_by_its_end() {
    let (daemon, accepted) = start();
    let session = Session::open(&daemon, PLANNER);
    let embedded = || std::mem::take(&mut *accepted.lock().unwrap()).concat();
    for (key, value) in
        [("a", "日本語".repeat(900)), ("b", "word ".repeat(900) + "coffee"), ("c", " ".repeat(9))]
    {
        assert_eq!(
            write(&session, key, &value),
            json!({ "version": session.version(key), "locks_held": [] })
        );
        assert_eq!(embedded(), value.trim());
    }
    let huge = "word ".repeat(20 * MAX_INPUT_BYTES);
    assert_eq!(write(&session, "d", &huge)["embedded_bytes"], embedded().len());
    assert_eq!(session.tool("memory_read", &json!({ "key": "d" }))["value"], huge);
    let found = session.tool("memory_search", &json!({ "query": "coffee ".repeat(MAX_INPUT_BYTES) }));
    assert_eq!(found["items"][0]["key"], "b");

    assert_eq!(write(&session, "e", &("word ".repeat(900) + "poison"))["code"], "embeddings");
    daemon.read("e", &[]).expect_problem(404, "missing");
}

#[test]
fn a_write_with_a_read_version_keeps_supplied_embeddings_and_renews_computed_ones() {
    let (daemon, _) = start();
    daemon.put("computed", &[], b"tea").expect(200);
    daemon.put_entry("supplied", &[], &json!({ "value": "tea", "embedding": [0.5] })).expect(200);
    for (key, embedding) in [("computed", json!([1.0, 1.0])), ("supplied", json!([0.5]))] {
        daemon.put(key, &[("redfence-read-version", "1")], b"coffee").expect(200);
        assert_eq!(attributes(&daemon, key), json!([[embedding], null]), "{key}");
    }
}

#[test]
fn a_short_retry_after_is_awaited_and_a_long_one_is_passed_on() {
    let (daemon, _) = start();
    let session = Session::open(&daemon, PLANNER);
    assert_eq!(write(&session, "a", "wait 1")["version"], session.version("a"));
    assert_eq!(write(&session, "b", "wait 120")["retry_after_s"], 120);
    let dated = write(&session, "b", "wait Fri, 31 Dec 9999 23:59:59 GMT");
    assert!(dated["retry_after_s"].as_u64() > Some(1_000_000), "{dated}");
    daemon.read("b", &[]).expect_problem(404, "missing");
}
