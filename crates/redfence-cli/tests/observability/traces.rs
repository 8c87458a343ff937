//! Traces: what a collector receives, and what happens without one.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use redfence::node::EmbeddedCluster;

use crate::collector::{Collector, text};
use crate::redfence;
use crate::support::{Port, Stopwatch, live, require_nothing};

/// A `redfence` command that exports traces to this endpoint.
fn traced(endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = redfence(arguments);
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint).env("OTEL_BSP_EXPORT_TIMEOUT", "30000");
    command
}

/// Runs a command to its end on another thread, while the nodes of this runtime answer it.
async fn run_to_exit(mut command: Command) -> (i32, String) {
    let output =
        tokio::task::spawn_blocking(move || command.output().expect("it runs")).await.expect("it ends");
    (output.status.code().expect("an exit code"), String::from_utf8_lossy_owned(output.stderr))
}

async fn cluster() -> (EmbeddedCluster, String) {
    let cluster = EmbeddedCluster::start(3).await.expect("three nodes on loopback");
    let urls = cluster.urls().join(",");
    (cluster, urls)
}

/// How many spans of each name there are.
fn names(spans: &[(String, Span)]) -> BTreeMap<&str, usize> {
    let mut names = BTreeMap::new();
    spans.iter().for_each(|(_, span)| *names.entry(span.name.as_str()).or_default() += 1);
    names
}

#[live(multi_thread, needs = require_nothing)]
async fn an_acquisition_is_a_tree_of_spans() {
    let ((_cluster, urls), collector) = (cluster().await, Collector::start());
    // The first acquisition bootstraps the nodes, which would add spans.
    assert_eq!(run_to_exit(redfence(&["acquire", "begin", "--nodes", &urls])).await.0, 0);
    let (code, messages) =
        run_to_exit(traced(&collector.url(), &["acquire", "invoices/42", "--nodes", &urls])).await;
    assert_eq!(code, 0, "{messages}");
    let spans = collector.spans();
    let expected = BTreeMap::from([("lock.acquire", 1), ("lock.attempt", 1), ("lock.request", 3)]);
    assert_eq!(names(&spans), expected, "{messages}");
    let (_, acquire) = spans.iter().find(|(_, span)| span.name == "lock.acquire").expect("it is there");
    let (_, attempt) = spans.iter().find(|(_, span)| span.name == "lock.attempt").expect("it is there");
    assert!(acquire.parent_span_id.is_empty());
    assert_eq!(attempt.parent_span_id, acquire.span_id);
    assert_eq!(text(&acquire.attributes, "lock.resource"), "invoices/42");
    assert_eq!(text(&acquire.attributes, "outcome"), "acquired");
    assert!(text(&acquire.attributes, "lock.token").parse::<u64>().is_ok_and(|token| token > 0));
    for (service, span) in &spans {
        assert_eq!((service.as_str(), &span.trace_id), ("redfence", &acquire.trace_id));
        if span.name == "lock.request" {
            assert_eq!((&span.parent_span_id, span.kind), (&attempt.span_id, SpanKind::Client as i32));
            assert!(urls.contains(&text(&span.attributes, "server.address")));
            assert_eq!(text(&span.attributes, "db.system.name"), "redis");
        }
    }
}

#[live(multi_thread, needs = require_nothing)]
async fn a_command_under_a_lock_shows_its_extensions() {
    let ((_cluster, urls), collector) = (cluster().await, Collector::start());
    let mut command =
        traced(&collector.url(), &["run", "job", "--ttl", "6s", "--grace", "0s", "--nodes", &urls]);
    let until_extended =
        r#"s() { cat "$REDFENCE_STATE_FILE"; }; a=$(s); while [ "$(s)" = "$a" ]; do sleep 0.1; done"#;
    command.env("OTEL_SERVICE_NAME", "backup").args(["--", "sh", "-c", until_extended]);
    let (code, messages) = run_to_exit(command).await;
    assert_eq!(code, 0, "{messages}");
    let spans = collector.spans();
    let names = names(&spans);
    assert!(names["lock.extend"] >= 1 && names["lock.release"] == 1, "{names:?}");
    assert!(spans.iter().all(|(service, _)| service == "backup"));
    let owners = ["lock.acquire", "lock.extend", "lock.release"].map(|name| {
        let (_, span) = spans.iter().find(|(_, span)| span.name == name).expect("it is there");
        text(&span.attributes, "lock.owner")
    });
    assert!(!owners[0].is_empty() && owners.iter().all(|owner| *owner == owners[0]), "{owners:?}");
}

