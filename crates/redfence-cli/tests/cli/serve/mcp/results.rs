//! What protects the results of `task_complete`.

use redfence_testing::{DEADLINE, wait_until};
use serde_json::{Value, json};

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
fn a_result_expects_the_version_that_its_agent_has_read() {
    for agents in [[Some("a"), Some("b")], [None, None]] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claims = [claim(&session, "t0", agents[0]), claim(&session, "t1", agents[1])];
        let read = |agent| session.tool("memory_read", &json!({ "key": "list", "agent": agent }));
        let _ = agents.map(read);
        assert_eq!(complete(&session, &claims[0], "a", &json!({ "agent": agents[0] })), "completed");
        assert_eq!(complete(&session, &claims[1], "b", &json!({ "agent": agents[1] })), "conflict");
        assert_eq!(read(agents[1])["value"], "a");
        assert_eq!(complete(&session, &claims[1], "ab", &json!({ "agent": agents[1] })), "completed");

        // The agent knows its own result, and need not read it.
        let next = claim(&session, "t2", agents[1]);
        assert_eq!(complete(&session, &next, "abc", &json!({ "agent": agents[1] })), "completed");
    }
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
fn a_search_counts_as_a_read_and_an_unread_key_is_overwritten() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    daemon.put("list", &[], b"old").expect(200);
    assert_eq!(complete(&session, &claim(&session, "t0", None), "blind", &json!({})), "completed");
    session.tool("memory_search", &json!({ "prefix": "list" }));
    daemon.put("list", &[("if-match", "2")], b"other").expect(200);
    assert_eq!(complete(&session, &claim(&session, "t1", None), "own", &json!({})), "conflict");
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
fn an_agents_own_update_counts_as_a_read() {
    for names_claim in [false, true] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claim_id = claim(&session, "t", None);
        let named = names_claim.then_some(&claim_id);
        session.tool(
            "memory_update",
            &json!({ "key": "list", "value": "a", "expected_version": 0, "claim_id": named }),
        );
        daemon.put("list", &[("if-match", "1")], b"a other").expect(200);
        assert_eq!(complete(&session, &claim_id, "a own", &json!({})), "conflict");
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
fn a_result_is_protected_if_one_call_omits_the_agent() {
    for (reader, writer) in [(Some("a"), None), (None, Some("a"))] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claim_id = claim(&session, "t", Some("a"));
        session.tool("memory_read", &json!({ "key": "list", "agent": reader }));
        daemon.put("list", &[("if-match", "0")], b"other").expect(200);
        assert_eq!(complete(&session, &claim_id, "own", &json!({ "agent": writer })), "conflict");
    }
}

#[test]
fn a_fresh_search_replaces_an_earlier_read_unless_it_is_truncated() {
    for agent in [None, Some("a")] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claim_id = claim(&session, "t", agent);
        session.tool("memory_read", &json!({ "key": "list", "agent": agent }));
        daemon.put("list", &[], b"another's change").expect(200);
        for (max_bytes, outcome) in [(4, "conflict"), (100, "completed")] {
            session.tool("memory_search", &json!({ "agent": agent, "max_bytes": max_bytes }));
            assert_eq!(complete(&session, &claim_id, "own", &json!({})), outcome, "{agent:?}");
        }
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
fn a_search_does_not_replace_the_read_of_another_agent() {
    for agents in [[Some("a"), Some("b")], [Some("a"), Some("a")], [None, None]] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claims = [claim(&session, "t0", agents[0]), claim(&session, "t1", agents[1])];
        session.tool("memory_read", &json!({ "key": "list", "agent": agents[0] }));
        assert_eq!(complete(&session, &claims[1], "b", &json!({})), "completed");
        daemon.put("list", &[], b"another's change").expect(200);
        session.tool("memory_search", &json!({ "agent": agents[1] }));
        assert_eq!(complete(&session, &claims[0], "a", &json!({})), "conflict");

        session.tool("task_complete", &json!({ "claim_id": claims[0] }));
        let alone = claim(&session, "t2", agents[0]);
        session.tool("memory_search", &json!({ "agent": agents[0] }));
        assert_eq!(complete(&session, &alone, "ba", &json!({})), "completed");
    }
}

#[test]
fn a_result_may_follow_an_expiry_unless_another_has_written() {
    for (writer, outcome) in [("a", "completed"), ("b", "conflict")] {
        let daemon = Daemon::start(&TOOLS);
        let session = Session::open(&daemon, PLANNER);
        let claim_id = claim(&session, "t", Some("a"));
        let read = |agent| session.tool("memory_read", &json!({ "key": "list", "agent": agent }));
        read("a");
        let brief =
            json!({ "key": "list", "value": "x", "expected_version": 0, "ttl_s": 1, "agent": writer });
        session.tool("memory_update", &brief);
        wait_until(DEADLINE, || read("observer")["version"] == 2);
        assert_eq!(complete(&session, &claim_id, "own", &json!({})), outcome);
    }
}
