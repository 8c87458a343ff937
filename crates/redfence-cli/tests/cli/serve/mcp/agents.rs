//! Several agents on one connection.

use serde_json::{Value, json};

use super::{Daemon, PLANNER, Session};
use crate::servers::Servers;
use crate::support::{DEADLINE, wait_until};

fn acquire(session: &Session<'_>, purpose: &str, agent: Option<&str>) -> Value {
    session.tool("lock_acquire", &json!({ "resource": "main.py", "purpose": purpose, "agent": agent }))
}

#[test]
fn only_the_call_that_won_a_lock_learns_its_id() {
    let daemon = Daemon::start(&[]);
    let session = Session::open(&daemon, PLANNER);
    for (first, second, names, code) in [
        ("fix a bug", "add a test", [None, None], "busy"),
        ("", "", [None, None], "busy"),
        ("edit", "edit", [None, None], "already_held"),
        ("edit", "edit", [Some("a"), Some("a")], "already_held"),
        ("edit", "edit", [Some("a"), Some("b")], "busy"),
        ("edit", "edit", [None, Some("b")], "busy"),
    ] {
        let granted = acquire(&session, first, names[0]);
        let id = granted["lock_id"].as_str().unwrap();
        let refused = acquire(&session, second, names[1]);
        assert_eq!(refused["code"], code, "{refused}");
        let status = session.tool("lock_status", &json!({ "resource": "main.py", "agent": names[1] }));
        assert_eq!(status["yours"], false);
        let read = session.tool("memory_read", &json!({ "key": "k", "agent": names[1] }));
        for response in [refused, status, read] {
            assert!(response["locks_held"] == json!([]) && !response.to_string().contains(id), "{response}");
        }
        let own = json!({ "resource": "main.py", "lock_id": id });
        let status = session.tool("lock_status", &own);
        assert_eq!((&status["yours"], &status["locks_held"]), (&json!(true), &granted["locks_held"]));
        assert_eq!(session.tool("lock_release", &json!({ "lock_id": id }))["outcome"], "released");
    }
}

#[test]
fn each_named_agent_is_reminded_of_its_own_locks() {
    let daemon = Daemon::start(&[]);
    let session = Session::open(&daemon, PLANNER);
    let granted = acquire(&session, "edit", Some("a"));
    assert_eq!(acquire(&session, "edit", Some("b"))["code"], "busy");
    let read = |agent: Value| session.tool("memory_read", &json!({ "key": "k", "agent": agent }));
    assert_eq!(read(json!("a")), json!({ "value": null, "version": 0, "locks_held": granted["locks_held"] }));
    assert_eq!(read(Value::Null)["locks_held"], json!([]));
    assert_eq!(read(json!("a".repeat(101)))["code"], "rejected");
}

#[test]
fn a_reused_idempotency_key_gives_another_agent_its_own_result_or_a_warning() {
    let daemon = Daemon::start(&["--tools", "tasks,budget"]);
    daemon.call("PUT", "/v1/budgets/b", &super::headers(PLANNER), br#"{"limit": 10}"#).expect(200);
    for task in ["one", "two"] {
        daemon.post("/v1/tasks/q", &json!({ "task": task, "payload": "p" })).expect(200);
    }
    let session = Session::open(&daemon, PLANNER);
    for (tool, mut arguments, field) in [
        ("task_claim", json!({ "queue": "q", "claim_s": 3600 }), "task"),
        ("budget_reserve", json!({ "budget": "b", "amount": 5 }), "reservation"),
        ("memory_update", json!({ "key": "k", "value": "1", "expected_version": 0 }), "code"),
    ] {
        arguments["idempotency_key"] = "call-1".into();
        let [first, other, repeated] = ["a", "b", "a"].map(|agent| {
            arguments["agent"] = agent.into();
            let result = session.request("tools/call", &json!({ "name": tool, "arguments": arguments }));
            (
                result["structuredContent"][field].clone(),
                result["content"].to_string().contains("another agent"),
            )
        });
        assert_ne!(first.0, other.0, "{tool}");
        assert_eq!(first.0, repeated.0, "{tool}");
        assert_eq!([first.1, other.1, repeated.1], [false, false, true], "{tool}");
    }
}

#[test]
fn the_locks_of_all_clients_are_listed_in_pages() {
    let daemon = Daemon::start(&[]);
    let session = Session::open(&daemon, PLANNER);
    acquire(&session, "edit", None);
    for number in 0..101 {
        daemon.lease(&format!("src/{number:03}"), 300_000);
    }
    let list = |arguments| session.tool("lock_list", &arguments);
    assert_eq!(
        list(json!({}))["locks"][0],
        json!({ "resource": "main.py", "state": "held", "holder": "edit" })
    );
    let first = list(json!({ "prefix": "src/" }));
    assert_eq!((first["locks"].as_array().unwrap().len(), &first["next"]), (100, &json!("src/099")));
    let last = list(json!({ "prefix": "src/", "after": first["next"] }));
    assert_eq!((&last["locks"][0]["resource"], &last["next"]), (&json!("src/100"), &Value::Null));
}

#[test]
fn a_holder_is_named_while_the_nodes_lack_its_label() {
    let nodes = Servers::initialized(3);
    let daemon = Daemon::start_as(nodes.command(&["serve"]), &[]);
    let session = Session::open(&daemon, PLANNER);
    session.acquire("main.py");
    let owner = (0..3).find_map(|node| nodes.query::<Option<String>>(node, &["GET", "main.py"])).unwrap();
    for node in 0..3 {
        wait_until(DEADLINE, || nodes.query::<bool>(node, &["DEL", &format!("redfence:label:{owner}")]));
    }
    assert_eq!(session.tool("lock_status", &json!({ "resource": "main.py" }))["holder"], "planning");
    assert_eq!(session.tool("lock_list", &json!({}))["locks"][0]["holder"], "planning");
    assert_eq!(acquire(&session, "another purpose", None)["holder"], "planning");
    assert_eq!(daemon.get("/v1/locks/main.py").expect(200).json()["holder"], "planning");
}