#[live(needs = require_nothing)]
fn updates_and_joins_have_spans() {
    let collector = Collector::start();
    let simulate = ["simulate", "--strategy", "optimistic", "--ops", "5", "--workers", "2"];
    assert!(traced(&collector.url(), &simulate).output().expect("it runs").status.success());
    assert_eq!(names(&collector.spans())["memory.update"], 10);
    // The embedded nodes are new, so this run bootstraps them.
    let simulate = ["simulate", "--ops", "2", "--workers", "1"];
    assert!(traced(&collector.url(), &simulate).output().expect("it runs").status.success());
    assert!(names(&collector.spans()).contains_key("lock.join"));
}

#[live(multi_thread, needs = require_nothing)]
async fn an_unreachable_collector_causes_little_delay() {
    let (_cluster, urls) = cluster().await;
    let refusing = Port::reserve();
    // Accepts connections, but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let silent_at = format!("http://{}", silent.local_addr().expect("an address"));
    // Enough spans to fill the exporter's queue of 2048.
    let simulate = ["simulate", "--ops", "120", "--nodes", &urls];
    let stopwatch = Stopwatch::start();
    assert_eq!(run_to_exit(redfence(&simulate)).await.0, 0);
    let baseline = stopwatch.elapsed();
    for (endpoint, min_warnings) in [(format!("http://{}", refusing.addr()), 1), (silent_at, 0)] {
        let stopwatch = Stopwatch::start();
        let mut command = traced(&endpoint, &simulate);
        command.env_remove("OTEL_BSP_EXPORT_TIMEOUT").env("OTEL_EXPORTER_OTLP_TIMEOUT", "120000");
        let (code, messages) = run_to_exit(command).await;
        let first = stopwatch.elapsed();
        assert_eq!(code, 0, "{messages}");
        let warnings = messages.matches("traces are not sent").count();
        assert!(warnings <= 1 && warnings >= min_warnings, "{messages}");
        assert!(messages.lines().count() < 10, "no flood: {messages}");
        assert!(
            first < 3 * baseline + Duration::from_secs(30),
            "{first:?} with traces, {baseline:?} without"
        );
    }
}

#[cfg(feature = "serve")]
#[live(needs = require_nothing)]
fn a_request_continues_the_callers_trace() {
    use crate::support::{DEADLINE, KillOnDrop, wait_until};
    let (collector, port) = (Collector::start(), Port::reserve());
    let mut serve =
        traced(&collector.url(), &["serve", "--embedded", "3", "--listen", &port.addr().to_string()]);
    let _server = KillOnDrop::spawn(serve.env("OTEL_BSP_SCHEDULE_DELAY", "50")).expect("it runs");
    wait_until(DEADLINE, || crate::get(port.addr(), "/healthz").is_some());
    ureq::post(format!("http://{}/v1/leases", port.addr()))
        .header("traceparent", format!("00-{}-{}-01", "ab".repeat(16), "cd".repeat(8)))
        .send_json(serde_json::json!({ "resource": "r", "ttl_ms": 60_000, "wait_ms": 60_000 }))
        .expect("a lease");
    let [request, acquire] = ["POST /v1/leases", "lock.acquire"].map(|name| {
        let find = || collector.spans().into_iter().find(|(_, span)| span.name == name);
        wait_until(DEADLINE, find).1
    });
    assert_eq!(text(&request.attributes, "http.response.status_code"), "201");
    assert_eq!((request.trace_id, request.parent_span_id), (vec![0xab; 16], vec![0xcd; 8]));
    assert_eq!((acquire.trace_id, acquire.parent_span_id), (vec![0xab; 16], request.span_id));
}
