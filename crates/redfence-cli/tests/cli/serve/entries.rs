//! Resent and conditional writes, embeddings, expiry and search.

use serde_json::{Value, json};

use super::daemon::Daemon;
use crate::support::{DEADLINE, wait_until};

pub(super) fn keys(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().unwrap_or_else(|| panic!("{page}"));
    items.iter().map(|item| item["key"].as_str().expect("a key")).collect()
}

#[test]
fn an_idempotency_key_names_one_request_across_restarts_and_lost_leases() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("memory.sqlite").display());
    let daemon = Daemon::start(&["--store", &store]);
    let lease = daemon.lease("k", 60_000);
    let (name, lease_header) = (("idempotency-key", "first"), ("redfence-lease", lease.as_str()));
    daemon.put("k", &[name, lease_header], b"one").expect(200);
    daemon.put("k", &[], b"two").expect(200);
    drop(daemon);

    let daemon = Daemon::start(&["--store", &store]);
    assert_eq!(daemon.put("k", &[name, lease_header], b"one").expect(200).version, Some(1));
    for other in [
        daemon.put("k", &[name], b"other"),
        daemon.put("k", &[name, ("if-match", "2")], b"one"),
        daemon.put_entry("k", &[name], &json!({ "value": "one", "ttl_ms": 5 })),
        daemon.call("DELETE", "/v1/memory/k", &[name], &[]),
    ] {
        other.expect_problem(422, "idempotency_key_reused");
    }
    daemon.put("k", &[("idempotency-key", "")], b"x").expect_problem(422, "invalid");
    let name = ("idempotency-key", "second");
    daemon.put("k", &[name, lease_header], b"three").expect_problem(410, "lost");
    assert_eq!(daemon.put("k", &[name], b"three").expect(200).version, Some(3));
}

#[test]
fn conditions_are_honoured_or_refused() {
    let daemon = Daemon::start(&[]);
    let create = ("if-none-match", "*");
    daemon.put("k", &[create], b"one").expect(200);
    let late = [create, ("idempotency-key", "late")];
    assert_eq!(daemon.put("k", &late, b"two").expect_problem(412, "conflict")["value"], "one");
    daemon.call("DELETE", "/v1/memory/k", &[], &[]).expect(200);
    // A delayed copy of a refused request stays refused.
    daemon.put("k", &late, b"two").expect_problem(412, "conflict");
    assert_eq!(daemon.put("k", &[create], b"three").expect(200).version, Some(3));
    let date = ("if-unmodified-since", "Sat, 01 Jan 2000 00:00:00 GMT");
    let current = ("if-match", "3");
    for headers in [&[date][..], &[("if-none-match", "3")], &[create, current], &[current, ("if-match", "1")]]
    {
        daemon.put("k", headers, b"x").expect_problem(422, "invalid");
    }
    daemon.read("k", &[("if-none-match", "\"1\", W/\"3\"")]).expect(304);
    daemon.read("k", &[("if-match", "\"1\"")]).expect_problem(412, "conflict");
    daemon.read("k", &[date]).expect_problem(422, "invalid");
    assert_eq!(daemon.read("k", &[current, ("if-none-match", "1")]).expect(200).bytes, b"three");
}

#[test]
fn a_holder_is_overtaken_neither_by_optimistic_writers_nor_by_other_locks() {
    let daemon = Daemon::start(&[]);
    let lease = daemon.lease("k", 120_000);
    let (lease_header, reserve) = (("redfence-lease", lease.as_str()), ("redfence-reserve", "true"));
    daemon.read("k", &[reserve]).expect_problem(422, "invalid");
    daemon.read("k", &[lease_header, reserve]).expect_problem(404, "missing");
    assert_eq!(
        daemon.put("k", &[("if-match", "0")], b"optimist").expect_problem(412, "conflict")["version"],
        0
    );
    for _ in 0..5 {
        let unrelated = daemon.lease("unrelated", 60_000);
        daemon.read("k", &[("redfence-lease", &unrelated)]).expect_problem(404, "missing");
        daemon.release(&unrelated);
    }
    daemon.put("k", &[lease_header, ("if-match", "0")], b"holder").expect(200);
    daemon.read("k", &[lease_header, reserve]).expect(200);
    daemon.release(&lease);
    wait_until(DEADLINE, || daemon.put("k", &[("if-match", "1")], b"x").status == 200);
}

