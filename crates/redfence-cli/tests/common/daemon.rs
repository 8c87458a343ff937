//! `redfence serve` processes, and a client for them.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use ureq::http::Request;

use crate::command;
use crate::support::{DEADLINE, KillOnDrop, wait_until};

/// A `redfence serve` process, which is killed on drop.
pub(crate) struct Daemon {
    pub(crate) process: KillOnDrop,
    api: Api,
}

/// A client of one server.
pub(crate) struct Api {
    pub(crate) url: String,
    agent: ureq::Agent,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) version: Option<u64>,
    pub(crate) content_type: String,
    pub(crate) bytes: Vec<u8>,
}

impl Response {
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.bytes));
        self
    }

    /// Parses the body as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    /// Asserts that this is a documented `application/problem+json` error, and returns its body.
    #[track_caller]
    pub(crate) fn expect_problem(self, status: u16, code: &str) -> Value {
        let response = self.expect(status);
        let document = response.json();
        assert_eq!(
            (response.content_type.as_str(), &document["code"]),
            ("application/problem+json", &code.into())
        );
        assert_eq!(document["status"], status);
        assert_eq!(document["type"], format!("urn:redfence:problem:{code}"));
        let manual = include_str!("../../../../docs/serve.md");
        assert!(manual.contains(&format!("\n### {code}\n")), "{code} is not described");
        assert!(!document["detail"].as_str().expect("a text").is_empty(), "{document}");
        document
    }
}

pub(crate) type Header<'a> = (&'a str, &'a str);

