//! Tasks, their claims, and budgets.

use serde_json::{Value, json};

use super::{Daemon, PLANNER, Session, TOKENS, headers};
use crate::support::{DEADLINE, wait_until};

const TOOLS: [&str; 2] = ["--tools", "tasks,budget"];

fn claim_arguments(claim: &Value) -> Value {
    json!({ "queue": "q", "task": claim["task"], "number": claim["number"] })
}

fn states(session: &Session<'_>) -> Vec<String> {
    let listed = session.tool("task_list", &json!({ "queue": "q" }));
    let state =
        |task: &Value| format!("{} {} {}", task["task"], task["state"], task["holder"]).replace('"', "");
    listed["tasks"].as_array().expect("a list").iter().map(state).collect()
}

#[test]
fn tasks_are_added_delayed_given_back_and_listed() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let add = |task: &str, delay_s: u32| {
        let arguments =
            json!({ "queue": "q", "task": task, "payload": "p", "delay_s": delay_s, "max_attempts": 2 });
        session.tool("task_add", &arguments)["added"].take()
    };
    assert_eq!([add("later", 3600), add("now", 0), add("now", 0)], [true, true, false]);
    assert_eq!(states(&session), ["later delayed null", "now waiting null"]);
    let claim = || session.tool("task_claim", &json!({ "queue": "q", "agent": "a" }));
    let first = claim();
    assert_eq!((&first["payload"], &first["renewed_for_s"]), (&json!("p"), &json!(300)));
    assert_eq!(states(&session), ["later delayed null", "now claimed a"]);
    assert_eq!(session.tool("task_give_back", &claim_arguments(&first))["given_back"], true);
    session.tool("task_give_back", &claim_arguments(&claim()));
    add("next", 0);
    let mut back = claim_arguments(&claim());
    back["delay_s"] = 3600.into();
    session.tool("task_give_back", &back);
    assert_eq!(states(&session), ["later delayed null", "next delayed null"], "`now` has no attempt left");
    assert_eq!(claim(), json!({ "task": null, "hint": "No task is free now.", "locks_held": [] }));
}

#[test]
fn a_claim_fences_memory_calls() {
    let daemon = Daemon::with_tokens(TOKENS, &TOOLS);
    let session = Session::open(&daemon, PLANNER);
    session.tool("task_add", &json!({ "queue": "q", "task": "t" }));
    let write = |claim_id: &Value, version: &Value| {
        let arguments = json!({
            "key": "q/k", "value": "x", "expected_version": version, "claim_id": claim_id,
            "idempotency_key": version.to_string(),
        });
        session.tool("memory_update", &arguments)
    };
    let old = session.tool("task_claim", &json!({ "queue": "q", "claim_s": 1 }))["claim_id"].take();
    let first = write(&old, &json!(0))["version"].take();
    assert_eq!(first, session.version("q/k"));
    let mut new = Value::Null;
    wait_until(DEADLINE, || {
        new = session.tool("task_claim", &json!({ "queue": "q" }));
        new["number"] == 2
    });
    assert_eq!(write(&old, &json!(0))["version"], first, "a resent write is confirmed");
    assert_eq!(write(&old, &first)["code"], "stale");
    assert_eq!(session.tool("memory_read", &json!({ "key": "q/k", "claim_id": old }))["code"], "stale");
    assert_eq!(write(&new["claim_id"], &first)["version"], session.version("q/k"));
    assert_eq!(daemon.read("q%2Fk", &[("authorization", PLANNER)]).version, Some(2));
    assert_eq!(
        session.tool("task_complete", &claim_arguments(&new)),
        json!({ "completed": true, "locks_held": [] })
    );
    let second = session.version("q/k");
    assert_eq!(write(&new["claim_id"], &second)["code"], "stale");
    assert_eq!(write(&json!("t"), &second)["code"], "rejected");
    assert_eq!(write(&json!("1:5:other/t"), &second)["code"], "forbidden");
}

#[test]
fn the_loss_of_a_claim_is_reported_once_to_its_agent() {
    let daemon = Daemon::start(&TOOLS);
    let (session, other) = (Session::open(&daemon, PLANNER), Session::open(&daemon, PLANNER));
    session.tool("task_add", &json!({ "queue": "q", "task": "t" }));
    let claim =
        session.tool("task_claim", &json!({ "queue": "q", "claim_s": 3, "renew": true, "agent": "a" }));
    other.tool("task_complete", &claim_arguments(&claim));
    let lost =
        |agent| session.tool("memory_read", &json!({ "key": "k", "agent": agent }))["claims_lost"].take();
    let mut reported = Value::Null;
    wait_until(DEADLINE, || {
        assert_eq!(lost("b"), Value::Null);
        reported = lost("a");
        !reported.is_null()
    });
    assert_eq!((&reported[0]["claim_id"], &reported[0]["lost"]), (&claim["claim_id"], &json!("stale")));
    assert_eq!(lost("a"), Value::Null);
}

#[test]
fn an_expired_claim_is_resumed_in_a_new_session() {
    let daemon = Daemon::start(&TOOLS);
    let (session, next) = (Session::open(&daemon, PLANNER), Session::open(&daemon, PLANNER));
    session.tool("task_add", &json!({ "queue": "q", "task": "t" }));
    let claim = session.tool("task_claim", &json!({ "queue": "q", "claim_s": 0 }));
    assert_eq!(states(&next), ["t waiting null"]);
    assert_eq!(next.tool("task_extend", &claim_arguments(&claim))["renewed_for_s"], 300);
    assert_eq!(states(&next), ["t claimed model"]);
}

#[test]
fn an_answered_claim_outlasts_its_cancellation() {
    let daemon = Daemon::start(&TOOLS);
    let session = Session::open(&daemon, PLANNER);
    let cancel = || {
        let params = json!({ "requestId": session.requests.get() });
        let message = json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": params });
        session.send("POST", PLANNER, &message).expect(202);
    };
    session.tool("task_add", &json!({ "queue": "q", "task": "keyed" }));
    let keyed = json!({ "queue": "q", "claim_s": 3600, "renew": true, "idempotency_key": "call-1" });
    let first = session.tool("task_claim", &keyed);
    cancel();
    let repeated = session.tool("task_claim", &keyed);
    assert!(first["claim_id"] == repeated["claim_id"] && repeated["hint"].is_string(), "{repeated}");
    session.tool("task_add", &json!({ "queue": "q", "task": "plain" }));
    assert_eq!(session.tool("task_claim", &json!({ "queue": "q" }))["task"], "plain");
    cancel();
    assert_eq!(session.tool("task_claim", &json!({ "queue": "q", "wait_s": 1 }))["task"], Value::Null);
    assert_eq!(states(&session), ["keyed claimed model", "plain claimed model"]);
}

#[test]
fn an_overrun_is_recorded_in_full_by_default() {
    let daemon = Daemon::start(&TOOLS);
    daemon.call("PUT", "/v1/budgets/b", &headers(PLANNER), br#"{"limit": 1000}"#).expect(200);
    let session = Session::open(&daemon, PLANNER);
    let reserve = |amount: u64| session.tool("budget_reserve", &json!({ "budget": "b", "amount": amount }));
    for (in_full, available) in [(Some(false), 900), (None, 500)] {
        let id = reserve(100)["reservation"].take();
        let settle =
            json!({ "budget": "b", "reservation": id, "amount": 100, "spent": 400, "in_full": in_full });
        assert_eq!(session.tool("budget_settle", &settle)["settled"] == true, in_full.is_none());
        assert_eq!(reserve(1000)["available"], available);
    }
}
