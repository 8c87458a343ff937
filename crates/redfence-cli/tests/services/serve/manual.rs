//! The curl sessions of `docs/serve.md`, run as written.

use super::Daemon;
use crate::common::{blocks, page};
use crate::support::live;
use crate::{finish, program, require_shell_tools};

/// The shell blocks of one section, in order.
fn session(heading: &str) -> String {
    let section =
        page("docs/serve.md").split("\n## ").find(|section| section.lines().next() == Some(heading));
    blocks(section.expect(heading), "sh").concat()
}

/// Runs a documented shell session, with a test server instead of the one that its first line starts.
fn run(session: &str) -> (Daemon, String) {
    let (start, calls) = session.split_once('\n').expect("two lines or more");
    assert!(start.starts_with("redfence serve --embedded 3 &"), "{start}");
    let server = Daemon::start(&[]);
    let calls = calls.replace("localhost:7420", &server.url);
    let mut shell = program("sh", &["-ec", &calls]);
    shell.env("no_proxy", "*");
    let printed = finish(shell).expect(0).stdout;
    (server, printed)
}

#[live(needs = require_shell_tools)]
fn the_documented_session_stores_a_value_and_releases_its_lock() {
    let (server, printed) = run(&session("Locks"));

    assert_eq!(printed.matches("\"code\"").count(), 1, "only the first read fails: {printed}");
    assert!(printed.contains("\"missing\""), "{printed}");
    assert_eq!(server.get("/v1/memory/threads%2F42").expect(200).bytes, b"step 1");
    server.acquire("threads/42", 1000, 0).expect(201);
    assert!(printed.contains("accounts/2") && printed.contains("catalog/reader-"), "{printed}");
}

#[live(needs = require_shell_tools)]
fn the_documented_writes_are_refused_when_they_are_late() {
    let (server, printed) = run(&session("Shared memory"));

    let codes: Vec<_> =
        printed.split("\"code\":\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(codes, ["conflict", "missing", "lost"], "{printed}");
    assert_eq!(server.get("/v1/memory/visits").expect(200).bytes, b"1");
    assert!(printed.contains("etag: \"1\""), "{printed}");
    assert_eq!(server.get("/v1/memory/plan").expect(200).bytes, b"final");
    assert_eq!(server.get("/v1/memory/report").expect(200).bytes, b"summary");
    assert_eq!(server.get("/v1/tasks/reports").json()["open"], 0);
}
