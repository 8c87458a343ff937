//! What protects the results of `task_complete`.

use redfence_testing::{DEADLINE, wait_until};
use serde_json::{Value, json};

use super::super::reads::{attributes, put_with_attributes};
use super::{Daemon, PLANNER, Session};

const TOOLS: [&str; 2] = ["--tools", "tasks"];

/// Adds a task and claims it for good. Returns the `claim_id`.
fn claim(session: &Session<'_>, task: &str, agent: Option<&str>) -> Value {
    session.tool("task_add", &json!({ "queue": "q", "task": task }));
    session.tool("task_claim", &json!({ "queue": "q", "claim_s": 3600, "agent": agent }))["claim_id"].take()
}

/// Completes the task with a new `list`. Returns `completed`, or the refusal's code.
fn complete(session: &Session<'_>, claim_id: &Value, list: &str, more: &Value) -> String {
    let mut arguments = json!({ "claim_id": claim_id, "results": [{ "key": "list", "value": list }] });
    arguments.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
    let answer = session.tool("task_complete", &arguments);
    assert!(answer["completed"] == true || answer["code"].is_string(), "{answer}");
    answer["code"].as_str().unwrap_or("completed").to_owned()
}

#[test]
fn a_result_expects_the_version_that_its_claim_has_read() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let claims = [claim(&session, "t0", None), claim(&session, "t1", None)];
    let read = |claim_id| session.tool("memory_read", &json!({ "key": "list", "claim_id": claim_id }));
    read(&claims[0]);
    daemon.put("list", &[("if-match", "0")], b"other").expect(200);
    read(&claims[1]);
    assert_eq!(complete(&session, &claims[0], "a", &json!({})), "conflict");
    assert_eq!(complete(&session, &claims[1], "other b", &json!({})), "completed");
    assert_eq!(read(&claims[0])["value"], "other b");
    assert_eq!(complete(&session, &claims[0], "other b a", &json!({})), "completed");
}

#[test]
fn a_read_under_a_claim_outlives_its_session_and_ignores_other_reads() {
    let daemon = Daemon::start(&TOOLS);
    let first = Session::open(&daemon, PLANNER);
    let claim_id = claim(&first, "t", None);
    let under_claim = json!({ "key": "list", "claim_id": claim_id });
    first.tool("memory_read", &under_claim);
    daemon.put("list", &[("if-match", "0")], b"other").expect(200);

    let second = Session::open(&daemon, PLANNER);
    second.tool("memory_read", &json!({ "key": "list" }));
    assert_eq!(complete(&second, &claim_id, "own", &json!({})), "conflict");
    second.tool("memory_read", &under_claim);
    let keyed = json!({ "idempotency_key": "a key of at least thirty-two bytes" });
    assert_eq!(complete(&second, &claim_id, "other own", &keyed), "completed");
    assert_eq!(
        complete(&first, &claim_id, "other own", &keyed),
        "completed",
        "the read is no part of the request"
    );
    assert_eq!(daemon.read("list", &[]).version, Some(2));
}

#[test]
fn only_a_read_under_its_claim_lets_a_result_replace_a_value() {
    for agent in [None, Some("a")] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        daemon.put("list", &[], b"old").expect(200);
        let claim_id = claim(&session, "t", agent);
        let named = json!({ "agent": agent });
        assert_eq!(complete(&session, &claim_id, "blind", &named), "conflict");
        session.tool("memory_search", &json!({ "prefix": "list", "agent": agent }));
        session.tool("memory_read", &json!({ "key": "list", "agent": agent }));
        assert_eq!(complete(&session, &claim_id, "own", &named), "conflict");
        session.tool("memory_read", &json!({ "key": "list", "claim_id": claim_id }));
        assert_eq!(complete(&session, &claim_id, "own", &named), "completed");
        assert_eq!(complete(&session, &claim(&session, "next", agent), "blind", &named), "conflict");
    }
}

#[test]
fn results_need_the_lock_that_the_call_names() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let claim_id = claim(&session, "t", None);
    let lost = json!({ "lock_id": session.acquire("list")["lock_id"] });
    session.tool("lock_release", &lost);
    assert_eq!(complete(&session, &claim_id, "late", &lost), "lock_lost");
    let misspelt = json!({ "number": 1, "lockId": lost["lock_id"] });
    assert_eq!(complete(&session, &claim_id, "late", &misspelt), "rejected");
    daemon.read("list", &[]).expect(404);

    let lock_id = session.acquire("list")["lock_id"].take();
    session.tool("memory_read", &json!({ "key": "list", "lock_id": lock_id, "reserve": true }));
    assert_eq!(complete(&session, &claim_id, "own", &json!({ "lock_id": lock_id })), "completed");
}

