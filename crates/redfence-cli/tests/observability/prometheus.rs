//! `--metrics`: a real Prometheus scrapes running commands.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::deploy::{expressions_of_dashboard, expressions_of_rules, require_prometheus};
use crate::support::{DEADLINE, KillOnDrop, Port, live, require_nothing, wait_until};
use crate::{get, metrics_with, redfence};

/// A command that serves its metrics at this port.
fn spawn_with_metrics(port: &Port, arguments: &[&str]) -> KillOnDrop {
    let mut command = redfence(arguments);
    command.args(["--metrics", &port.addr().to_string()]).stdout(Stdio::null()).stderr(Stdio::null());
    KillOnDrop::spawn(&mut command).expect("the tool starts")
}

const ENDLESS_SIMULATION: [&str; 5] = ["simulate", "--ops", "100000000", "--workers", "2"];

#[live(needs = require_prometheus)]
fn promtool_accepts_what_is_served() {
    let port = Port::reserve();
    let _simulation =
        spawn_with_metrics(&port, &[&ENDLESS_SIMULATION[..], &["--strategy", "adaptive"]].concat());
    metrics_with(&port, "redfence_clock_skew_seconds{");
    let text = metrics_with(&port, "redfence_updates_total{");
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut promtool = promtool.spawn().expect("it runs");
    promtool.stdin.take().expect("piped").write_all(text.as_bytes()).expect("it reads");
    let output = promtool.wait_with_output().expect("it ends");
    let messages = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && messages.is_empty(), "{messages}\n{text}");
}

/// A Prometheus server with a short scrape interval.
struct Prometheus {
    port: Port,
    _process: KillOnDrop,
    _folder: tempfile::TempDir,
}

impl Prometheus {
    fn start(targets: &[(&str, &Port)]) -> Self {
        let folder = tempfile::Builder::new().prefix("redfence-prometheus-").tempdir().expect("a folder");
        redfence_testing::remove_at_the_end(folder.path());
        let mut config =
            "global: {scrape_interval: 250ms, scrape_timeout: 250ms}\nscrape_configs:\n".to_owned();
        for (job, port) in targets {
            let _ =
                writeln!(config, "- {{job_name: {job}, static_configs: [{{targets: ['{}']}}]}}", port.addr());
        }
        let file = folder.path().join("prometheus.yml");
        std::fs::write(&file, config).expect("a file");
        let port = Port::reserve();
        let mut command = Command::new("prometheus");
        command.arg("--config.file").arg(&file).arg("--storage.tsdb.path").arg(folder.path().join("data"));
        command.args(["--web.listen-address", &port.addr().to_string(), "--log.level", "error"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = KillOnDrop::spawn(&mut command).expect("Prometheus starts");
        let prometheus = Self { port, _process: process, _folder: folder };
        wait_until(DEADLINE, || get(prometheus.port.addr(), "/-/ready").is_some());
        prometheus
    }

    /// Evaluates an expression; `None` if it is invalid.
    fn query(&self, expression: &str) -> Option<Vec<f64>> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let path = format!("/api/v1/query?query={encoded}");
        let response: Value = serde_json::from_str(&get(self.port.addr(), &path)?).expect("JSON");
        let series = response["data"]["result"].as_array().expect("a result").iter();
        let value = |series: &Value| series["value"][1].as_str().and_then(|text| text.parse().ok());
        Some(series.map(|series| value(series).expect("a number")).collect())
    }
}

#[live(needs = require_prometheus)]
fn a_server_scrapes_commands_and_answers() {
    let [node, job, simulation] = [(); 3].map(|()| Port::reserve());
    let redis_port = Port::reserve();
    let _node = spawn_with_metrics(&node, &["node", "--port", &redis_port.number().to_string()]);
    metrics_with(&node, "redfence_build_info{");
    let url = format!("redis://{}", redis_port.addr());
    let run = ["run", "job", "--nodes", &url, "--allow-weak-quorum", "--", "sleep", "1000"];
    let _job = {
        let mut command = redfence(&["--metrics", &job.addr().to_string()]);
        command.args(run).stdout(Stdio::null()).stderr(Stdio::null());
        KillOnDrop::spawn(&mut command).expect("the tool starts")
    };
    let _simulation = spawn_with_metrics(&simulation, &ENDLESS_SIMULATION);
    let prometheus = Prometheus::start(&[("node", &node), ("job", &job), ("simulation", &simulation)]);
    let wait_for_values = |expression: &str, expected: &[f64]| {
        wait_until(DEADLINE, || prometheus.query(expression).is_some_and(|values| values == expected));
    };
    wait_for_values("sum(redfence_build_info)", &[3.0]);
    wait_for_values("redfence_locks_held{job=\"job\"}", &[1.0]);
    wait_for_values("redfence_quorum_margin{job=\"simulation\"}", &[2.0]);
    wait_for_values(
        "rate(redfence_acquire_duration_seconds_count{job=\"simulation\", outcome=\"acquired\"}[10s]) > bool 0",
        &[1.0],
    );
    for expression in expressions_of_rules().iter().chain(&expressions_of_dashboard()) {
        assert!(prometheus.query(expression).is_some(), "Prometheus rejects {expression}");
    }
}

#[live(needs = require_nothing)]
fn every_agent_has_a_port_of_its_own() {
    // The agents use the next three ports. Those are not reserved, so the metrics of any one agent suffice.
    let port = Port::reserve();
    let next = |number| std::net::SocketAddr::from(([127, 0, 0, 1], port.number() + number));
    let _agents = spawn_with_metrics(&port, &["agents", "--documents", "500", "--think", "20ms..40ms"]);
    metrics_with(&port, "redfence_build_info{");
    let has_lock_metrics = |text: String| text.contains("redfence_locks_held{");
    wait_until(DEADLINE, || {
        (1..=3).any(|number| get(next(number), "/metrics").is_some_and(has_lock_metrics))
    });
}

#[live(needs = require_nothing)]
fn an_address_that_is_taken_is_reported_at_once() {
    let port = Port::reserve();
    let _taken = std::net::TcpListener::bind(port.addr()).expect("it is free");
    let output = redfence(&["tour", "--metrics", &port.number().to_string()]).output().expect("it runs");
    let messages = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{messages}");
    assert!(
        messages.contains("metrics cannot be served at 127.0.0.1:") && messages.contains("next: "),
        "{messages}"
    );
}
