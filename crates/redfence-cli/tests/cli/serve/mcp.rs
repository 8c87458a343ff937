//! `/mcp`: access rights, and the leases that it shares with the HTTP routes.

mod agents;
mod claims;
mod embeddings;
mod results;

use std::cell::Cell;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use serde_json::{Value, json};

use super::daemon::{Api, Daemon, Header, Response};
use crate::support::{DEADLINE, wait_until};

const TOKENS: &str = r#"[
    {"name": "planner", "token": "planner-secret-1", "prefix": "q/", "rights": ["lock", "read", "write"]},
    {"name": "writer", "token": "writer-secret-33", "rights": ["write"]},
    {"name": "reader", "token": "reader-secret-22", "rights": ["read"]}
]"#;
const PLANNER: &str = "Bearer planner-secret-1";
const WRITER: &str = "Bearer writer-secret-33";
const READER: &str = "Bearer reader-secret-22";

pub(super) struct Session<'a> {
    daemon: &'a Api,
    bearer: &'a str,
    id: String,
    requests: Cell<u64>,
}

fn headers(bearer: &str) -> Vec<Header<'_>> {
    vec![
        ("authorization", bearer),
        ("content-type", "application/json"),
        ("accept", "application/json, text/event-stream"),
    ]
}

impl<'a> Session<'a> {
    pub(super) fn open(daemon: &'a Api, bearer: &'a str) -> Self {
        let client = json!({ "name": "test", "version": "1" });
        let params = json!({ "protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": client });
        let initialize = json!({ "jsonrpc": "2.0", "id": 0, "method": "initialize", "params": params });
        let response = daemon.response("POST", "/mcp", &headers(bearer), initialize.to_string().as_bytes());
        let id =
            response.expect("an answer").headers()["mcp-session-id"].to_str().expect("a text").to_owned();
        let session = Self { daemon, bearer, id, requests: Cell::new(0) };
        let initialized = json!({ "jsonrpc": "2.0", "method": "notifications/initialized" });
        session.send("POST", bearer, &initialized).expect(202);
        session
    }

    fn send(&self, method: &str, bearer: &str, message: &Value) -> Response {
        let mut headers = headers(bearer);
        headers.push(("mcp-session-id", &self.id));
        self.daemon.call(method, "/mcp", &headers, message.to_string().as_bytes())
    }

    fn request(&self, method: &str, params: &Value) -> Value {
        self.requests.set(self.requests.get() + 1);
        let message =
            json!({ "jsonrpc": "2.0", "id": self.requests.get(), "method": method, "params": params });
        let events =
            String::from_utf8(self.send("POST", self.bearer, &message).expect(200).bytes).expect("a text");
        let data = events.lines().filter_map(|line| line.strip_prefix("data:"));
        let mut messages = data.filter_map(|data| serde_json::from_str::<Value>(data).ok());
        messages.find_map(|message| message.get("result").cloned()).unwrap_or_else(|| panic!("{events}"))
    }

    pub(super) fn tool(&self, name: &str, arguments: &Value) -> Value {
        self.request("tools/call", &json!({ "name": name, "arguments": arguments }))["structuredContent"]
            .take()
    }

    /// What a replacement of this key must expect.
    pub(super) fn version(&self, key: &str) -> Value {
        self.tool("memory_read", &json!({ "key": key }))["version"].take()
    }

    pub(super) fn acquire(&self, lock_name: &str) -> Value {
        self.tool("lock_acquire", &json!({ "resource": lock_name, "purpose": "planning", "wait_s": 20 }))
    }

    /// Calls every tool that the server lists, on the key `FOLDER/k`.
    fn every_tool(&self, folder: &str) -> Vec<(String, Value)> {
        let key = format!("{folder}/k");
        let arguments = json!({
            "resource": key, "purpose": "p", "key": key, "value": "x", "expected_version": 0,
            "prefix": key, "text": "", "queue": folder, "claim_s": 1, "task": "k", "number": 1,
            "budget": key, "amount": 1, "reservation": "a", "spent": 1, "append": "x",
        });
        let listed = self.request("tools/list", &json!({}));
        let tools = listed["tools"].as_array().expect("a list").iter();
        // These tools take the ID of one of the session's locks, and no name to authorize.
        let tools = tools.filter(|tool| tool["name"] != "lock_release" && tool["name"] != "lock_extend");
        let call = |tool: &Value| {
            let name = tool["name"].as_str().expect("a name");
            let mut own = arguments.as_object().expect("an object").clone();
            own.retain(|argument, _| tool["inputSchema"]["properties"].get(argument).is_some());
            (name.to_owned(), self.tool(name, &own.into()))
        };
        let responses: Vec<_> = tools.map(call).collect();
        assert_eq!(responses.len(), 18);
        responses
    }
}

