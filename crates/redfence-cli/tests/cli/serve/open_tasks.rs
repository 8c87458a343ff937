//! The listing of a queue's open tasks.

use serde_json::json;

use super::daemon::Daemon;

#[test]
fn open_tasks_are_listed_by_name_with_payload_and_claim() {
    let daemon = Daemon::start(&[]);
    assert_eq!(daemon.get("/v1/tasks/q/open").expect(200).json(), json!({ "tasks": [] }));
    for task in ["done", "claimed", "a/waiting"] {
        daemon.post("/v1/tasks/q", &json!({ "task": task, "payload": task })).expect(200);
    }
    let claim = || daemon.post("/v1/tasks/q/claim", &json!({ "holder": "w", "claim_ms": 3_600_000 })).json();
    daemon.post("/v1/tasks/q/complete", &claim()).expect(204);
    assert_eq!(claim()["task"], "claimed");

    let waiting = json!({ "task": "a/waiting", "payload": "a/waiting", "claims": 0, "claimed": false });
    let first = daemon.get("/v1/tasks/q/open?limit=1").expect(200).json();
    assert_eq!(first, json!({ "tasks": [waiting], "next": "a/waiting" }));
    let second = daemon.get("/v1/tasks/q/open?limit=1&after=a%2Fwaiting").expect(200).json();
    let until = second["tasks"][0]["claimed_until_ms"].as_u64().expect("a time");
    let claimed = json!({ "task": "claimed", "payload": "claimed", "claims": 1, "claimed": true,
                          "holder": "w", "claimed_until_ms": until });
    assert_eq!(second, json!({ "tasks": [claimed] }));
    for query in ["limit=0", "limit=1001"] {
        daemon.get(&format!("/v1/tasks/q/open?{query}")).expect_problem(422, "invalid");
    }
}
