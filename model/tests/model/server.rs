//! Runs `explore serve` in a child process, and sends requests to it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};

use redfence_testing::{DEADLINE, wait_until};

/// A server that ends with the test.
pub(crate) struct Server {
    child: Child,
    /// Host and port.
    pub(crate) address: String,
    _output: BufReader<ChildStdout>,
}

impl Server {
    /// Starts the server on a free port, with extra arguments.
    pub(crate) fn with(arguments: &[&str]) -> Self {
        Self::of_command("serve", arguments)
    }

    /// The same for any command of `explore` that serves pages.
    pub(crate) fn of_command(command: &str, arguments: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_explore"))
            .args([command, "--port", "0"])
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .expect("explore runs");
        let mut output = BufReader::new(child.stdout.take().expect("its output"));
        let mut line = String::new();
        output.read_line(&mut line).expect("it says where it listens");
        let address = line.strip_prefix("http://").and_then(|rest| rest.split('/').next());
        let address = address.expect("an address").to_owned();
        Self { child, address, _output: output }
    }

    pub(crate) fn start() -> Self {
        Self::with(&[])
    }

    pub(crate) fn request(&self, head: &str, body: &str) -> Reply {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        let length = body.len();
        let form = "Content-Type: application/x-www-form-urlencoded";
        write!(stream, "{head}\r\n{form}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
            .expect("sent");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).expect("an answer");
        let text = String::from_utf8_lossy_owned(bytes);
        let status = text.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
        Reply { status, head: head.to_ascii_lowercase(), body: body.to_owned() }
    }

    pub(crate) fn get(&self, path: &str) -> Reply {
        self.request(&format!("GET {path} HTTP/1.1\r\nHost: {}", self.address), "")
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> Reply {
        self.request(&format!("POST {path} HTTP/1.1\r\nHost: {}", self.address), body)
    }

    /// Repeats a GET request until its search has finished.
    pub(crate) fn get_after_search(&self, path: &str) -> Reply {
        wait_until(DEADLINE * 2, || Some(self.get(path)).filter(|reply| reply.status != 202))
    }

    pub(crate) fn progress(&self) -> serde_json::Value {
        serde_json::from_str(&self.get("/run/progress").body).expect("one JSON document")
    }

    pub(crate) fn wait_for_the_run(&self) -> serde_json::Value {
        wait_until(DEADLINE, || Some(self.progress()).filter(|progress| progress["running"] == false))
    }

    /// The page of the latest search.
    pub(crate) fn latest_answer(&self) -> Reply {
        self.get(&format!("/run?scenario={}", self.progress()["scenario"].as_str().expect("a search")))
    }
}

pub(crate) struct Reply {
    status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Reply {
    #[track_caller]
    pub(crate) fn assert_contains(&self, status: u16, parts: &[&str]) -> &Self {
        assert_eq!(self.status, status, "{}", self.body);
        for part in parts {
            assert!(self.body.contains(part), "{part} is not in\n{}", self.body);
        }
        self
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
