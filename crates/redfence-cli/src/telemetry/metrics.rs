//! Metrics for Prometheus: `--metrics`.

use std::net::SocketAddr;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use redfence::metrics::{ALL, Kind, describe, label_classes};
use tokio::process::Command;

use super::listener;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, METRICS_VARIABLE};
use crate::output::note;

/// With `--metrics`, serves this process's metrics until it exits, and prints the URL. Long-running commands
/// call this first.
pub(crate) fn serve_metrics(global: &GlobalArgs) -> Result<(), Failure> {
    serve_metrics_quietly(global)?;
    if let Some(address) = global.metrics {
        note!("metrics: http://{address}/metrics");
    }
    Ok(())
}

/// Like [`serve_metrics`], but does not print the URL.
pub(crate) fn serve_metrics_quietly(global: &GlobalArgs) -> Result<(), Failure> {
    let Some(address) = global.metrics else { return Ok(()) };
    let socket = listener::bind(address).map_err(|error| {
        let what = format!("metrics cannot be served at {address}: {error}");
        Failure::new(Exit::Configuration, what).next("use another address with --metrics, or leave it out")
    })?;
    tokio::spawn(listener::serve(socket, record_metrics(global)?));
    Ok(())
}

/// Installs the recorder without a listener. The caller serves the metrics, and must call
/// [`run_upkeep`](PrometheusHandle::run_upkeep) periodically.
pub(crate) fn record_metrics(global: &GlobalArgs) -> Result<PrometheusHandle, Failure> {
    let handle = builder()?.install_recorder().map_err(|error| Failure::new(Exit::Internal, error))?;
    label_classes(global.metrics_classes);
    describe();
    Ok(handle)
}

fn builder() -> Result<PrometheusBuilder, Failure> {
    let mut builder = PrometheusBuilder::new();
    for metric in ALL {
        if let Kind::Histogram(buckets) = metric.kind {
            let matcher = Matcher::Full(metric.name.to_owned());
            builder = builder
                .set_buckets_for_metric(matcher, buckets)
                .map_err(|error| Failure::new(Exit::Internal, error))?;
        }
    }
    #[cfg(feature = "serve")]
    let builder = builder
        .set_buckets_for_metric(
            Matcher::Full(redfence_server::serve::REQUEST_DURATION.to_owned()),
            &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0],
        )
        .map_err(|error| Failure::new(Exit::Internal, error))?;
    Ok(builder)
}

/// Gives the agent `agent-N` the port of `--metrics` plus N.
pub(crate) fn configure_agent_metrics(global: &GlobalArgs, command: &mut Command, name: &str) {
    let number = name.rsplit('-').next().and_then(|number| number.parse().ok());
    let port = global.metrics.zip(number).and_then(|(address, number)| address.port().checked_add(number));
    match (global.metrics, port) {
        (Some(address), Some(port)) => {
            command.env(METRICS_VARIABLE, SocketAddr::new(address.ip(), port).to_string());
            if global.metrics_classes {
                command.arg("--metrics-classes");
            }
        }
        _ => drop(command.env_remove(METRICS_VARIABLE)),
    }
}
