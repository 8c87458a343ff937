//! Shared memory, budgets and tasks.

use serde_json::json;

use super::daemon::Daemon;

#[test]
fn a_conflict_returns_the_current_value_and_version() {
    let daemon = Daemon::start(&[]);
    assert_eq!(daemon.read("a%2Fb", &[]).expect_problem(404, "missing")["version"], 0);
    let first = daemon.put("a%2Fb", &[("if-match", "\"0\"")], b"one").expect(200);
    assert_eq!((first.version, first.json()), (Some(1), json!({ "version": 1 })));
    let read = daemon.read("a%2Fb", &[]).expect(200);
    assert_eq!((read.version, read.bytes.as_slice()), (Some(1), &b"one"[..]));
    daemon.put("a%2Fb", &[("if-match", "1")], b"two").expect(200);
    let late = daemon.put("a%2Fb", &[("if-match", "\"1\"")], b"late").expect_problem(412, "conflict");
    assert_eq!((&late["version"], &late["value"]), (&2.into(), &"two".into()));
    daemon.put("a%2Fb", &[], &[0xff, 0]).expect(200);
    let late = daemon.put("a%2Fb", &[("if-match", "\"1\"")], b"late").expect_problem(412, "conflict");
    assert_eq!(late["value"], json!({ "base64": "/wA=" }));
    daemon.put("a%2Fb", &[("if-match", "*")], b"x").expect_problem(422, "invalid");

    daemon.call("DELETE", "/v1/memory/a%2Fb", &[("if-match", "\"1\"")], &[]).expect_problem(412, "conflict");
    daemon.call("DELETE", "/v1/memory/a%2Fb", &[("if-match", "\"3\"")], &[]).expect(200);
    assert_eq!(daemon.read("a%2Fb", &[]).expect_problem(404, "missing")["version"], 4);
}

#[test]
fn a_write_that_is_sent_again_is_done_once() {
    let daemon = Daemon::start(&[]);
    let again = [("idempotency-key", "run 42, step 7")];
    for _ in 0..2 {
        assert_eq!(daemon.put("k", &again, b"one").expect(200).version, Some(1));
    }
    daemon.put("k", &[], b"two").expect(200);
    assert_eq!(daemon.put("k", &again, b"one").expect(200).version, Some(1));
    assert_eq!(daemon.read("k", &[]).expect(200).bytes, b"two");
}

#[test]
fn a_lost_lease_allows_neither_reads_nor_writes() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("memory.sqlite").display());
    // Each server has its own nodes, so both can hold the same lock, as after an undetected pause.
    let (old, new) = (Daemon::start(&["--store", &store]), Daemon::start(&["--store", &store]));
    let (first, second) = (old.lease("k", 60_000), new.lease("k", 60_000));
    let (first, second) = ([("redfence-lease", first.as_str())], [("redfence-lease", second.as_str())]);
    old.put("k", &first, b"old").expect(200);
    new.read("k", &second).expect(200);
    let seen = old.put("k", &first, b"late").expect_problem(409, "fenced")["seen"].clone();
    assert_eq!(old.read("k", &first).expect_problem(409, "fenced")["seen"], seen);
    new.put("k", &second, b"new").expect(200);
    new.release(second[0].1);
    new.put("k", &second, b"released").expect_problem(410, "lost");
    assert_eq!(old.read("k", &[]).expect(200).bytes, b"new");
}

#[test]
fn a_search_continues_after_its_previous_page() {
    let daemon = Daemon::start(&[]);
    for (key, value) in
        [("n%2F1", "Fencing tokens"), ("n%2F2", "leases"), ("n%2Ffence", "x"), ("o", "fencing")]
    {
        daemon.put(key, &[], value.as_bytes()).expect(200);
    }
    let keys = |query: &str| {
        let found = daemon.get(&format!("/v1/memory?{query}")).expect(200).json();
        let items = found["items"].as_array().unwrap().iter();
        (
            items.map(|item| item["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>(),
            found["next"].clone(),
        )
    };
    assert_eq!(keys("text=fenc&prefix=n/").0, ["n/1", "n/fence"]);
    assert_eq!(keys("limit=2"), (vec!["n/1".to_owned(), "n/2".to_owned()], "n/2".into()));
    assert_eq!(keys("limit=2&after=n/2").0, ["n/fence", "o"]);
    assert_eq!(keys("after=o").0, [""; 0]);
    daemon.get("/v1/memory?limit=0").expect_problem(422, "invalid");
}

#[test]
fn a_budget_is_reserved_and_settled() {
    let daemon = Daemon::start(&[]);
    daemon.get("/v1/budgets/tokens").expect_problem(404, "not_open");
    let json = [("content-type", "application/json")];
    daemon.call("PUT", "/v1/budgets/tokens", &json, br#"{"limit": 100}"#).expect(200);
    let reserved = daemon.post("/v1/budgets/tokens/reserve", &json!({ "amount": 70 })).expect(200).json();
    let more =
        daemon.post("/v1/budgets/tokens/reserve", &json!({ "amount": 31 })).expect_problem(409, "exceeded");
    assert_eq!(more["available"], 30);
    let spent = json!({ "reservation": reserved, "spent": 25 });
    let account = daemon.post("/v1/budgets/tokens/settle", &spent).expect(200).json();
    assert_eq!(account, json!({ "limit": 100, "spent": 25, "reserved": 0, "available": 75 }));
    daemon.post("/v1/budgets/tokens/settle", &spent).expect_problem(409, "settled");
    daemon.post("/v1/budgets/tokens/reserve", &json!({ "amount": 5 })).expect(200);
    let account =
        daemon.post("/v1/budgets/tokens/settle-abandoned", &json!({ "age_ms": 0 })).expect(200).json();
    assert_eq!(account["spent"], 30);
}

#[test]
fn only_the_latest_claim_can_complete_a_task() {
    let daemon = Daemon::start(&[]);
    let task = json!({ "task": "t", "payload": "https://example.org/7" });
    assert_eq!(daemon.post("/v1/tasks/ingest", &task).expect(200).json()["added"], true);
    assert_eq!(daemon.post("/v1/tasks/ingest", &task).expect(200).json()["added"], false);
    let claim = |claim_ms: u64| {
        daemon.post("/v1/tasks/ingest/claim", &json!({ "holder": "a", "claim_ms": claim_ms }))
    };
    let slow = claim(0).expect(200).json();
    assert_eq!(slow, json!({ "task": "t", "payload": task["payload"], "number": 1, "attempt": 1 }));
    let number = |number: u32| json!({ "task": "t", "number": number, "claim_ms": 60_000 });
    daemon.post("/v1/tasks/ingest/extend", &number(1)).expect(204);
    claim(60_000).expect(204);
    daemon.post("/v1/tasks/ingest/give-back", &number(1)).expect(204);
    assert_eq!(claim(60_000).expect(200).json()["number"], 2);
    daemon.post("/v1/tasks/ingest/complete", &number(1)).expect_problem(409, "stale");
    assert_eq!(daemon.get("/v1/tasks/ingest").expect(200).json()["open"], 1);
    daemon.post("/v1/tasks/ingest/complete", &number(2)).expect(204);
    assert_eq!(daemon.get("/v1/tasks/ingest").expect(200).json()["open"], 0);
}