#[test]
fn a_session_is_unknown_under_another_token() {
    let daemon = Daemon::with_tokens(TOKENS, &[]);
    let session = Session::open(&daemon, PLANNER);
    let lock = json!({ "lock_id": session.acquire("q/1")["lock_id"] });
    let params = json!({ "name": "lock_release", "arguments": lock });
    let release = json!({ "jsonrpc": "2.0", "id": 99, "method": "tools/call", "params": params });
    for method in ["POST", "GET", "DELETE"] {
        session.send(method, WRITER, &release).expect(404);
    }
    assert_eq!(session.tool("lock_status", &json!({ "resource": "q/1" }))["yours"], true);
}

#[test]
fn a_call_outside_a_session_is_refused_so_that_its_client_initializes_one() {
    let daemon = Daemon::start(&[]);
    let session = Session::open(&daemon, PLANNER);
    let meta = json!({
        "io.modelcontextprotocol/protocolVersion": "2025-11-25",
        "io.modelcontextprotocol/clientInfo": { "name": "test", "version": "1" },
        "io.modelcontextprotocol/clientCapabilities": {},
    });
    let arguments = json!({ "resource": "r", "purpose": "test" });
    let params = json!({ "name": "lock_acquire", "arguments": arguments, "_meta": meta });
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params }).to_string();
    for id in [None, Some(session.id.as_str())] {
        let mut headers = headers(PLANNER);
        headers.push(("mcp-protocol-version", "2025-11-25"));
        headers.extend(id.map(|id| ("mcp-session-id", id)));
        let refusal = daemon.call("POST", "/mcp", &headers, call.as_bytes()).expect(400);
        assert!(String::from_utf8_lossy(&refusal.bytes).contains("send initialize"));
    }
}

#[test]
fn every_tool_checks_the_prefix_and_the_right() {
    let daemon = Daemon::with_tokens(TOKENS, &["--tools", "tasks,budget"]);
    let allowed = |bearer| {
        let responses = Session::open(&daemon, bearer).every_tool("other").into_iter();
        let mut names: Vec<_> =
            responses.filter(|(_, response)| response["code"] != "forbidden").map(|(name, _)| name).collect();
        names.sort();
        names.join(" ")
    };
    assert_eq!(allowed(PLANNER), "");
    assert_eq!(allowed(READER), "memory_read memory_search task_list task_read");
    assert_eq!(
        allowed(WRITER),
        "budget_reserve budget_settle memory_update task_add task_cancel task_complete task_extend \
         task_give_back task_retry"
    );
}

#[test]
fn no_tool_shows_a_stored_value_to_a_write_only_client() {
    let daemon = Daemon::with_tokens(TOKENS, &["--tools", "tasks,budget"]);
    let (planner, writer) = (Session::open(&daemon, PLANNER), Session::open(&daemon, WRITER));
    let update = json!({ "key": "q/k", "value": "\"hunter2\"", "expected_version": 0 });
    assert_eq!(planner.tool("memory_update", &update)["version"], planner.version("q/k"));
    assert_eq!(planner.tool("memory_update", &update)["value"], update["value"]);
    let conflict = writer.tool("memory_update", &update);
    assert_eq!((&conflict["code"], &conflict["version"]), (&json!("conflict"), &json!(1)));
    for (tool, response) in writer.every_tool("q") {
        assert!(response.is_object() && !response.to_string().contains("hunter2"), "{tool}: {response}");
    }
}

#[test]
fn both_protocols_share_holders_and_the_lease_limit() {
    let daemon = Daemon::start(&["--max-leases", "2"]);
    let session = Session::open(&daemon, PLANNER);
    assert!(session.acquire("a")["lock_id"].is_string());
    assert_eq!(daemon.acquire("a", 60_000, 0).expect_problem(409, "contended")["holder"], "planning");
    daemon.lease("b", 300_000);
    daemon.acquire("c", 60_000, 0).expect_problem(429, "too_many_leases");
    assert_eq!(session.acquire("c")["code"], "busy");
    // Closing the session frees both its lock and its share of the limit.
    session.send("DELETE", PLANNER, &Value::Null).expect(204);
    wait_until(DEADLINE, || daemon.acquire("a", 60_000, 0).status == 201);
}

#[test]
fn a_repeated_update_returns_its_first_result_even_after_its_lock_is_gone() {
    let daemon = Daemon::with_tokens(TOKENS, &[]);
    let session = Session::open(&daemon, PLANNER);
    let lock = session.acquire("q/k")["lock_id"].take();
    assert_eq!(
        session.tool("memory_read", &json!({ "key": "q/k", "lock_id": lock, "reserve": true }))["version"],
        0
    );
    let update = |value: &str, name: &str| {
        let arguments = json!({
            "key": "q/k", "value": value, "expected_version": 0, "ttl_s": 600, "lock_id": lock, "idempotency_key": name,
        });
        session.tool("memory_update", &arguments)
    };
    let version = update("one", "a")["version"].take();
    assert_eq!(version, session.version("q/k"));
    session.tool("lock_release", &json!({ "lock_id": lock }));
    assert_eq!(update("one", "a"), json!({ "version": version, "locks_held": [] }));
    let same =
        json!({ "key": "q/k", "value": "one", "expected_version": 0, "ttl_s": 600, "idempotency_key": "a" });
    assert_eq!(Session::open(&daemon, PLANNER).tool("memory_update", &same)["code"], "conflict");
    assert_eq!(update("two", "a")["code"], "idempotency_key_reused");
    assert_eq!(update("two", "b")["code"], "lock_lost");
    assert_eq!(session.tool("memory_read", &json!({ "key": "q/k" }))["ttl_s"], 600);
    let misspelt =
        json!({ "key": "q/k", "value": "x", "expected_version": 1, "embedding": [1, 0.5], "ttl": 1 });
    let refused = session.tool("memory_update", &misspelt);
    assert_eq!((&refused["code"], &refused["argument"]), (&json!("rejected"), &json!("ttl")));
    assert_eq!(session.tool("memory_read", &json!({ "key": "q/k" }))["value"], "one");
}

