//! The right `results`, with which a token sees what `write` alone returned in 0.2.0.

use serde_json::{Value, json};

use super::daemon::Daemon;

#[test]
fn results_shows_claims_and_totals_and_nothing_else() {
    let tokens = r#"[{"name": "a", "token": "worker-secret-123", "prefix": "ours/", "rights": ["lock", "write", "results"]},
                     {"name": "b", "token": "viewer-secret-123", "rights": ["results"]}]"#;
    let daemon = Daemon::with_tokens(tokens, &[]);
    let send = |client: &str, route: &str, body: Value| {
        let (method, path) = route.split_once(' ').expect("a method and a path");
        let bearer = format!("Bearer {client}-secret-123");
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
        daemon.call(method, &format!("/v1/{path}"), &headers, body.to_string().as_bytes())
    };
    let worker = |route: &str, body: Value| send("worker", route, body);

    assert_eq!(worker("PUT budgets/ours%2Fb", json!({ "limit": 9 })).expect(200).json()["available"], 9);
    let reserve = |amount: u64| worker("POST budgets/ours%2Fb/reserve", json!({ "amount": amount }));
    assert_eq!(reserve(10).expect_problem(409, "exceeded")["available"], 9);
    let spent = json!({ "reservation": reserve(5).expect(200).json(), "spent": 2 });
    assert_eq!(worker("POST budgets/ours%2Fb/settle", spent).expect(200).json()["spent"], 2);
    let swept = worker("POST budgets/ours%2Fb/settle-abandoned", json!({ "age_ms": 0 }));
    assert_eq!(swept.expect(200).json()["available"], 7);

    let claim = json!({ "holder": "h", "claim_ms": 1000 });
    worker("POST tasks/ours%2Fq", json!({ "task": "t", "payload": "p" })).expect(200);
    send("viewer", "POST tasks/ours%2Fq/claim", claim.clone()).expect(403);
    worker("POST tasks/theirs/claim", claim.clone()).expect(403);
    assert_eq!(worker("POST tasks/ours%2Fq/claim", claim).expect(200).json()["payload"], "p");

    for path in [
        "memory/ours%2Fb",
        "budgets/ours%2Fb",
        "tasks/ours%2Fq",
        "tasks/ours%2Fq/open",
        "tasks/ours%2Fq/dead",
    ] {
        worker(&format!("GET {path}"), Value::Null).expect(403);
    }
}