#[test]
fn entries_are_found_by_embedding_filter_and_text() {
    let daemon = Daemon::start(&[]);
    for (key, value, embedding) in [
        ("a", r#"{"year": 2019, "text": "Caf\u00e9"}"#, [1, 0]),
        ("b", r#"{"year": 2021, "text": "Москва"}"#, [1, 1]),
        ("c", r#"{"year": 2022, "text": "\u4f60\u597d"}"#, [0, 1]),
    ] {
        daemon.put_entry(key, &[], &json!({ "value": value, "embedding": embedding })).expect(200);
    }
    let search = |criteria: Value| daemon.post("/v1/search", &criteria).expect(200).json();
    let nearest = search(json!({ "vector": [0, 2], "limit": 2 }));
    assert_eq!((keys(&nearest), &nearest["more"]), (vec!["c", "b"], &json!(true)));
    assert!((nearest["items"][1]["score"].as_f64().unwrap() - 0.5_f64.sqrt()).abs() < 1e-6);
    assert_eq!(keys(&search(json!({ "vector": [1, 0], "filter": { "year": { "$gt": 2020 } } }))), ["b", "c"]);
    for (text, key) in [("café", "a"), ("москва", "b"), ("你好", "c")] {
        assert_eq!(keys(&search(json!({ "text": text }))), [key]);
    }
    for phrase in ["caf%C3%A9", "%22year%22:%202019"] {
        assert_eq!(keys(&daemon.get(&format!("/v1/memory?text={phrase}")).expect(200).json()), ["a"]);
    }
    assert_eq!(daemon.get("/v1/keys?after=a&limit=1").json(), json!({ "keys": ["b"], "next": "b" }));
    let number = daemon.put_entry("d", &[], &json!({ "value": 1 })).expect_problem(422, "invalid");
    assert!(number["detail"].as_str().unwrap().contains("expected a string"), "{number}");
    for vector in [json!([1, 2, 3]), json!([1e300, 0]), json!([])] {
        daemon
            .put_entry("d", &[], &json!({ "value": "", "embeddings": [vector] }))
            .expect_problem(422, "invalid");
        daemon.post("/v1/search", &json!({ "vector": vector })).expect_problem(422, "invalid");
        daemon
            .put_entry("d", &[], &json!({ "value": "", "embedding": vector }))
            .expect_problem(422, "invalid");
    }
    daemon
        .post("/v1/search", &json!({ "prefix": redfence::memory::RESERVED }))
        .expect_problem(422, "invalid");
    daemon.post("/v1/search", &json!({ "query": "coffee" })).expect_problem(501, "unsupported");
}

#[test]
fn an_update_keeps_embeddings_and_expiry_and_a_replacement_clears_them() {
    let daemon = Daemon::start(&[]);
    let metadata = || {
        let entry = daemon.get("/v1/entries/k?embeddings=true").expect(200).json();
        json!([entry["embeddings"], entry["ttl_ms"]])
    };
    daemon.put_entry("k", &[], &json!({ "value": "1", "embedding": [0.5], "ttl_ms": 600_000 })).expect(200);
    let deadline = || daemon.get("/v1/entries/k?refresh_ttl=true").json()["expires_at_ms"].as_u64();
    let first = deadline();
    wait_until(DEADLINE, || deadline() > first);
    daemon.put("k", &[("if-match", "1")], b"2").expect(200);
    assert_eq!(metadata(), json!([[[0.5]], 600_000]));
    daemon.put_entry("k", &[("if-match", "2")], &json!({ "value": "3", "ttl_ms": null })).expect(200);
    assert_eq!(metadata(), json!([[[0.5]], null]));
    daemon.put("k", &[], b"4").expect(200);
    assert_eq!(metadata(), json!([null, null]));
    daemon.put_entry("k", &[], &json!({ "value": "5", "ttl_ms": 1 })).expect(200);
    wait_until(DEADLINE, || daemon.read("k", &[]).status == 404);
}

#[test]
fn a_page_is_bounded_in_bytes() {
    let daemon = Daemon::start(&[]);
    daemon.put("a", &[], b"small").expect(200);
    daemon.put("b", &[], &vec![b'x'; 4 << 20]).expect(200);
    for page in [daemon.get("/v1/memory"), daemon.post("/v1/search", &json!({}))] {
        let page = page.expect(200).json();
        assert_eq!((keys(&page), &page["next"]), (vec!["a"], &json!("a")));
    }
}

#[test]
fn holders_of_two_locks_lose_no_update_without_versions() {
    let daemon = Daemon::start(&[]);
    let (a, b) = (daemon.lease("a", 60_000), daemon.lease("b", 60_000));
    for (key, order) in [("k", [&a, &b]), ("l", [&b, &a])] {
        let [first, second] = order.map(|lease| [("redfence-lease", lease.as_str())]);
        daemon.read(key, &first).expect_problem(404, "missing");
        daemon.read(key, &second).expect_problem(404, "missing");
        daemon.put(key, &first, b"first").expect(200);
        daemon.put(key, &second, b"second").expect_problem(409, "fenced");
    }
}

#[cfg(unix)]
#[test]
fn the_cause_of_a_store_failure_is_in_the_response_and_in_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let (file, log) = (folder.path().join("memory.sqlite"), folder.path().join("log"));
    // The shell keeps standard error, which `start_as` discards.
    let inner = crate::command(&["serve", "--embedded", "3"]);
    let mut serve = std::process::Command::new("/bin/sh");
    serve.env_clear().envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    serve.args(["-c", r#"exec "$@" 2>"$0""#]).arg(&log).arg(inner.get_program()).args(inner.get_args());
    let daemon = Daemon::start_as(serve, &["--store", &format!("sqlite:{}", file.display())]);
    std::fs::remove_file(file).unwrap();
    let problem = daemon.put("k", &[], b"x").expect_problem(502, "store");
    let logged = std::fs::read_to_string(log).unwrap();
    assert!(problem["detail"].as_str().unwrap().contains("deleted"), "{problem}");
    assert!(logged.contains("a request to the store failed") && logged.contains("deleted"), "{logged}");
}

#[test]
fn a_large_value_of_control_characters_is_returned_as_base64() {
    let daemon = Daemon::start(&[]);
    for (byte, expected) in
        [(0, json!({ "base64": "A".repeat(120_000) })), (b'\n', json!("\n".repeat(90_000)))]
    {
        daemon.put("k", &[], &vec![byte; 90_000]).expect(200);
        assert!(daemon.get("/v1/entries/k").json()["value"] == expected, "byte {byte}");
    }
}