/// Starts an embeddings service that knows a few words, and returns its base URL.
fn embeddings_service() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/v1", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = Vec::new();
            BufReader::new(&stream).read_until(b'}', &mut request).expect("a request");
            let request = String::from_utf8(request).expect("text");
            for part in ["POST /v1/embeddings ", "Bearer api-secret", r#""model":"tiny""#] {
                assert!(request.contains(part), "{request}");
            }
            let has_input = |word: &str| request.contains(&format!(r#""input":["{word}"]"#));
            let embedding =
                [has_input("espresso") || has_input("coffee"), has_input("bicycle")].map(u8::from);
            let (status, body) = match embedding {
                [0, 0] if has_input("malformed") => (200, json!({ "data": [] })),
                [0, 0] => (429, json!({ "error": { "message": "no quota for api-secret" } })),
                _ => (200, json!({ "data": [{ "index": 0, "embedding": embedding }] })),
            };
            write!(stream, "HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{body}").expect("a response");
        }
    });
    url
}

#[test]
fn an_embeddings_service_lets_models_search_by_meaning() {
    let mut serve = crate::command(&["serve", "--embedded", "3"]);
    serve
        .env("REDFENCE_EMBEDDINGS_KEY", "api-secret")
        .env("HTTP_PROXY", "http://127.0.0.1:0")
        .env_remove("NO_PROXY")
        .env_remove("no_proxy");
    let daemon =
        Daemon::start_as(serve, &["--embeddings-url", &embeddings_service(), "--embeddings-model", "tiny"]);
    let session = Session::open(&daemon, PLANNER);
    let write = |word: &str| {
        session.tool("memory_update", &json!({ "key": word, "value": word, "expected_version": 0 }))
    };
    for word in ["bicycle", "espresso"] {
        assert_eq!(write(word)["version"], session.version(word));
    }
    let query = json!({ "query": "coffee" });
    for found in [session.tool("memory_search", &query), daemon.post("/v1/search", &query).json()] {
        assert_eq!(super::entries::keys(&found), ["espresso", "bicycle"]);
    }
    for (word, cause) in [("other", "no quota for ***"), ("malformed", "data[0].embedding")] {
        let refusal = write(word);
        assert!(
            refusal["code"] == "embeddings" && refusal["hint"].as_str().unwrap().contains(cause),
            "{refusal}"
        );
        daemon.read(word, &[]).expect_problem(404, "missing");
        daemon.post("/v1/search", &json!({ "query": word })).expect_problem(502, "embeddings");
    }
}

#[test]
fn text_is_matched_as_a_phrase() {
    let daemon = Daemon::start(&[]);
    for (key, value) in [("a", "red fence"), ("b", "fence, red"), ("c", "a Red Fence")] {
        daemon.put(key, &[], value.as_bytes()).expect(200);
    }
    let session = Session::open(&daemon, PLANNER);
    for (offset, expected) in [(0, &["a", "c"][..]), (1, &["c"])] {
        let found = session.tool("memory_search", &json!({ "text": "red fence", "offset": offset }));
        assert_eq!(super::entries::keys(&found), expected);
    }
}

#[test]
fn a_rejected_lock_that_is_still_held_names_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("memory.sqlite").display());
    // Each server has its own nodes, whose tokens start at the time of their first use.
    let (behind, ahead) =
        (Daemon::with_tokens(TOKENS, &["--store", &store]), Daemon::start(&["--store", &store]));
    let session = Session::open(&behind, PLANNER);
    let lock_id = session.acquire("q/k")["lock_id"].take();
    ahead.put("q%2Fk", &[("redfence-lease", &ahead.lease("q/k", 60_000))], b"x").expect(200);
    let read = json!({ "key": "q/k", "lock_id": lock_id });
    let update =
        json!({ "key": "q/k", "lock_id": lock_id, "value": "y", "expected_version": session.version("q/k") });
    for (tool, arguments) in [("memory_read", read), ("memory_update", update)] {
        let refusal = session.tool(tool, &arguments).to_string();
        assert!(
            refusal.contains("lock_lost") && refusal.contains("the lock service was rebuilt"),
            "{refusal}"
        );
    }
}
