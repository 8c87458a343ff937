//! Tests of the Prometheus metrics, the OpenTelemetry traces, and the alerts and the dashboard in `deploy/`.

use redfence_testing as support;

#[cfg(feature = "otel")]
mod collector;
mod deploy;
mod prometheus;
#[cfg(feature = "otel")]
mod traces;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use support::{DEADLINE, Port, wait_until};

/// A configuration file that sets a long node timeout, and replaces the user's own.
const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/patient.toml");

fn main() {
    support::run_live();
}

/// A file of the repository.
fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(repository(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A `redfence` command that inherits no settings from the test's environment.
fn redfence(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redfence"));
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("REDFENCE_") || name.starts_with("OTEL_") || name == "RUST_LOG" {
            command.env_remove(name);
        }
    }
    command.env("REDFENCE_CONFIG", CONFIG).args(arguments).stdin(Stdio::null());
    command
}

/// The body of an HTTP response; `None` if the request fails or the status is not 200.
fn get(address: SocketAddr, path: &str) -> Option<String> {
    let request = ureq::get(format!("http://{address}{path}")).config();
    let mut response = request.proxy(None).timeout_global(Some(DEADLINE)).build().call().ok()?;
    let body = response.body_mut().read_to_string().ok()?;
    (response.status() == 200).then_some(body)
}

/// Waits until the metrics at this port contain `part`, and returns them.
#[track_caller]
fn metrics_with(port: &Port, part: &str) -> String {
    wait_until(DEADLINE, || get(port.addr(), "/metrics").filter(|text| text.contains(part)))
}
