//! Calls every operation of the OpenAPI document with each right, and with all rights but one.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::daemon::{Daemon, Response};

const RIGHTS: [&str; 5] = ["lock", "read", "write", "spend", "admin"];

/// Part of every stored value, payload and budget total.
const CONTENT: &str = "98765432";

/// Open to callers without a token.
const PUBLIC: [&str; 3] = ["GET /healthz", "GET /metrics", "GET /readyz"];

/// Operations that filter their response by the client's rights, which python/tests/test_overview.py checks.
const FILTERED: [&str; 1] = ["GET /v1/overview"];

/// Open to the lease's holder only, with the status that every other client gets.
const HOLDER_ONLY: [(&str, u16); 3] = [
    ("DELETE /v1/leases/{lease_id}", 200),
    ("GET /v1/leases/{lease_id}/events", 410),
    ("POST /v1/leases/{lease_id}/heartbeat", 410),
];

/// Operation, required rights, status when allowed (200: any success), body. `NAME` is the seeded name.
/// A row with 412 is sent with an outdated `If-Match`.
const PROTECTED: &[(&str, &str, u16, &str)] = &[
    ("POST /v1/leases", "lock", 200, r#"{"resource": "NAME", "wait_ms": 30000, "ttl_ms": 300000}"#),
    ("POST /v1/leases/batch", "lock", 200, r#"{"resources": ["NAME"], "wait_ms": 30000, "ttl_ms": 300000}"#),
    ("GET /v1/leaders/{election}", "lock", 200, ""),
    ("GET /v1/locks?prefix=NAME", "lock", 200, ""),
    ("GET /v1/locks/{resource}", "lock", 200, ""),
    ("POST /v1/locks/{resource}/break", "admin", 200, r#"{"reason": "stuck"}"#),
    ("GET /v1/memory?prefix=NAME", "read", 200, ""),
    ("GET /v1/memory/{key}", "read", 200, ""),
    ("PUT /v1/memory/{key}", "write", 200, "x"),
    ("PUT /v1/memory/{key}", "write", 412, "x"),
    ("DELETE /v1/memory/{key}", "write", 200, ""),
    ("DELETE /v1/memory/{key}", "write", 412, ""),
    ("POST /v1/transactions", "write", 200, r#"{"expected": {"NAME": 1}, "set": {"NAME": "x"}}"#),
    ("POST /v1/transactions", "write", 403, r#"{"expected": {"NAME": 1, "other": 0}, "remove": ["NAME"]}"#),
    ("POST /v1/turns", "read write", 200, r#"{"keys": ["NAME"]}"#),
    ("PUT /v1/turns", "read write", 200, r#"{"keys": ["NAME"]}"#),
    ("DELETE /v1/turns/{key}", "write", 200, ""),
    ("GET /v1/entries/{key}", "read", 200, ""),
    ("PUT /v1/entries/{key}", "write", 200, r#"{"value": "x"}"#),
    ("PUT /v1/entries/{key}", "write", 412, r#"{"value": "x"}"#),
    ("GET /v1/history/{key}", "read write", 200, ""),
    ("DELETE /v1/history/{key}", "read write", 200, ""),
    ("POST /v1/history/{key}/restore", "read write", 404, r#"{"version": 1}"#),
    ("GET /v1/keys?prefix=NAME", "read", 200, ""),
    ("POST /v1/search", "read", 200, r#"{"prefix": "NAME"}"#),
    ("GET /v1/budgets/{name}", "read", 200, ""),
    ("PUT /v1/budgets/{name}", "write", 200, r#"{"limit": 987654328}"#),
    ("POST /v1/budgets/{name}/reserve", "spend", 200, r#"{"amount": 1}"#),
    ("POST /v1/budgets/{name}/reserve", "spend", 409, r#"{"amount": 1000000000}"#),
    ("POST /v1/budgets/{name}/settle", "spend", 200, r#"{"reservation": RESERVATION, "spent": 1}"#),
    ("POST /v1/budgets/{name}/settle-abandoned", "write", 200, r#"{"age_ms": 0}"#),
    ("GET /v1/tasks/{queue}", "read", 200, ""),
    ("POST /v1/tasks/{queue}", "write", 200, r#"{"task": "t", "payload": "x"}"#),
    ("POST /v1/tasks/{queue}/claim", "read write", 200, r#"{"holder": "h", "claim_ms": 300000}"#),
    ("POST /v1/tasks/{queue}/complete", "write", 200, r#"{"task": "t", "number": CLAIM}"#),
    (
        "POST /v1/tasks/{queue}/results",
        "write",
        200,
        r#"{"task": "t", "number": CLAIM, "results": [{"key": "NAME", "value": "x"}]}"#,
    ),
    (
        "POST /v1/tasks/{queue}/results",
        "write",
        403,
        r#"{"task": "t", "number": CLAIM, "results": [{"key": "other", "value": "x"}]}"#,
    ),
    ("POST /v1/tasks/{queue}/extend", "write", 200, r#"{"task": "t", "number": CLAIM, "claim_ms": 9}"#),
    ("POST /v1/tasks/{queue}/give-back", "write", 200, r#"{"task": "t", "number": CLAIM}"#),
    ("GET /v1/tasks/{queue}/open", "read", 200, ""),
    ("GET /v1/tasks/{queue}/dead", "read", 200, ""),
    ("GET /v1/tasks/{queue}/status?task=t", "read", 200, ""),
    ("POST /v1/tasks/{queue}/cancel", "write", 200, r#"{"task": "absent"}"#),
    ("POST /v1/tasks/{queue}/retry", "write", 200, r#"{"task": "t"}"#),
    ("POST /v1/tasks/{queue}/purge", "write", 200, r#"{"age_ms": 0}"#),
];

struct Caller {
    prefix: &'static str,
    rights: Vec<&'static str>,
}

impl Caller {
    fn root() -> Self {
        Self { prefix: "", rights: RIGHTS.to_vec() }
    }

    fn others() -> Vec<Self> {
        let all_but = RIGHTS.map(|missing| RIGHTS.into_iter().filter(|right| *right != missing).collect());
        let sets = RIGHTS.map(|right| vec![right]).into_iter().chain(all_but).chain([Vec::new()]);
        let outsider = Self { prefix: "theirs-", ..Self::root() };
        sets.map(|rights| Self { prefix: "ours-", rights }).chain([outsider]).collect()
    }

    fn token(&self) -> String {
        format!("token-of-{}{}", self.prefix, self.rights.join("-")) + "-client"
    }

    fn has(&self, right: &str) -> bool {
        self.prefix == "ours-" && (self.rights.contains(&right) || (right == "spend" && self.has("write")))
    }

    fn call(&self, daemon: &Daemon, line: &str, body: &str, outdated: bool) -> Response {
        let bearer = format!("Bearer {}", self.token());
        let mut headers = vec![("authorization", bearer.as_str()), ("content-type", "application/json")];
        headers.extend(outdated.then_some(("if-match", "\"0\"")));
        headers.extend(line.contains("/turns").then_some(("redfence-turn", "a")));
        headers.extend(line.ends_with("/turns").then_some(("redfence-priority-ms", "1")));
        let (method, path) = line.split_once(' ').expect("a method");
        daemon.call(method, path, &headers, body.as_bytes())
    }
}

fn start() -> Daemon {
    let entries = Caller::others().into_iter().chain([Caller::root()]).enumerate().map(|(index, caller)| {
        json!({ "name": index.to_string(), "token": caller.token(), "prefix": caller.prefix, "rights": caller.rights })
    });
    Daemon::with_tokens(&entries.collect::<Value>().to_string(), &["--node-timeout=20s"])
}

/// Substitutes `name` for the operation's parameter.
fn with_name(operation: &str, name: &str) -> String {
    let segments = operation.split('/').map(|segment| if segment.starts_with('{') { name } else { segment });
    segments.collect::<Vec<_>>().join("/").replace("NAME", name)
}

/// Stores what the operation works on. Returns the request that reads it back, and the completed body.
fn seed(daemon: &Daemon, operation: &str, name: &str, body: &str) -> (String, String) {
    let root = |line, body: &str| {
        Caller::root().call(daemon, &with_name(line, name), body, false).expect(200).json()
    };
    let mut body = body.replace("NAME", name);
    let state = if operation.contains("/budgets/") {
        root("PUT /v1/budgets/NAME", &format!(r#"{{"limit": {CONTENT}9}}"#));
        let reservation = root("POST /v1/budgets/NAME/reserve", r#"{"amount": 1}"#);
        body = body.replace("RESERVATION", &reservation.to_string());
        "GET /v1/budgets/NAME"
    } else if operation.contains("/tasks/") {
        root("POST /v1/tasks/NAME", &json!({ "task": "t", "payload": CONTENT }).to_string());
        if body.contains("CLAIM") {
            let claim = root("POST /v1/tasks/NAME/claim", r#"{"holder": "h", "claim_ms": 300000}"#);
            body = body.replace("CLAIM", &claim["number"].to_string());
        }
        "GET /v1/tasks/NAME"
    } else {
        root("PUT /v1/memory/NAME", CONTENT);
        "GET /v1/memory/NAME"
    };
    (with_name(state, name), body)
}

#[test]
fn every_documented_operation_is_listed_here_and_requires_a_token() {
    let daemon = start();
    let document = daemon.get("/openapi.json").expect(200).json();
    let mut documented = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
            let operation = format!("{method} {path}");
            let status = daemon.call(&method, &with_name(path, "x"), &[], &[]).status;
            assert_eq!(status != 401, PUBLIC.contains(&operation.as_str()), "{operation}: {status}");
            documented.insert(operation);
        }
    }
    let protected = PROTECTED.iter().filter_map(|row| row.0.split('?').next());
    let listed: BTreeSet<_> = protected
        .chain(PUBLIC)
        .chain(FILTERED)
        .chain(HOLDER_ONLY.map(|row| row.0))
        .map(str::to_owned)
        .collect();
    assert_eq!(documented.symmetric_difference(&listed).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn each_operation_requires_its_rights_and_shows_content_only_to_readers() {
    let daemon = start();
    let mut wrong = Vec::new();
    for (row, &(operation, required, status, body)) in PROTECTED.iter().enumerate() {
        let (allowed, denied): (Vec<_>, Vec<_>) = Caller::others()
            .into_iter()
            .partition(|caller| required.split(' ').all(|right| caller.has(right)));
        let mut check = |caller: &Caller, name: &str, body: &str, expected| {
            let response = caller.call(&daemon, &with_name(operation, name), body, status == 412);
            let shown = String::from_utf8_lossy(&response.bytes);
            let got = if response.status < 300 { 200 } else { response.status };
            if got != expected || (shown.contains(CONTENT) && !caller.has("read")) {
                wrong.push(format!("{operation} with {}: {got} {shown}", caller.token()));
            }
        };
        for (index, caller) in allowed.iter().enumerate() {
            let name = format!("ours-{row}-{index}");
            check(caller, &name, &seed(&daemon, operation, &name, body).1, status);
        }
        let name = format!("ours-{row}-denied");
        let (state, body) = seed(&daemon, operation, &name, body);
        let stored = || Caller::root().call(&daemon, &state, "", false).expect(200).bytes;
        let before = stored();
        denied.iter().for_each(|caller| check(caller, &name, &body, 403));
        if stored() != before {
            wrong.push(format!("{operation} was denied and changed something"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn no_right_gives_access_to_the_lease_of_another_client() {
    let (daemon, holder) = (start(), Caller::root());
    let wanted = r#"{"resource": "ours-lock", "ttl_ms": 300000, "wait_ms": 30000}"#;
    let lease = holder.call(&daemon, "POST /v1/leases", wanted, false).expect(201).json();
    let id = lease["lease_id"].as_str().unwrap();
    for caller in Caller::others() {
        for (operation, status) in HOLDER_ONLY {
            caller.call(&daemon, &with_name(operation, id), "", false).expect(status);
        }
    }
    holder.call(&daemon, &with_name("POST /v1/leases/NAME/heartbeat", id), "", false).expect(200);
}

#[test]
fn an_admin_cannot_delete_application_data_from_the_nodes() {
    let nodes = crate::servers::Servers::start(3);
    let (admin, file) = (Caller::root(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, json!([{ "name": "a", "token": admin.token(), "rights": RIGHTS }]).to_string())
        .unwrap();
    let serve = nodes.command(&["serve", "--node-timeout=20s"]);
    let daemon = Daemon::start_as(serve, &["--tokens", file.path().to_str().unwrap()]);
    (0..3).for_each(|node| nodes.query::<()>(node, &["SET", "setting", CONTENT]));
    nodes.query::<()>(0, &["SET", "cached", CONTENT, "PX", "600000"]);
    for key in ["setting", "cached"] {
        let response =
            admin.call(&daemon, &with_name("POST /v1/locks/NAME/break", key), r#"{"reason": "typo"}"#, false);
        assert_eq!(response.expect(200).json()["broken"], false);
        assert_eq!(nodes.query::<String>(0, &["GET", key]), CONTENT);
    }
}
