//! Budgets and tasks over HTTP: idempotency keys, conditions and rights.

use serde_json::{Value, json};

use super::daemon::{Daemon, Header, Response};

fn send(daemon: &Daemon, route: &str, headers: &[Header<'_>], body: &Value) -> Response {
    let (method, path) = route.split_once(' ').expect("a method and a path");
    let headers = [headers, &[("content-type", "application/json")]].concat();
    daemon.call(method, &format!("/v1/{path}"), &headers, body.to_string().as_bytes())
}

#[test]
fn every_call_returns_its_first_result_on_another_server() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("m").display());
    let [first, second] = [(); 2].map(|()| Daemon::start(&["--store", &store]));
    let mut calls = Vec::new();
    let mut call = |route: &'static str, body: Value, status| {
        for condition in ["if-match", "if-none-match", "if-unmodified-since", "redfence-lease"] {
            send(&first, route, &[(condition, "*")], &body).expect_problem(422, "invalid");
        }
        let key = calls.len().to_string();
        let response = send(&first, route, &[("idempotency-key", &key)], &body).expect(status);
        let document: Value = serde_json::from_slice(&response.bytes).unwrap_or_default();
        calls.push((route, key, body, response));
        document
    };
    call("PUT budgets/b", json!({ "limit": 100 }), 200);
    let reservation = call("POST budgets/b/reserve", json!({ "amount": 60 }), 200);
    call("POST budgets/b/reserve", json!({ "amount": 60 }), 409);
    call("POST budgets/b/settle", json!({ "reservation": reservation, "spent": 7 }), 200);
    call("POST budgets/b/settle-abandoned", json!({ "age_ms": 0 }), 200);
    call("POST budgets/b/reserve", json!({ "amount": 3 }), 200);
    let worker = json!({ "holder": "w", "claim_ms": 3_600_000 });
    call("POST tasks/q/claim", worker.clone(), 204);
    call("POST tasks/q", json!({ "task": "t", "payload": "p", "max_attempts": 1 }), 200);
    let claim = call("POST tasks/q/claim", worker.clone(), 200);
    call("POST tasks/q/extend", json!({ "task": "t", "number": 1, "claim_ms": 1 }), 204);
    call("POST tasks/q/give-back", claim, 204);
    let dead = json!({ "tasks": [{ "task": "t", "payload": "p", "attempts": 1 }] });
    assert_eq!(second.get("/v1/tasks/q/dead").json(), dead);
    assert_eq!(call("POST tasks/q/retry", json!({ "task": "t" }), 200)["retried"], true);
    let claim = call("POST tasks/q/claim", worker.clone(), 200);
    call("POST tasks/q/complete", claim, 204);
    assert_eq!(call("POST tasks/q/purge", json!({ "age_ms": 0 }), 200)["purged"], 1);
    call("POST tasks/q", json!({ "task": "u", "payload": "p" }), 200);
    drop(first);

    for (route, key, body, response) in calls {
        let key = [("idempotency-key", &*key)];
        let repeated = send(&second, route, &key, &body).expect(response.status);
        if route.ends_with("/claim") && response.status == 200 {
            // The task is purged, and a receipt holds no payload.
            let mut ended = response.json();
            assert_eq!(ended.as_object_mut().unwrap().remove("payload"), Some(json!("p")));
            assert_eq!(repeated.json(), ended);
        } else {
            assert_eq!(repeated.bytes, response.bytes, "{route}");
        }
        let other = if route.contains("budgets") { "POST budgets/b/reserve" } else { "POST tasks/q" };
        let body = json!({ "amount": 1, "task": "u", "payload": "other" });
        send(&second, other, &key, &body).expect_problem(422, "idempotency_key_reused");
    }
    assert_eq!(
        second.get("/v1/budgets/b").json(),
        json!({ "limit": 100, "spent": 7, "reserved": 3, "available": 90 })
    );
    assert_eq!(second.get("/v1/tasks/q").json(), json!({ "open": 1, "dead": 0 }));
    assert_eq!(second.post("/v1/tasks/q/claim", &worker).json()["number"], 1);
    for query in ["limit=0", "after=x"] {
        second.get(&format!("/v1/tasks/q/dead?{query}")).expect_problem(422, "invalid");
    }
    second
        .post("/v1/tasks/q", &json!({ "task": "v", "payload": "", "max_attempts": 0 }))
        .expect_problem(422, "invalid");
}

#[test]
fn clients_without_read_learn_no_totals_and_share_no_keys() {
    let tokens = r#"[{"name": "writer", "token": "writer-secret-33", "rights": ["write"]},
                     {"name": "spender", "token": "spender-secret-4", "rights": ["spend"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let [writer, spender] =
        ["Bearer writer-secret-33", "Bearer spender-secret-4"].map(|token| ("authorization", token));
    send(&daemon, "PUT budgets/b", &[writer], &json!({ "limit": 7777 })).expect(204);
    send(&daemon, "PUT budgets/b", &[spender], &json!({ "limit": 9999 })).expect(403);
    let reserve = |headers: &[Header<'_>], amount: u64| {
        send(&daemon, "POST budgets/b/reserve", headers, &json!({ "amount": amount }))
    };
    let exceeded = reserve(&[spender], 8000).expect_problem(409, "exceeded");
    assert!(!exceeded.to_string().contains("7777"), "{exceeded}");
    let [one, two] =
        [writer, spender].map(|client| reserve(&[client, ("idempotency-key", "1")], 1).expect(200).json());
    assert_ne!(one, two);
    send(&daemon, "POST budgets/b/settle", &[spender], &json!({ "reservation": two, "spent": 1 }))
        .expect(204);
    send(&daemon, "POST tasks/q/claim", &[writer], &json!({ "holder": "w", "claim_ms": 1 })).expect(403);
}

#[cfg(feature = "mcp")]
#[test]
fn mcp_sessions_share_long_keys_but_not_short_ones() {
    let daemon = Daemon::start(&["--tools", "tasks,budget"]);
    send(&daemon, "PUT budgets/b", &[], &json!({ "limit": 10 })).expect(200);
    daemon.post("/v1/tasks/q", &json!({ "task": "t", "payload": "p" })).expect(200);
    let sessions = [(); 2].map(|()| super::mcp::Session::open(&daemon, "Bearer unused"));
    let twice = |tool: &str, mut arguments: Value| {
        arguments["idempotency_key"] = format!("{tool:->32}").into();
        let [first, second] = sessions.each_ref().map(|session| session.tool(tool, &arguments));
        assert_eq!(first, second);
        first
    };
    let id = twice("budget_reserve", json!({ "budget": "b", "amount": 6 }))["reservation"].take();
    assert_eq!(
        twice("budget_settle", json!({ "budget": "b", "reservation": id, "amount": 6, "spent": 2 }))["settled"],
        true
    );
    assert_eq!(twice("task_claim", json!({ "queue": "q", "claim_s": 3600 }))["payload"], "p");
    assert_eq!(twice("task_complete", json!({ "queue": "q", "task": "t", "number": 1 }))["completed"], true);
    assert_eq!(twice("task_claim", json!({ "queue": "q", "claim_s": 1 }))["code"], "idempotency_key_reused");

    let labelled = json!({ "budget": "b", "amount": 8, "idempotency_key": "call-1" });
    let [first, other, repeated] =
        [0, 1, 0].map(|session| sessions[session].tool("budget_reserve", &labelled));
    assert_eq!((&first["amount"], &other["code"]), (&json!(8), &json!("exceeded")));
    assert_eq!(first, repeated);
}
