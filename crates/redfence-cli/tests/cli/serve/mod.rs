//! `redfence serve`, tested through its HTTP API.

mod access;
mod entries;
mod failures;
mod guards;
mod isolation;
mod leases;
mod limits;
mod load;
mod locked_updates;
#[cfg(feature = "mcp")]
mod mcp;
mod memory;
mod open_tasks;
mod portable;
mod primitives;
mod protected_writes;
mod readers;
mod reads;
mod recipes;
mod reload;
mod reservations;
mod results;
mod rights;

use crate::common::daemon::{self, Daemon};

/// The committed OpenAPI document.
const OPENAPI_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");

#[test]
fn metrics_count_what_clients_do() {
    let daemon = Daemon::start(&[]);
    daemon.lease("secret", 10_000);
    let metrics = String::from_utf8(daemon.get("/metrics").expect(200).bytes).unwrap();
    assert!(metrics.contains("redfence_locks_held") && !metrics.contains("secret"), "{metrics}");
    let requests = r#"http_server_request_duration_seconds_bucket{method="POST",route="/v1/leases",status="201",le="+Inf"} 1"#;
    assert!(metrics.contains(requests), "{metrics}");
    let port = crate::support::Port::reserve();
    let elsewhere = Daemon::start(&["--metrics", &port.addr().to_string()]);
    elsewhere.get("/metrics").expect_problem(404, "no_such_call");
}

/// Windows gives the main thread 1 MiB, which is barely enough.
#[test]
fn the_server_runs_with_a_small_main_stack() {
    let script = r#"ulimit -s 256 && exec "$0" serve --embedded 3 "$@""#;
    let serve = crate::program("sh", &["-c", script, env!("CARGO_BIN_EXE_redfence")]);
    let daemon = Daemon::start_as(serve, &[]);
    daemon.acquire("r", 10_000, 0).expect(201);
}

#[test]
fn the_committed_document_describes_the_calls() {
    let daemon = Daemon::start(&[]);
    let served = String::from_utf8(daemon.get("/openapi.json").expect(200).bytes).unwrap();
    if std::env::var("TRYCMD").is_ok_and(|mode| mode == "overwrite") {
        std::fs::write(OPENAPI_FILE, &served).unwrap();
    }
    let committed = std::fs::read_to_string(OPENAPI_FILE).unwrap_or_default();
    assert!(served == committed, "run the tests of the command line with TRYCMD=overwrite");
}
