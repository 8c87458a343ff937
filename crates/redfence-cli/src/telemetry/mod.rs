//! What a command lets others see of itself: logs on stderr, metrics for Prometheus, traces for
//! OpenTelemetry.

mod listener;
mod logs;
mod metrics;
pub(crate) mod probes;
#[cfg(feature = "otel")]
mod traces;

use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

#[cfg(feature = "serve")]
pub(crate) use metrics::record_metrics;
pub(crate) use metrics::{for_agent, serve_metrics, serve_metrics_quietly};
#[cfg(all(feature = "otel", feature = "serve"))]
pub(crate) use traces::join_trace;

/// What must be finished before the process ends.
#[must_use = "finish sends the last spans"]
pub(crate) struct Telemetry {
    #[cfg(feature = "otel")]
    traces: Option<traces::Traces>,
}

/// Sends logs to stderr, filtered by `RUST_LOG` or else by this level, and spans to where the
/// variables of OpenTelemetry say. Not to be called inside a runtime.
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
    /// Sends what has not been sent yet, if that is possible within a moment.
    pub(crate) fn finish(self) {
        #[cfg(feature = "otel")]
        if let Some(traces) = self.traces {
            traces.finish();
        }
    }
}