#[test]
fn a_refused_result_stays_refused_after_another_read() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let claim_id = claim(&session, "t", None);
    let read = || session.tool("memory_read", &json!({ "key": "list", "claim_id": claim_id }));
    let keyed = json!({ "idempotency_key": "first" });
    read();
    daemon.put("list", &[("if-match", "0")], b"other").expect(200);
    assert_eq!(complete(&session, &claim_id, "own", &keyed), "conflict");
    read();
    assert_eq!(complete(&session, &claim_id, "own", &keyed), "conflict");
    assert_eq!(complete(&session, &claim_id, "other own", &keyed), "completed");
}

#[test]
fn an_update_under_the_claim_counts_as_a_read() {
    for (is_overtaken, outcome) in [(false, "completed"), (true, "conflict")] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claim_id = claim(&session, "t", None);
        session.tool(
            "memory_update",
            &json!({ "key": "list", "value": "a", "expected_version": 0, "claim_id": claim_id }),
        );
        if is_overtaken {
            daemon.put("list", &[("if-match", "1")], b"a other").expect(200);
        }
        assert_eq!(complete(&session, &claim_id, "a own", &json!({})), outcome);
    }
}

#[test]
fn a_result_without_a_version_does_not_wait_for_its_agents_reservation() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let claim_id = claim(&session, "t", None);
    let lock_id =
        session.tool("lock_acquire", &json!({ "resource": "list", "purpose": "test" }))["lock_id"].take();
    assert_eq!(
        session.tool("memory_read", &json!({ "key": "list", "lock_id": lock_id, "reserve": true }))["version"],
        0
    );
    assert_eq!(complete(&session, &claim_id, "own", &json!({})), "completed");
}

#[test]
fn a_read_under_a_lock_ignores_the_reads_of_other_unnamed_agents() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let claim_id = claim(&session, "t", None);
    let lock_id =
        session.tool("lock_acquire", &json!({ "resource": "list", "purpose": "test" }))["lock_id"].take();
    let read = || session.tool("memory_read", &json!({ "key": "list", "lock_id": lock_id }));
    read();
    session.tool("memory_update", &json!({ "key": "list", "value": "other", "expected_version": 0 }));
    assert_eq!(complete(&session, &claim_id, "own", &json!({ "lock_id": lock_id })), "conflict");
    read();
    assert_eq!(complete(&session, &claim_id, "other own", &json!({ "lock_id": lock_id })), "completed");
}

#[test]
fn a_result_keeps_the_embeddings_and_the_expiry_of_the_value_that_was_read() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let lock_id = session.acquire("list")["lock_id"].take();
    put_with_attributes(&daemon, "list");
    for (task, is_locked) in [("t0", false), ("t1", true)] {
        let claim_id = claim(&session, task, None);
        let holder = if is_locked { json!({ "lock_id": lock_id }) } else { json!({ "claim_id": claim_id }) };
        let mut read = holder.clone();
        read["key"] = "list".into();
        session.tool("memory_read", &read);
        assert_eq!(complete(&session, &claim_id, "own", &holder), "completed");
        assert_eq!(attributes(&daemon, "list"), json!([[[0.5]], 600_000]));
    }
}

#[test]
fn a_search_does_not_replace_a_read_under_a_claim() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let claim_id = claim(&session, "t", Some("worker"));
    let read =
        || session.tool("memory_read", &json!({ "key": "list", "agent": "worker", "claim_id": claim_id }));
    read();
    daemon.put("list", &[], b"another's change").expect(200);
    // This can be another agent of the same name, which has no claim yet.
    session.tool("memory_search", &json!({ "agent": "worker" }));
    assert_eq!(complete(&session, &claim_id, "own", &json!({})), "conflict");
    read();
    assert_eq!(complete(&session, &claim_id, "own", &json!({})), "completed");
}

#[test]
fn a_result_may_follow_an_expiry_unless_another_has_written_since_its_read() {
    for (reads, is_own_write, outcome) in
        [(true, true, "completed"), (true, false, "conflict"), (false, false, "completed")]
    {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claim_id = claim(&session, "t", None);
        if reads {
            session.tool("memory_read", &json!({ "key": "list", "claim_id": claim_id }));
        }
        let writer = is_own_write.then_some(&claim_id);
        let brief =
            json!({ "key": "list", "value": "x", "expected_version": 0, "ttl_s": 1, "claim_id": writer });
        session.tool("memory_update", &brief);
        wait_until(DEADLINE, || session.tool("memory_read", &json!({ "key": "list" }))["version"] == 2);
        assert_eq!(complete(&session, &claim_id, "own", &json!({})), outcome);
    }
}
