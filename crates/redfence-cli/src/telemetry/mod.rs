//! Logs on stderr, metrics for Prometheus, and traces for OpenTelemetry.

mod listener;
mod logs;
mod metrics;
pub(crate) mod probes;
#[cfg(feature = "otel")]
mod traces;

use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

#[cfg(all(unix, feature = "serve"))]
pub(crate) use logs::before_each_event;
#[cfg(feature = "serve")]
pub(crate) use metrics::record_metrics;
pub(crate) use metrics::{configure_agent_metrics, serve_metrics, serve_metrics_quietly};
#[cfg(all(feature = "otel", feature = "serve"))]
pub(crate) use traces::join_trace;

/// Holds the exporter that must be flushed before the process exits.
#[must_use = "finish sends the last spans"]
pub(crate) struct Telemetry {
    #[cfg(feature = "otel")]
    traces: Option<traces::Traces>,
}

/// Sends logs to stderr, filtered by `RUST_LOG` or else by `level`, and exports spans as the `OTEL_*`
/// variables specify. Must not be called inside a Tokio runtime.
pub(crate) fn start(level: &str) -> Telemetry {
    let logs = logs::layer(level);
    #[cfg(feature = "otel")]
    {
        let traces = traces::Traces::start();
        let spans = traces.as_ref().map(traces::Traces::layer);
        tracing_subscriber::registry().with(spans).with(logs).init();
        Telemetry { traces }
    }
    #[cfg(not(feature = "otel"))]
    {
        tracing_subscriber::registry().with(logs).init();
        Telemetry {}
    }
}

impl Telemetry {
    /// Flushes pending spans, with a short timeout.
    pub(crate) fn finish(self) {
        #[cfg(feature = "otel")]
        if let Some(traces) = self.traces {
            traces.finish();
        }
    }
}