impl Daemon {
    /// Starts a server with embedded nodes.
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::start_as(command(&["serve", "--embedded", "3"]), args)
    }

    /// Starts a server with embedded nodes, and this content in the file of `--tokens`.
    pub(crate) fn with_tokens(tokens: &str, args: &[&str]) -> Self {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, tokens).expect("it is written");
        Self::start(&[&["--tokens", file.path().to_str().expect("a text")], args].concat())
    }

    /// Starts a prepared `serve` command with additional arguments.
    pub(crate) fn start_as(mut serve: std::process::Command, args: &[&str]) -> Self {
        if !args.contains(&"--listen") {
            serve.args(["--listen", "127.0.0.1:0"]);
        }
        serve.args(args);
        // With the default node timeout, a stall of the machine would look like a lost quorum.
        if !serve.get_args().any(|arg| arg.to_string_lossy().starts_with("--node-timeout")) {
            serve.arg("--node-timeout=20s");
        }
        serve.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = KillOnDrop::spawn(&mut serve).expect("the binary starts");
        let stdout = process.child().stdout.take().expect("stdout is piped");
        let mut url = String::new();
        BufReader::new(stdout).read_line(&mut url).expect("the server tells its URL");
        assert!(!url.is_empty(), "the server does not start");
        Self { process, api: Api::at(url.trim()) }
    }

    #[track_caller]
    pub(crate) fn put(&self, key: &str, headers: &[Header<'_>], value: &[u8]) -> Response {
        self.call("PUT", &format!("/v1/memory/{key}"), headers, value)
    }

    #[track_caller]
    pub(crate) fn read(&self, key: &str, headers: &[Header<'_>]) -> Response {
        self.call("GET", &format!("/v1/memory/{key}"), headers, &[])
    }

    #[track_caller]
    pub(crate) fn put_entry(&self, key: &str, headers: &[Header<'_>], entry: &Value) -> Response {
        let headers = [headers, &[("content-type", "application/json")]].concat();
        self.call("PUT", &format!("/v1/entries/{key}"), &headers, entry.to_string().as_bytes())
    }

    /// Sends SIGTERM, and returns the exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        let pid = rustix::process::Pid::from_raw(self.process.id().cast_signed()).expect("a pid");
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("it runs");
        self.process.child().wait().expect("it ends").code()
    }
}

impl std::ops::Deref for Daemon {
    type Target = Api;

    fn deref(&self) -> &Api {
        &self.api
    }
}

impl Api {
    pub(crate) fn at(url: &str) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false);
        let agent = config.timeout_global(Some(Duration::from_secs(90))).build().new_agent();
        Self { url: url.to_owned(), agent }
    }

    /// Sends a request. Fails only on a transport error, not on an error status.
    pub(crate) fn try_call(
        &self,
        method: &str,
        path: &str,
        headers: &[Header<'_>],
        body: &[u8],
    ) -> Result<Response, ureq::Error> {
        let mut response = self.response(method, path, headers, body)?;
        let header = |name: &str| Some(response.headers().get(name)?.to_str().expect("a text").to_owned());
        Ok(Response {
            status: response.status().as_u16(),
            version: header("etag").and_then(|tag| tag.trim_matches('"').parse().ok()),
            content_type: header("content-type").unwrap_or_default(),
            bytes: response.body_mut().read_to_vec()?,
        })
    }

    pub(crate) fn response(
        &self,
        method: &str,
        path: &str,
        headers: &[Header<'_>],
        body: &[u8],
    ) -> Result<ureq::http::Response<ureq::Body>, ureq::Error> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        match method {
            "GET" | "DELETE" => self.agent.run(request.body(()).expect("a request")),
            _ => self.agent.run(request.body(body).expect("a request")),
        }
    }

    #[track_caller]
    pub(crate) fn call(&self, method: &str, path: &str, headers: &[Header<'_>], body: &[u8]) -> Response {
        self.try_call(method, path, headers, body).expect("an answer")
    }

    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Response {
        self.call("GET", path, &[], &[])
    }

    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: &Value) -> Response {
        self.call("POST", path, &[("content-type", "application/json")], body.to_string().as_bytes())
    }

    #[track_caller]
    pub(crate) fn acquire(&self, lock_name: &str, ttl_ms: u64, wait_ms: u64) -> Response {
        let request = serde_json::json!({ "resource": lock_name, "ttl_ms": ttl_ms, "wait_ms": wait_ms });
        self.post("/v1/leases", &request)
    }

    /// Acquires a lock and returns its lease ID. The request may wait, to allow for a busy machine.
    #[track_caller]
    pub(crate) fn lease(&self, lock_name: &str, ttl_ms: u64) -> String {
        let lease = self.acquire(lock_name, ttl_ms, 60_000).expect(201).json();
        lease["lease_id"].as_str().expect("a text").to_owned()
    }

    #[track_caller]
    pub(crate) fn heartbeat(&self, lease: &str) -> Response {
        self.call("POST", &format!("/v1/leases/{lease}/heartbeat"), &[], &[])
    }

    #[track_caller]
    pub(crate) fn release(&self, lease: &str) -> Value {
        self.call("DELETE", &format!("/v1/leases/{lease}"), &[], &[]).expect(200).json()["outcome"].clone()
    }

    /// The events of a lease, as `name data`, without pings.
    pub(crate) fn events(&self, lease: &str) -> impl Iterator<Item = (String, Value)> {
        let path = format!("/v1/leases/{lease}/events");
        let response = self.response("GET", &path, &[], &[]).expect("a stream");
        let mut lines = BufReader::new(response.into_body().into_reader()).lines();
        std::iter::from_fn(move || {
            let name =
                lines.find_map(|line| Some(line.expect("a line").strip_prefix("event: ")?.to_owned()))?;
            let data =
                lines.find_map(|line| Some(line.expect("a line").strip_prefix("data: ")?.to_owned()))?;
            Some((name, serde_json::from_str(&data).expect("JSON")))
        })
        .filter(|(name, _)| name != "ping")
    }

    /// Waits until the only series of a gauge has this value.
    #[track_caller]
    pub(crate) fn await_gauge(&self, name: &str, value: usize) {
        wait_until(DEADLINE, || {
            let metrics = String::from_utf8(self.get("/metrics").expect(200).bytes).expect("a text");
            metrics.lines().any(|line| line.starts_with(name) && line.ends_with(&format!(" {value}")))
        });
    }
}

/// Reads until the peer closes the connection.
pub(crate) fn read_all(mut from: impl Read) -> String {
    let mut text = Vec::new();
    let _ = from.read_to_end(&mut text);
    String::from_utf8_lossy_owned(text)
}
